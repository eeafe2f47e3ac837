// Allocation and health of GPUs. Pure functions.

import { gpus, number } from "./format.js";

/** @import { Device, Fault, NodeView, RunView } from "./types.js" */

/** Utilization below which an allocated GPU is idle. Matches the policy's default. */
const IDLE_PERCENT = 5;

/**
 * @param {NodeView} node
 * @param {Device} device
 * @returns {"unhealthy" | "unschedulable" | "other" | "free" | "idle" | "busy"}
 */
export function deviceState(node, device) {
  if (node.state === "lost" || device.unknown) return "unhealthy";
  if (device.withheld) return "unhealthy";
  if (!device.runs.length && (device.utilization_percent ?? 0) >= IDLE_PERCENT) return "other";
  if (!device.runs.length) return node.state === "ready" ? "free" : "unschedulable";
  return device.utilization_percent !== undefined && device.utilization_percent < IDLE_PERCENT ? "idle" : "busy";
}

/** @param {NodeView} node @param {Device} device @param {Map<string, RunView>} runs */
export function describeDevice(node, device, runs) {
  const holders = device.runs.map((id) => {
    const run = runs.get(id);
    return run ? `${id} ${run.spec.name}, ${run.user} (${run.tenant})` : id;
  });
  const labels = { unhealthy: "quarantined or not responding", unschedulable: `free, but its node is ${node.state}`, free: "free", other: "used outside the platform", idle: "idle", busy: "busy" };
  const state = deviceState(node, device);
  const load = device.utilization_percent === undefined ? "" : `, ${number(Math.round(device.utilization_percent))} % busy`;
  const part = device.share_allocated_milli && device.share_allocated_milli < 1000 ? `, ${gpus(device.share_allocated_milli)} allocated` : "";
  return `${node.name} GPU ${device.index}, ${device.model}: ${holders.join("; ") || labels[state]}${holders.length && state !== "busy" ? `, ${labels[state]}` : ""}${load}${part}`;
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
