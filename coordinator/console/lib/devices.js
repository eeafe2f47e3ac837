// Whose each device is, and whether something is wrong with it. Pure functions.

import { gpus, number } from "./format.js";

/** @import { Device, Fault, NodeView, RunView } from "./types.js" */

/** Below this utilization a device that is paid for does nothing. The default of the policy. */
const IDLE_PERCENT = 5;

/**
 * @param {NodeView} node
 * @param {Device} device
 * @returns {"ill" | "away" | "other" | "free" | "idle" | "busy"}
 */
export function condition(node, device) {
  if (node.state === "lost" || device.unknown) return "ill";
  if (device.withheld) return "ill";
  if (!device.runs.length && (device.utilization_percent ?? 0) >= IDLE_PERCENT) return "other";
  if (!device.runs.length) return node.state === "ready" ? "free" : "away";
  return device.utilization_percent !== undefined && device.utilization_percent < IDLE_PERCENT ? "idle" : "busy";
}

/** @param {NodeView} node @param {Device} device @param {Map<string, RunView>} runs */
export function described(node, device, runs) {
  const holders = device.runs.map((id) => {
    const run = runs.get(id);
    return run ? `${id} ${run.spec.name}, ${run.user} (${run.tenant})` : id;
  });
  const words = { ill: "quarantined or not responding", away: `free, but its node is ${node.state}`, free: "free", other: "used outside the platform", idle: "idle", busy: "busy" };
  const state = condition(node, device);
  const load = device.utilization_percent === undefined ? "" : `, ${number(Math.round(device.utilization_percent))} % busy`;
  const part = device.share_allocated_milli && device.share_allocated_milli < 1000 ? `, ${gpus(device.share_allocated_milli)} of it granted` : "";
  return `${node.name} GPU ${device.index}, ${device.model}: ${holders.join("; ") || words[state]}${holders.length && state !== "busy" ? `, ${words[state]}` : ""}${load}${part}`;
}

/** What somebody on call has to know, the worst first. @param {NodeView[]} nodes */
export function troubles(nodes) {
  /** @type {{node: string, what: string, sinceUs?: number, grave: boolean}[]} */
  const found = [];
  for (const node of nodes) {
    if (node.state !== "ready") found.push({ node: node.name, what: `${node.state}${node.reason ? `: ${node.reason}` : ""}`, grave: node.state === "lost" });
    for (const fault of node.faults ?? []) {
      const where = fault.device_index === undefined ? "" : `GPU ${fault.device_index}: `;
      found.push({ node: node.name, what: where + fault.words, sinceUs: fault.since_us, grave: fault.response === "quarantine" || fault.response === "cordon" });
    }
    if (node.off_platform?.length) found.push({ node: node.name, what: `used outside the platform: ${node.off_platform.join(", ")}`, grave: false });
  }
  return found.sort((a, b) => Number(b.grave) - Number(a.grave));
}
