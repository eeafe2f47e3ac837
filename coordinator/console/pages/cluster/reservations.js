// The current and future reservations of nodes and GPUs.

import { html } from "../../vendor/preact-htm.js";
import { dayAndTime, exactTime } from "../../lib/format.js";
import { Notice } from "../../parts/basics.js";
import { Table, right } from "../../parts/table.js";

/**
 * @typedef {{name: string, tenant?: string, from_us: number, until_us: number, active: boolean, gpus: number,
 *   nodes: {name: string}[], reason?: string, warnings: string[]}} Reservation
 */

const MAX_NODES = 6;
const COLUMNS = ["Name", "For", "State", "From", "Until", right("GPUs"), "Nodes"];

/** @param {number} us */
const timeCell = (us) => html`<td class="nowrap" title=${exactTime(us)}>${dayAndTime(us)}</td>`;

/** @param {{reservation: Reservation}} props */
function Row({ reservation }) {
  const { name, tenant, active, nodes, reason } = reservation;
  return html`<tr>
    <td>${name}${reason && html`<p class="muted">${reason}</p>`}</td>
    <td class="nowrap">${tenant ? `tenant ${tenant}` : "maintenance"}</td>
    <td class=${active ? "" : "muted"}>${active ? "active" : "scheduled"}</td>
    ${timeCell(reservation.from_us)}
    ${timeCell(reservation.until_us)}
    <td class="right">${reservation.gpus}</td>
    <td>
      ${nodes.slice(0, MAX_NODES).map((node) => html`<a class="tag" href="#/cluster/${node.name}">${node.name}</a> `)}
      ${nodes.length > MAX_NODES && html`<span class="muted">and ${nodes.length - MAX_NODES} more</span>`}
    </td>
  </tr>`;
}

/** @param {{reservations: Reservation[]}} props */
export function Reservations({ reservations }) {
  if (!reservations.length) return null;

  const warnings = reservations.flatMap(({ name, warnings }) => warnings.map((warning) => `${name}: ${warning}`));
  return html`<section>
    <h2>Reservations</h2>
    ${warnings.length > 0 && html`<${Notice} kind="warning">${warnings.map((warning) => html`<p>${warning}</p>`)}<//>`}
    <${Table} label="Reservations" kind="cluster-reservations" columns=${COLUMNS}>
      ${reservations.map((reservation) => html`<${Row} key=${reservation.name} reservation=${reservation} />`)}
    <//>
  </section>`;
}
