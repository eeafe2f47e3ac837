// The current state of the cluster: alerts, every device, and the queue.

import { Component, html } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { paletteColour } from "../lib/colours.js";
import { deviceState, describeDevice, nodeAlerts } from "../lib/devices.js";
import { gpus, plural } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { Empty, Loading, Page, ErrorMessage, Time } from "../parts/basics.js";
import { Icon } from "../parts/icons.js";
import { Queue } from "../parts/queue.js";

/** @import { Alert, NodeView, RunView } from "../lib/types.js" */

/** Clusters with more nodes than this use a dense layout without node names. */
const MAX_LABELLED_NODES = 60;
/** Maximum alerts shown of each kind. */
const MAX_ALERTS = 8;

/** @typedef {{node: NodeView, runs: Map<string, RunView>, colours: Map<string, number>, text: string}} NodeProps */

/** The GPUs of one node. Re-renders only when the node changes. */
class NodeCells extends Component {
  /** @param {any} next */
  shouldComponentUpdate(next) {
    return next.text !== this.props.text;
  }
  render() {
    const { node, runs, colours } = /** @type {NodeProps} */ (this.props);
    return html`<li class="node ${node.state}">
      <a class="cut node-name" href="#/cluster/${node.name}">${node.name}</a>
      <span class="cells">${node.devices.map((device) => {
        const state = deviceState(node, device);
        const description = describeDevice(node, device, runs);
        const tenant = runs.get(device.runs[0] ?? "")?.tenant;
        const colour = tenant === undefined ? "muted" : paletteColour(colours.get(tenant) ?? 9);
        const level = device.utilization_percent ?? (device.share_allocated_milli ? 100 : 0);
        return html`<a class="cell ${state}" href=${device.runs[0] ? `#/runs/${device.runs[0]}` : `#/cluster/${node.name}`} title=${description} aria-label=${description}
          style=${{ "--tenant": `var(--${colour})` }}><i style=${{ height: `${Math.max(state === "busy" ? 12 : 0, level)}%` }}></i></a>`;
      })}${!node.devices.length && html`<span class="muted">no GPUs</span>`}</span></li>`;
  }
}

/** @param {{nodes: NodeView[], runs: RunView[]}} props */
function Devices({ nodes, runs }) {
  const byId = new Map(runs.map((run) => [run.id, run]));
  const tenants = [...new Set(runs.map((run) => run.tenant))].sort();
  const colours = new Map(tenants.map((tenant, index) => [tenant, index]));
  const pools = [...new Set(nodes.map((node) => node.pool))].sort();
  /** @type {Map<string, number>} */
  const allocated = new Map();
  for (const node of nodes) for (const device of node.devices) {
    const tenant = byId.get(device.runs[0] ?? "")?.tenant;
    if (tenant) allocated.set(tenant, (allocated.get(tenant) ?? 0) + device.share_allocated_milli);
  }
  return html`
    <ul class="legend">${tenants.filter((tenant) => allocated.has(tenant)).map((tenant) => html`<li><i style=${{ background: `var(--${paletteColour(colours.get(tenant) ?? 9)})` }}></i>${tenant} <span class="muted">${gpus(allocated.get(tenant) ?? 0)}</span></li>`)}
      ${nodes.some((node) => node.devices.some((device) => deviceState(node, device) === "other")) && html`<li><i class="other"></i>outside the platform</li>`}<li><i class="free"></i>free</li><li><i class="idle"></i>idle</li><li><i class="unhealthy"></i>unhealthy</li></ul>
    ${pools.map((pool) => {
      const poolNodes = nodes.filter((node) => node.pool === pool);
      return html`<div key=${pool} class="pool">${pools.length > 1 && html`<h3>${pool} <span class="muted">${plural(poolNodes.length, "node")}</span></h3>`}
        <ul class="nodes ${nodes.length > MAX_LABELLED_NODES ? "dense" : ""}">${poolNodes.map((node) => html`<${NodeCells} key=${node.name} node=${node} runs=${byId} colours=${colours}
          text=${JSON.stringify([node.state, node.devices, node.devices.map((device) => device.runs.map((id) => byId.get(id)?.tenant))])} />`)}</ul></div>`;
    })}`;
}

/** Fetches all running runs, which determine the alerts and the GPU colours. @param {AbortSignal} signal */
async function allRunning(signal) {
  /** @type {RunView[]} */
  const runs = [];
  /** @type {string | undefined} */
  let before;
  do {
    const page = await get("runs", { state: "running", limit: 1000, before }, signal);
    runs.push(...page.runs);
    before = page.next;
  } while (before);
  return runs;
}

export default function Cluster() {
  const { value, error } = usePolling(async (signal) => {
    const [nodes, running, queue, alerts] = await Promise.all([
      get("nodes", {}, signal), allRunning(signal), get("queue", {}, signal), get("alerts", {}, signal),
    ]);
    return { nodes: /** @type {NodeView[]} */ (nodes.nodes), running, queue, alerts: /** @type {Alert[]} */ (alerts.alerts) };
  }, []);
  if (!value) return html`<${Page} title="Cluster"><${Loading} error=${error} /><//>`;
  const { nodes, running, queue, alerts } = value;
  const devices = nodes.flatMap((node) => node.devices.map((device) => deviceState(node, device)));
  const count = (/** @type {string} */ state) => devices.filter((each) => each === state).length;
  const simulated = nodes.filter((node) => node.simulated).flatMap((node) => node.devices).length;
  const faults = nodeAlerts(nodes);
  const idle = running.filter((run) => run.idle);
  const more = [faults, idle, alerts].reduce((sum, all) => sum + Math.max(0, all.length - MAX_ALERTS), 0);
  const stat = (/** @type {string} */ name, /** @type {number} */ number, kind = "") => html`<div><dt>${name}</dt><dd class=${number ? kind : "muted"}>${number.toLocaleString()}</dd></div>`;
  return html`<${Page} title="Cluster">
    <${ErrorMessage} error=${error} />
    <dl class="facts results">
      ${stat("GPUs in use", count("busy") + count("idle"))}${stat("Free", count("free"))}${stat("Allocated but idle", count("idle"), "warn")}
      ${stat("Unhealthy", count("unhealthy"), "bad")}${stat("Running", running.length)}${stat("Queued", queue.queued)}${queue.held > 0 && stat("Held", queue.held)}
    </dl>
    ${faults.length + idle.length + alerts.length > 0 && html`<section><h2>Alerts</h2><ul class="alerts">
      ${faults.slice(0, MAX_ALERTS).map((one) => html`<li><span class=${one.critical ? "bad" : "warn"}><${Icon} name="alert" /></span><a href="#/cluster/${one.node}">${one.node}</a><span class="grow">${one.what}</span>${one.sinceUs && html`<${Time} us=${one.sinceUs} />`}</li>`)}
      ${alerts.slice(0, MAX_ALERTS).map((alert) => html`<li><span class="warn"><${Icon} name="alert" /></span>${alert.kind === "schedule" ? html`<span>${alert.owner}</span>` : html`<a href="#/models/${alert.subject}">${alert.subject}</a>`}<span class="grow">${alert.message}</span></li>`)}
      ${idle.slice(0, MAX_ALERTS).map((run) => html`<li><span class="warn"><${Icon} name="alert" /></span><a href="#/runs/${run.id}">${run.id}</a><span class="grow">${run.user} holds idle GPUs</span><${Time} us=${run.idle?.since_us} /></li>`)}
      ${more > 0 && html`<li class="muted">and ${more} more</li>`}
    </ul></section>`}
    <section><div class="section-head"><h2>Devices</h2>${simulated > 0 && html`<span class="muted">${plural(simulated, "simulated GPU")}</span>`}</div>${nodes.length
      ? html`<${Devices} nodes=${nodes} runs=${running} />`
      : html`<${Empty} small title="No nodes yet" command="platform cluster token --role agent --node gpu-1">Each machine with an agent appears here.<//>`}</section>
    <section><h2>Queue</h2><${Queue} runs=${queue.runs} total=${queue.queued + queue.held} /></section>
  <//>`;
}
