// The table of runs. Only changed rows are re-rendered, so live updates stay fast with a thousand rows.

import { Component, html, useEffect, useRef, useState } from "../vendor/preact-htm.js";
import { directionOf } from "../lib/direction.js";
import { duration, gpus, money, number, plain, shortId } from "../lib/format.js";
import { link, updateQuery } from "../lib/route.js";
import { valueOf } from "../lib/rows.js";
import { read } from "../lib/settings.js";
import { Time } from "./basics.js";
import { Status } from "./icons.js";

/** @import { Row } from "../lib/rows.js" */

/** Rows in the first render, enough to fill a screen. The rest follow after the first paint. */
const FIRST_ROWS = 30;
const LIVE = new Set(["running", "assigned", "preparing", "stopping"]);

/** @param {Row} one */
export const durationOf = (one) => {
  const us = /** @type {number | undefined} */ (valueOf(one, "duration"));
  return us ? duration(us) : "";
};

/** @typedef {{one: Row, columns: string[], isSelected: boolean, select: (id: string, range: boolean) => void, text: string}} LineProps */

class RunRow extends Component {
  /** @param {any} next */
  shouldComponentUpdate(next) {
    return next.text !== this.props.text || next.isSelected !== this.props.isSelected || next.columns !== this.props.columns;
  }
  render() {
    const { one, columns, isSelected, select } = /** @type {LineProps} */ (this.props);
    return html`<tr aria-selected=${isSelected ? "true" : undefined}>
      <td class="tick"><input type="checkbox" checked=${isSelected} aria-label="Select ${one.id}"
        onClick=${(/** @type {MouseEvent} */ event) => select(one.id, event.shiftKey)} /></td>
      <td class="name"><div>
        <${Status} state=${one.state} only label=${one.detail ? `${one.state}: ${one.detail}` : one.state} />
        <a class="cut" href=${link(`runs/${encodeURIComponent(one.id)}`)}>${one.name}</a>
        <span class="muted id" title=${one.id}>${shortId(one.id)}</span>
        ${one.array && html`<a class="tag" href=${link("compare", { array: one.array })} title="Compare the whole sweep or array">${one.array}</a>`}
        ${one.progress !== undefined && LIVE.has(one.state) && html`<span class="tag">${Math.floor(one.progress * 100)} %</span>`}
      </div></td>
      ${columns.map((column) => html`<td key=${column} class="right value" data-label=${column.replace(/^\w+\./, "")}
        title=${plain(valueOf(one, column))}>${(column.startsWith("metrics.") ? number : plain)(valueOf(one, column))}</td>`)}
      <td class="user" data-label="user"><span class="cut">${one.user}</span></td>
      <td class="right" data-label="GPUs">${one.gpus === undefined ? "" : gpus(one.gpus * 1000)}</td>
      <td class="right nowrap" data-label="duration">${durationOf(one)}</td>
      <td class="right nowrap" data-label="cost">${one.costMicro ? money(one.costMicro, one.currency ?? "USD") : ""}</td>
      <td class="right" data-label="created"><${Time} us=${one.createdUs} /></td>
    </tr>`;
  }
}

/** @param {{name: string, id: string, column: string, down: boolean, right?: boolean}} props */
function SortHeader({ name, id, column, down, right }) {
  const isSorted = column === id;
  // The first click sorts best first, the second reverses the order, and the third clears it.
  const first = id.startsWith("metrics.") && directionOf(id.slice("metrics.".length), read("directions")) === "lower" ? "" : " desc";
  const now = isSorted ? (down ? " desc" : "") : undefined;
  const next = now === undefined ? `${id}${first}` : now === first ? `${id}${first ? "" : " desc"}` : undefined;
  return html`<th scope="col" class=${right ? "right" : ""} aria-sort=${isSorted ? (down ? "descending" : "ascending") : undefined}>
    <button type="button" title=${id} onClick=${() => updateQuery({ sort: next })}>${name}${isSorted ? (down ? " ↓" : " ↑") : ""}</button></th>`;
}

/**
 * @param {{rows: Row[], columns: string[], selected: string[], select: (ids: string[]) => void, column: string,
 *   down: boolean, dim: boolean}} props
 */
export function RunsTable({ rows, columns, selected, select, column, down, dim }) {
  const [first, setFirst] = useState(FIRST_ROWS);
  useEffect(() => {
    const painted = setTimeout(() => setFirst(Infinity), 50);
    return () => clearTimeout(painted);
  }, []);
  const last = useRef("");
  const now = useRef({ rows, selected });
  now.current = { rows, selected };
  const one = useRef((/** @type {string} */ id, /** @type {boolean} */ range) => {
    const { rows: all, selected: before } = now.current;
    const ids = all.map((each) => each.id);
    const [from, to] = [ids.indexOf(last.current), ids.indexOf(id)].sort((a, b) => a - b);
    const adds = !before.includes(id);
    const affected = range && from !== undefined && from >= 0 ? ids.slice(from, /** @type {number} */ (to) + 1) : [id];
    last.current = id;
    const rest = before.filter((each) => !affected.includes(each));
    select(adds ? [...rest, ...affected] : rest);
  });
  const all = rows.length > 0 && rows.every((each) => selected.includes(each.id));
  const head = { column, down };
  return html`<div class="scroll ${dim ? "dim" : ""}"><table class="rows runs">
    <thead><tr>
      <th class="tick"><input type="checkbox" aria-label="Select all" checked=${all} onClick=${() => select(all ? [] : rows.map((each) => each.id))} /></th>
      <${SortHeader} name="Run" id="name" ...${head} />
      ${columns.map((id) => html`<${SortHeader} key=${id} name=${id.replace(/^\w+\./, "")} id=${id} right ...${head} />`)}
      <${SortHeader} name="User" id="user" ...${head} />
      <${SortHeader} name="GPUs" id="gpus" right ...${head} />
      <${SortHeader} name="Duration" id="duration" right ...${head} />
      <${SortHeader} name="Cost" id="costMicro" right ...${head} />
      <${SortHeader} name="Created" id="createdUs" right ...${head} />
    </tr></thead>
    <tbody>${rows.slice(0, first).map((each) => html`<${RunRow} key=${each.id} one=${each} columns=${columns} isSelected=${selected.includes(each.id)} select=${one.current}
      text=${JSON.stringify([each, durationOf(each), Math.floor((Date.now() / 1000 - each.createdUs / 1e6) / 60)])} />`)}</tbody>
  </table></div>`;
}
