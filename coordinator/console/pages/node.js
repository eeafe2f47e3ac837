// The node page: GPUs, faults and history, and the cordon, drain and quarantine actions.

import { html, useState } from "../vendor/preact-htm.js";
import { get, encodeSegment, send } from "../lib/api.js";
import { bytes, dayAndTime, duration, gpus, number, percent, plural } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { hasRole } from "../lib/roles.js";
import { confirmAction, showToast } from "../parts/dialog.js";
import { Bar, Loading, Notice, Page, ErrorMessage, Time } from "../parts/basics.js";
import { Status } from "../parts/icons.js";
import { Table, unlabelled } from "../parts/table.js";
import { STATE_LABELS, deviceState } from "./cluster/devices.js";
import { DrainDialog } from "./cluster/drain.js";
import { NodeHistory } from "./cluster/history.js";
import { Owner, RunLink, hiddenHolder, loadHolders } from "./cluster/holders.js";

/** @import { Device, NodeView, Whoami } from "../lib/types.js" */
/** @import { Holders } from "./cluster/devices.js" */
/** @typedef {(action: string, request: object) => Promise<void>} Change */

const MIB = 1 << 20;
const CRUMB = { href: "#/cluster", text: "Cluster" };
const REASON = "Reason, for other operators";
const COLUMNS = ["#", "Model", "State", "Held by", "Utilization", "Memory", unlabelled("Actions")];

/** @param {{node: NodeView}} props */
function Facts({ node }) {
  const silentMs = node.heard_ago_ms;
  return html`<dl class="facts">
    <div><dt>Pool</dt><dd>${node.pool}</dd></div>
    ${node.rack && html`<div><dt>Rack</dt><dd>${node.rack}</dd></div>`}
    <div><dt>CPU reserved</dt><dd>${number(node.cpu_reserved_milli / 1000)} of ${number(node.cpu_milli / 1000)}</dd></div>
    <div><dt>Memory reserved</dt><dd>${bytes(node.memory_reserved_mib * MIB)} of ${bytes(node.memory_mib * MIB)}</dd></div>
    ${silentMs !== undefined && html`<div><dt>Last seen</dt><dd>${silentMs < 1000 ? "now" : `${duration(silentMs * 1000)} ago`}</dd></div>`}
    ${node.driver_version && html`<div><dt>Driver</dt><dd>${node.driver_version}</dd></div>`}
    <div><dt>Agent</dt><dd>${node.agent_version}</dd></div>
  </dl>`;
}

/** @param {number} runs @param {number} deadlineUs */
function drainProgress(runs, deadlineUs) {
  if (!runs) return "Drained: no runs are left.";
  if (deadlineUs <= Date.now() * 1000) return `The deadline has passed. Stopping ${plural(runs, "run")}.`;
  return `${plural(runs, "run")} may continue until ${dayAndTime(deadlineUs)}.`;
}

/** @param {{node: NodeView}} props */
function Notices({ node }) {
  return html`
    ${node.reason && html`<${Notice} kind="warning">
      ${node.drain_deadline_us && html`<p>${drainProgress(node.runs.length, node.drain_deadline_us)}</p>`}
      <p>The node is ${node.state}: ${node.reason}</p><//>`}
    ${node.reservations?.map(({ name, devices, description }) => html`<${Notice}>
      Reservation ${name} has ${plural(devices.length, "GPU")} of this node ${description}.<//>`)}
    ${node.faults?.map((fault) => html`<${Notice} kind="warning">
      <p>${fault.device_index !== undefined && `GPU ${fault.device_index}: `}${fault.words}</p>
      <p class="muted">${fault.name}, <${Time} us=${fault.since_us} />, response: ${fault.response}</p><//>`)}
    ${node.off_platform?.map((process) => html`<${Notice}>Used outside the platform: ${process}<//>`)}`;
}

/** @param {{node: NodeView, device: Device, holders: Holders, whoami: Whoami, change: Change}} props */
function DeviceRow({ node, device, holders, whoami, change }) {
  const state = deviceState(node, device);
  const { utilization_percent: load, share_allocated_milli: share, withheld } = device;
  const usedMib = device.memory_used_mib ?? device.memory_allocated_mib;
  const action = withheld ? "Release" : "Quarantine";
  const confirm = () => confirmAction({
    title: `${action} GPU ${device.index} of ${node.name}?`, danger: !withheld, button: action, reason: REASON,
    text: withheld ? "The GPU becomes available to new runs." : "Its runs are stopped and restarted on other GPUs.",
    run: (reason) => change(action.toLowerCase(), { device: String(device.index), reason: reason || undefined }),
  });
  return html`<tr>
    <td>${device.index}</td>
    <td class="nowrap">${device.model}</td>
    <td class="nowrap ${state === "unhealthy" ? "bad" : state === "idle" ? "warn" : ""}">${STATE_LABELS[state]}
      ${share > 0 && share < 1000 && html`<span class="muted">, ${gpus(share)} allocated</span>`}</td>
    <td class="nowrap">${device.runs.map((id) => holders.get(id)).map((run) => (run
      ? html`<p><${RunLink} run=${run} /> · <${Owner} run=${run} /></p>`
      : html`<p class="muted">${hiddenHolder(whoami)}</p>`))}</td>
    <td class="meter">${load === undefined
      ? html`<span class="muted">not measured</span>`
      : html`<span>${percent(load / 100)}</span><${Bar} part=${load / 100} label="${percent(load / 100)} busy" />`}</td>
    <td class="meter"><span>${bytes(usedMib * MIB)}</span>
      <${Bar} part=${usedMib / device.memory_mib} label="${bytes(usedMib * MIB)} of ${bytes(device.memory_mib * MIB)}" /></td>
    <td class="right">${hasRole(whoami, "platform-admin") && html`<button class="button quiet" onClick=${confirm}>${action}</button>`}</td>
  </tr>`;
}

/** @param {{id: string, query: URLSearchParams, whoami: Whoami}} props */
export default function Node({ id, query, whoami }) {
  const [showsDrain, setShowsDrain] = useState(false);
  const { value, error, reload } = usePolling(async (signal) => {
    const node = /** @type {NodeView} */ (await get(`nodes/${encodeSegment(id)}`, {}, signal));
    return { node, holders: await loadHolders([node], signal) };
  }, [id, showsDrain]);
  if (!value) return html`<${Page} title=${id} crumb=${CRUMB}><${Loading} error=${error} /><//>`;
  const { node, holders } = value;
  /** @type {Change} */
  const change = (action, request) => send("POST", `nodes/${encodeSegment(id)}/${action}`, request).then(reload);
  const cordon = () => confirmAction({
    title: `Cordon ${id}?`, text: "No new runs start on this node. Current runs continue.", button: "Cordon", reason: REASON,
    run: (reason) => change("cordon", { reason: reason || undefined }),
  });
  const uncordon = () => change("uncordon", {}).catch((problem) => showToast(problem.message));
  const isDraining = node.state === "draining";
  const actions = hasRole(whoami, "platform-admin") && html`
    ${isDraining || node.state === "cordoned"
      ? html`<button class="button" onClick=${uncordon}>Uncordon</button>`
      : html`<button class="button" onClick=${cordon}>Cordon</button>`}
    ${(!isDraining || node.runs.length > 0)
      && html`<button class="button danger" onClick=${() => setShowsDrain(true)}>${isDraining ? "Change deadline" : "Drain"}</button>`}`;
  return html`<${Page} title=${html`<span class="title">${id}<${Status} state=${node.state} /></span>`} name=${id} crumb=${CRUMB} actions=${actions}>
    <${ErrorMessage} error=${error} />
    <${Facts} node=${node} />
    <${Notices} node=${node} />
    ${node.devices.length > 0 && html`
      <section><h2>GPUs</h2><${Table} label="GPUs" columns=${COLUMNS}>
        ${node.devices.map((device) => html`<${DeviceRow} key=${device.id} ...${{ node, device, holders, whoami, change }} />`)}
      <//></section>
      <${NodeHistory} node=${id} query=${query} whoami=${whoami} />`}
    ${showsDrain && html`<${DrainDialog} node=${node} holders=${holders} onClose=${() => setShowsDrain(false)}
      drain=${(/** @type {object} */ request) => change("drain", request)} />`}
  <//>`;
}
