// Allocation and health of GPUs. Pure functions.

import { gpus, percent } from "../../lib/format.js";

/** @import { Device, NodeView, RunView } from "../../lib/types.js" */
/**
 * @typedef {Map<string, RunView>} Holders  the runs on nodes that the viewer may see, by id
 * @typedef {{run: RunView, idleMilli: number, nodes: string[]}} IdleRun
 */

/** Utilization below which an allocated GPU is idle. Matches the policy's default. */
const IDLE_PERCENT = 5;

export const STATE_LABELS = {
  unhealthy: "quarantined or not responding",
  unschedulable: "free, but its node takes no runs",
  outside: "used outside the platform",
  reserved: "reserved",
  free: "free",
  idle: "idle",
  busy: "in use",
};

/** @param {NodeView} node @param {Device} device @returns {keyof typeof STATE_LABELS} */
export function deviceState(node, device) {
  if (node.state === "lost" || device.unknown || device.withheld) return "unhealthy";
  if (device.runs.length) return (device.utilization_percent ?? 100) < IDLE_PERCENT ? "idle" : "busy";
  // Load alone proves nothing: the last reading may be from a run that has just ended.
  if (node.off_platform?.some((process) => `${process}:`.includes(` on ${device.id}:`))) return "outside";
  if (node.reservations?.some(({ active, devices }) => active && devices.includes(device.index))) return "reserved";
  return node.state === "ready" ? "free" : "unschedulable";
}

/**
 * @param {NodeView} node
 * @param {Device} device
 * @param {Holders} holders
 * @param {string} hidden  stands for a run that is not in `holders`
 */
export function describeDevice(node, device, holders, hidden) {
  const runs = device.runs.map((id) => {
    const run = holders.get(id);
    return run ? `${id} ${run.spec.name}, ${run.user} (${run.tenant})` : hidden;
  });
  const share = device.share_allocated_milli;
  const parts = [
    runs.join("; "),
    STATE_LABELS[deviceState(node, device)],
    device.utilization_percent !== undefined && `${percent(device.utilization_percent / 100)} busy`,
    share > 0 && share < 1000 && `${gpus(share)} allocated`,
  ];
  return `${node.name} GPU ${device.index}, ${device.model}: ${parts.filter(Boolean).join(", ")}`;
}

/** Lists each visible run's share of each GPU. @param {NodeView[]} nodes @param {Holders} holders */
export function grants(nodes, holders) {
  return nodes.flatMap((node) => node.devices.flatMap((device) => device.runs.flatMap((id) => {
    const run = holders.get(id);
    return run ? [{ node, device, run, milli: run.spec.gpu_share_milli || 1000 }] : [];
  })));
}

/**
 * Lists the running runs with idle GPUs, the most wasteful first. The server tracks only runs whose GPUs are all idle,
 * so the last readings add those that leave some unused.
 *
 * @param {NodeView[]} nodes
 * @param {Holders} holders
 */
export function idleRuns(nodes, holders) {
  /** @type {Map<string, IdleRun>} */
  const found = new Map();
  for (const { node, device, run, milli } of grants(nodes, holders)) {
    if (run.state !== "running" || !(run.idle || deviceState(node, device) === "idle")) continue;
    const entry = found.get(run.id) ?? { run, idleMilli: 0, nodes: [] };
    entry.idleMilli += milli;
    if (!entry.nodes.includes(node.name)) entry.nodes.push(node.name);
    found.set(run.id, entry);
  }
  return [...found.values()].sort((a, b) => (b.run.idle?.cost_micro ?? -1) - (a.run.idle?.cost_micro ?? -1) || b.idleMilli - a.idleMilli);
}

/** Lists node problems, critical ones first. @param {NodeView[]} nodes */
export function nodeAlerts(nodes) {
  /** @type {{node: string, what: string, sinceUs?: number, critical: boolean}[]} */
  const alerts = [];
  for (const node of nodes) {
    if (node.state !== "ready") alerts.push({ node: node.name, what: `${node.state}${node.reason ? `: ${node.reason}` : ""}`, critical: node.state === "lost" });
    for (const fault of node.faults ?? []) {
      const where = fault.device_index === undefined ? "" : `GPU ${fault.device_index}: `;
      alerts.push({ node: node.name, what: where + fault.words, sinceUs: fault.since_us, critical: fault.response === "quarantine" || fault.response === "cordon" });
    }
    if (node.off_platform?.length) alerts.push({ node: node.name, what: `used outside the platform: ${node.off_platform.join(", ")}`, critical: false });
  }
  return alerts.sort((a, b) => Number(b.critical) - Number(a.critical));
}
