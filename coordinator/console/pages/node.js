// The node page: GPUs, faults, and the cordon, drain and quarantine actions.

import { html } from "../vendor/preact-htm.js";
import { get, encodeSegment, send } from "../lib/api.js";
import { deviceState } from "../lib/devices.js";
import { bytes, duration, gpus, number, plural } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { confirmAction } from "../parts/dialog.js";
import { Bar, Loading, Notice, Page, ErrorMessage, Time } from "../parts/basics.js";
import { Status } from "../parts/icons.js";

/** @import { Device, NodeView, Whoami } from "../lib/types.js" */

const MIB = 1 << 20;

/** @param {{id: string, whoami: Whoami}} props */
export default function Node({ id, whoami }) {
  const { value, error, reload } = usePolling((signal) => get(`nodes/${encodeSegment(id)}`, {}, signal), [id]);
  const crumb = { href: "#/cluster", text: "Cluster" };
  if (!value) return html`<${Page} title=${id} crumb=${crumb}><${Loading} error=${error} /><//>`;
  const node = /** @type {NodeView & {memory_mib: number, memory_reserved_mib: number, agent_version: string, driver_version?: string, rack?: string}} */ (value);
  const change = async (/** @type {string} */ action, /** @type {object} */ body) => {
    await send("POST", `nodes/${encodeSegment(id)}/${action}`, body);
    reload();
  };
  const cordon = () => confirmAction({
    title: `Cordon ${id}?`, text: "No new runs start on this node. Current runs continue.", button: "Cordon", reason: "Reason, for other operators",
    run: (reason) => change("cordon", reason ? { reason } : {}),
  });
  const drain = () => confirmAction({
    title: `Drain ${id}?`, danger: true, button: "Drain", reason: "Reason, for other operators",
    text: `${node.runs.length ? `${plural(node.runs.length, "run")} can continue for 10 minutes, and will then restart on other nodes.` : "It has no runs."} No new runs start here.`,
    run: (reason) => change("drain", reason ? { reason } : {}),
  });
  const confirmDeviceChange = (/** @type {Device} */ one, /** @type {boolean} */ release) => confirmAction({
    title: `${release ? "Release" : "Quarantine"} GPU ${one.index} of ${id}?`, danger: !release, button: release ? "Release" : "Quarantine",
    text: release ? "The GPU becomes available to new runs." : "Its runs are stopped and restarted on other GPUs.", reason: "Reason, for other operators",
    run: (reason) => change(release ? "release" : "quarantine", { device: String(one.index), ...(reason && { reason }) }),
  });
  const admin = whoami.role === "platform-admin";
  const unschedulable = node.state === "cordoned" || node.state === "draining";
  return html`<${Page} title=${html`<span class="title">${id}<${Status} state=${node.state} /></span>`} name=${id} crumb=${crumb} actions=${admin && html`
      ${unschedulable ? html`<button class="button" onClick=${() => change("uncordon", {})}>Uncordon</button>` : html`<button class="button" onClick=${cordon}>Cordon</button>`}
      ${node.state !== "draining" && html`<button class="button danger" onClick=${drain}>Drain</button>`}`}>
    <${ErrorMessage} error=${error} />
    <dl class="facts">
      <div><dt>Pool</dt><dd>${node.pool}</dd></div>
      ${node.rack && html`<div><dt>Rack</dt><dd>${node.rack}</dd></div>`}
      <div><dt>CPU reserved</dt><dd>${number(node.cpu_reserved_milli / 1000)} of ${number(node.cpu_milli / 1000)}</dd></div>
      <div><dt>Memory reserved</dt><dd>${bytes(node.memory_reserved_mib * MIB)} of ${bytes(node.memory_mib * MIB)}</dd></div>
      ${node.heard_ago_ms !== undefined && html`<div><dt>Last seen</dt><dd>${node.heard_ago_ms < 1000 ? "now" : `${duration(node.heard_ago_ms * 1000)} ago`}</dd></div>`}
      ${node.driver_version && html`<div><dt>Driver</dt><dd>${node.driver_version}</dd></div>`}
      <div><dt>Agent</dt><dd>${node.agent_version}</dd></div>
    </dl>
    ${node.reason && html`<${Notice} kind="warning">${node.reason}<//>`}
    ${node.faults?.map((fault) => html`<${Notice} kind="warning"><p>${fault.device_index !== undefined && `GPU ${fault.device_index}: `}${fault.words}</p><p class="muted">${fault.name}, <${Time} us=${fault.since_us} />, response: ${fault.response}</p><//>`)}
    <section><h2>GPUs</h2><div class="scroll"><table class="rows"><thead><tr><th scope="col">#</th><th scope="col">Model</th><th scope="col">State</th><th scope="col">Runs</th><th scope="col">Utilization</th><th scope="col">Memory</th>${admin && html`<th><span class="visually-hidden">Actions</span></th>`}</tr></thead>
      <tbody>${node.devices.map((one) => {
        const state = deviceState(node, one);
        const used = one.memory_used_mib ?? one.memory_allocated_mib;
        return html`<tr key=${one.id}><td>${one.index}</td><td class="nowrap">${one.model}</td><td><span class=${state === "unhealthy" ? "bad" : state === "idle" ? "warn" : ""}>${state === "other" ? "used outside the platform" : state}</span></td>
          <td>${one.runs.map((run) => html`<a class="tag" href="#/runs/${run}">${run}</a> `)}${one.share_allocated_milli > 0 && one.share_allocated_milli < 1000 && gpus(one.share_allocated_milli)}</td>
          <td class="meter">${one.utilization_percent === undefined ? html`<span class="muted">not measured</span>` : html`<span>${Math.round(one.utilization_percent)} %</span><${Bar} part=${one.utilization_percent / 100} label="${Math.round(one.utilization_percent)} percent busy" />`}</td>
          <td class="meter"><span>${bytes(used * MIB)}</span><${Bar} part=${used / one.memory_mib} label="${bytes(used * MIB)} of ${bytes(one.memory_mib * MIB)}" /></td>
          ${admin && html`<td class="right">${one.withheld ? html`<button class="button quiet" onClick=${() => confirmDeviceChange(one, true)}>Release</button>` : html`<button class="button quiet" onClick=${() => confirmDeviceChange(one, false)}>Quarantine</button>`}</td>`}</tr>`;
      })}</tbody></table></div></section>
  <//>`;
}
