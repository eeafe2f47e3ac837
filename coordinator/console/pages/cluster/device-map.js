// Every GPU as a cell, coloured by tenant and filled by utilization.

import { html, useMemo } from "../../vendor/preact-htm.js";
import { paletteColour } from "../../lib/colours.js";
import { gpus, plural } from "../../lib/format.js";
import { describeDevice, deviceState, grants } from "./devices.js";

/** @import { NodeView } from "../../lib/types.js" */
/** @import { Holders } from "./devices.js" */

/** Clusters with more nodes than this use a dense layout without node names. */
const MAX_LABELLED_NODES = 60;
/** Keeps the tenant's colour visible on a GPU with little load. */
const MIN_FILL_PERCENT = 12;

/** @param {{node: NodeView, holders: Holders, hidden: string, dense: boolean, colourOf: (tenant?: string) => string}} props */
function NodeCells({ node, holders, hidden, dense, colourOf }) {
  const cells = node.devices.map((device) => {
    const run = device.runs.map((id) => holders.get(id)).find(Boolean);
    return {
      state: deviceState(node, device),
      text: describeDevice(node, device, holders, hidden),
      // The dense layout has no other link to the node.
      href: run && !dense && device.runs.length === 1 ? `#/runs/${run.id}` : `#/cluster/${node.name}`,
      colour: colourOf(run?.tenant),
      fill: Math.max(MIN_FILL_PERCENT, Math.round(device.utilization_percent ?? 100)),
    };
  });
  // A large cluster has thousands of cells, and most do not change between polls.
  return useMemo(() => html`<li class="node ${node.state}">
    <a class="cut node-name" href="#/cluster/${node.name}">${node.name}</a>
    <span class="cells">
      ${cells.map(({ state, text, href, colour, fill }) => html`<a class="cell ${state}" href=${href} title=${text} aria-label=${text}
        style=${{ "--tenant": colour }}>${state === "busy" && html`<i style=${{ height: `${fill}%` }}></i>`}</a>`)}
      ${!cells.length && html`<span class="muted">no GPUs</span>`}
    </span>
  </li>`, [node.state, JSON.stringify(cells)]);
}

/** @param {{nodes: NodeView[], holders: Holders, hidden: string}} props */
export function DeviceMap({ nodes, holders, hidden }) {
  /** @type {Map<string, number>} */
  const allocated = new Map();
  let hiddenMilli = nodes.flatMap((node) => node.devices).reduce((sum, device) => sum + device.share_allocated_milli, 0);
  for (const { run, milli } of grants(nodes, holders)) {
    allocated.set(run.tenant, (allocated.get(run.tenant) ?? 0) + milli);
    hiddenMilli -= milli;
  }
  const tenants = [...allocated.keys()].sort();
  const colourOf = (/** @type {string | undefined} */ tenant) => `var(--${tenant ? paletteColour(tenants.indexOf(tenant)) : "muted"})`;
  /** @param {string | undefined} tenant */
  const legendEntry = (tenant, milli = 0) => html`<li><i style=${{ background: colourOf(tenant) }}></i>
    ${tenant ?? hidden} <span class="muted">${gpus(milli)}</span></li>`;
  const states = new Set(nodes.flatMap((node) => node.devices.map((device) => deviceState(node, device))));
  const dense = nodes.length > MAX_LABELLED_NODES;
  const pools = [...new Set(nodes.map((node) => node.pool))].sort();
  return html`
    <ul class="legend">
      ${tenants.map((tenant) => legendEntry(tenant, allocated.get(tenant)))}
      ${hiddenMilli > 0 && legendEntry(undefined, hiddenMilli)}
      ${states.has("reserved") && html`<li><i class="reserved"></i>reserved</li>`}
      ${states.has("outside") && html`<li><i class="outside"></i>outside the platform</li>`}
      ${["free", "idle", "unhealthy"].map((state) => html`<li><i class=${state}></i>${state}</li>`)}
    </ul>
    ${pools.map((pool) => {
      const members = nodes.filter((node) => node.pool === pool);
      return html`<div key=${pool} class="pool">
        ${pools.length > 1 && html`<h3>${pool} <span class="muted">${plural(members.length, "node")}</span></h3>`}
        <ul class="nodes ${dense ? "dense" : ""}">
          ${members.map((node) => html`<${NodeCells} key=${node.name} ...${{ node, holders, hidden, dense, colourOf }} />`)}
        </ul>
      </div>`;
    })}`;
}
