// The audit log, newest entry first.

import { html, useState } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { exactTime } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { Empty, ErrorMessage, Loading, Notice, Page } from "../parts/basics.js";
import { SearchBox } from "../parts/controls.js";
import { Table, right } from "../parts/table.js";

/** @typedef {{sequence: number, at_us: number, actor: string, action: string, subject: string, detail: string}} Entry */

const PAGE_SIZE = 100;
const FILTERS = { actor: "Actor: user:ana", action: "Action: quota.set", subject: "Subject: run-17" };

/** @param {{entries: Entry[]}} props */
function Entries({ entries }) {
  if (entries.length === 0) return html`<${Empty} title="No entries match">A filter must match the complete value.<//>`;
  return html`<${Table} label="Audit entries" columns=${[right("Entry"), "Time", "Actor", "Action", "Subject", "Detail"]}>
    ${entries.map((entry) => html`<tr key=${entry.sequence}>
      <td class="right">${entry.sequence}</td>
      <td class="nowrap">${exactTime(entry.at_us)}</td>
      <td>${entry.actor}</td>
      <td>${entry.action}</td>
      <td>${entry.subject}</td>
      <td class="muted audit-detail">${entry.detail}</td>
    </tr>`)}
  <//>`;
}

export default function Audit() {
  const [query, setQuery] = useState(/** @type {Record<string, string | number | undefined>} */ ({}));
  const load = (/** @type {AbortSignal} */ signal) => get("audit", { ...query, limit: PAGE_SIZE }, signal);
  const { value, error } = usePolling(load, [query], { every: 30_000 });

  const showBefore = (/** @type {number | undefined} */ before) => setQuery({ ...query, before });
  const last = value?.entries[PAGE_SIZE - 1];
  const actions = html`
    <button class="button" disabled=${!query.before} onClick=${() => showBefore(undefined)}>Newest</button>
    <button class="button" disabled=${!last} onClick=${() => showBefore(last.sequence)}>Older</button>`;

  return html`<${Page} title="Audit log" actions=${actions}>
    <div class="audit-filters">
      ${Object.entries(FILTERS).map(([name, label]) => html`<${SearchBox} label=${label} value=${query[name] ?? ""}
        search=${(/** @type {string} */ text) => setQuery({ ...query, [name]: text.trim(), before: undefined })} />`)}
    </div>
    ${value?.missing && html`<${Notice} kind="warning">The database lacks entries. Run <code>platform audit verify</code>.<//>`}
    ${value ? html`<${ErrorMessage} error=${error} /><${Entries} entries=${value.entries} />` : html`<${Loading} error=${error} />`}
  <//>`;
}
