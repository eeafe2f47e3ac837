// The current state of the cluster: alerts, every GPU, idle runs and the queue.

import { html } from "../../vendor/preact-htm.js";
import { get } from "../../lib/api.js";
import { plural } from "../../lib/format.js";
import { usePolling } from "../../lib/polling.js";
import { hasRole } from "../../lib/roles.js";
import { Empty, ErrorMessage, Loading, Time } from "../../parts/basics.js";
import { Icon } from "../../parts/icons.js";
import { DeviceMap } from "./device-map.js";
import { deviceState, idleRuns, nodeAlerts } from "./devices.js";
import { hiddenHolder, loadHolders } from "./holders.js";
import { IdleRuns } from "./idle.js";
import { Queue } from "./queue.js";
import { Reservations } from "./reservations.js";

/** @import { Alert, NodeView, Whoami } from "../../lib/types.js" */
/** @import { QueueSummary } from "./queue.js" */
/** @import { Reservation } from "./reservations.js" */

/** Maximum alerts shown of each kind. */
const MAX_ALERTS = 8;

/** @param {AbortSignal} signal */
async function load(signal) {
  /** @type {[{nodes: NodeView[]}, QueueSummary, {alerts: Alert[]}, {reservations: Reservation[]}]} */
  const [{ nodes }, queue, { alerts }, { reservations }] = await Promise.all([
    get("nodes", {}, signal), get("queue", {}, signal), get("alerts", {}, signal),
    // During an upgrade, the leader may not have this route yet.
    get("reservations", {}, signal).catch((error) => (error.status === 404 ? { reservations: [] } : Promise.reject(error))),
  ]);
  return { nodes, queue, alerts, reservations, holders: await loadHolders(nodes, signal) };
}

/** @param {{nodes: NodeView[], alerts: Alert[]}} props */
function Alerts({ nodes, alerts }) {
  const faults = nodeAlerts(nodes);
  if (!faults.length && !alerts.length) return null;
  const more = Math.max(0, faults.length - MAX_ALERTS) + Math.max(0, alerts.length - MAX_ALERTS);
  return html`<section><h2>Alerts</h2><ul class="alerts">
    ${faults.slice(0, MAX_ALERTS).map(({ critical, node, what, sinceUs }) => html`<li>
      <span class=${critical ? "bad" : "warn"}><${Icon} name="alert" /></span>
      <a href="#/cluster/${node}">${node}</a><span class="grow">${what}</span>${sinceUs && html`<${Time} us=${sinceUs} />`}</li>`)}
    ${alerts.slice(0, MAX_ALERTS).map(({ kind, owner, subject, message }) => html`<li>
      <span class=${kind === "down" ? "bad" : "warn"}><${Icon} name="alert" /></span>
      <a class="grow" href=${kind === "schedule" ? "#/pipelines?tab=schedules" : `#/models/${subject}`}>${message}</a>
      <span class="muted">${owner}</span></li>`)}
    ${more > 0 && html`<li class="muted">and ${more} more</li>`}
  </ul></section>`;
}

/** @param {string} name @param {number} count */
const stat = (name, count, kind = "") => html`<div><dt>${name}</dt><dd class=${count ? kind : "muted"}>${count.toLocaleString()}</dd></div>`;

/** @param {{whoami: Whoami}} props */
export function Overview({ whoami }) {
  const { value, error, reload } = usePolling(load, []);
  if (!value) return html`<${Loading} error=${error} />`;
  const { nodes, holders, queue, alerts, reservations } = value;
  const states = nodes.flatMap((node) => node.devices.map((device) => deviceState(node, device)));
  const count = (/** @type {string} */ state) => states.filter((each) => each === state).length;
  const simulated = nodes.filter((node) => node.simulated).flatMap((node) => node.devices).length;
  const idle = idleRuns(nodes, holders);
  const isAdmin = hasRole(whoami, "platform-admin");
  const scope = !isAdmin && html`<span class="muted">without other tenants' runs</span>`;
  const where = isAdmin ? "" : " in your tenant";
  return html`
    <${ErrorMessage} error=${error} />
    <dl class="facts results">
      ${stat("GPUs allocated", count("busy") + count("idle"))}
      ${stat("Allocated but idle", count("idle"), "warn")}
      ${stat("Free", count("free"))}
      ${count("reserved") > 0 && stat("Reserved, unused", count("reserved"))}
      ${count("unschedulable") > 0 && stat("Unschedulable", count("unschedulable"))}
      ${count("outside") > 0 && stat("Outside the platform", count("outside"), "warn")}
      ${stat("Unhealthy", count("unhealthy"), "bad")}
      ${stat(`Running${where}`, [...holders.values()].filter((run) => run.state === "running").length)}
      ${stat(`Queued${where}`, queue.queued)}
      ${queue.held > 0 && stat(`Held${where}`, queue.held)}
    </dl>
    <${Alerts} nodes=${nodes} alerts=${alerts} />
    ${idle.length > 0 && html`<section>
      <div class="section-head"><h2>Idle GPUs</h2>${scope}</div><${IdleRuns} runs=${idle} whoami=${whoami} reload=${reload} />
    </section>`}
    <section>
      <div class="section-head"><h2>GPUs</h2>${simulated > 0 && html`<span class="muted">${plural(simulated, "simulated GPU")}</span>`}</div>
      ${nodes.length
        ? html`<${DeviceMap} nodes=${nodes} holders=${holders} hidden=${hiddenHolder(whoami)} />`
        : html`<${Empty} small title="No nodes yet" command=${isAdmin && "platform cluster token --role agent --node gpu-1"}>
            Each machine with an agent appears here.<//>`}
    </section>
    <${Reservations} reservations=${reservations} />
    <section><div class="section-head"><h2>Queue</h2>${scope}</div><${Queue} queue=${queue} partial=${!isAdmin} /></section>`;
}
