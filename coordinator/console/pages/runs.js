// The runs page: scheduled and locally tracked runs in one table.

import { html, useEffect, useMemo, useRef, useState } from "../vendor/preact-htm.js";
import { searchRuns } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { link, updateQuery } from "../lib/route.js";
import { asSearch, keysOf, quoteColumn, defaultColumns } from "../lib/rows.js";
import { useSetting } from "../lib/settings.js";
import { SegmentedControl, Empty, Loading, Page, ErrorMessage } from "../parts/basics.js";
import { Columns } from "../parts/columns.js";
import { Icon } from "../parts/icons.js";
import { RunsTable } from "../parts/runs-table.js";

/** @import { Whoami } from "../lib/types.js" */

const PAGE_SIZE = 100;
/** Maximum runs that the server returns for one request. */
const MAX_RUNS = 1000;
/** The filter for each choice of state. @type {Record<string, string>} */
const STATES = { running: "state = 'running'", waiting: "status = 'scheduled'", failed: "state = 'failed'" };
/** Columns that have another name on the server. @type {Record<string, string>} */
const FIELDS = { costMicro: "cost", createdUs: "created" };

/** @param {{value: string}} props */
function Filter({ value }) {
  const [text, setText] = useState(value);
  const timer = useRef(/** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined));
  useEffect(() => setText(value), [value]);
  const apply = (/** @type {string} */ next) => {
    clearTimeout(timer.current);
    updateQuery({ where: next.trim() || undefined });
  };
  return html`<form class="filter grow" role="search" onSubmit=${(/** @type {Event} */ event) => {
    event.preventDefault();
    apply(text);
  }}>
    <${Icon} name="search" />
    <input type="search" value=${text} aria-label="Filter runs" spellcheck="false" autocomplete="off" autocapitalize="off"
      placeholder="Name, or metrics.val_loss < 0.3 and tags.team = 'nlp'"
      onInput=${(/** @type {any} */ event) => {
        const next = event.target.value;
        setText(next);
        clearTimeout(timer.current);
        // An incomplete filter is invalid, so filters wait for Enter. Plain text is searched while typing.
        if (!/[=<>.]/.test(next)) timer.current = setTimeout(apply, 350, next);
      }} />
  </form>`;
}

/** @param {{query: URLSearchParams, whoami: Whoami}} props */
export default function Runs({ query, whoami }) {
  const text = query.get("where") ?? "";
  const show = query.get("show") ?? "";
  const user = query.get("user") ?? "";
  const order = query.get("sort") ?? "";
  const down = order.endsWith(" desc");
  const column = order.replace(/ desc$/, "");
  const sort = column ? `${FIELDS[column] ?? quoteColumn(column)}${down ? " desc" : ""}` : undefined;
  const [limit, setLimit] = useState(PAGE_SIZE);
  const search = asSearch(text);
  const clauses = [search.where, STATES[show], user && `user = '${user.replaceAll("'", "''")}'`];
  const request = { text: search.text, where: clauses.filter(Boolean).join(" and "), sort, limit };
  const { value, error, stale } = usePolling((signal) => searchRuns(request, signal), [request]);
  const last = useRef(/** @type {typeof value} */ (undefined));
  if (value) last.current = value;
  const shown = last.current;
  const rows = shown?.rows ?? [];
  const [chosen, choose] = useSetting("columns", /** @type {string[] | null} */ (null));
  // Choose the default columns once per filter, so that the table's layout does not shift as runs start.
  const defaults = useRef({ of: "", columns: /** @type {string[]} */ ([]) });
  if (!defaults.current.columns.length || defaults.current.of !== text) defaults.current = { of: text, columns: defaultColumns(rows) };
  const preferred = chosen ?? defaults.current.columns;
  // A link may sort by a column that the user has not chosen.
  const columns = useMemo(() => (column.includes(".") && !preferred.includes(column) ? [...preferred, column] : preferred), [preferred, column]);
  const [selected, select] = useState(/** @type {string[]} */ ([]));
  const filtered = Boolean(text || show || user);

  const actions = html`
    ${value && !stale && html`<span class="muted total">${plural(value.total, "run")}</span>`}
    <${Columns} columns=${columns} choose=${choose} automatic=${!chosen} metrics=${keysOf(rows, "metrics")} params=${keysOf(rows, "params")} />`;
  return html`<${Page} title="Runs" actions=${actions}>
    <div class="toolbar">
      <${Filter} value=${text} />
      <${SegmentedControl} label="State" value=${show} choose=${(/** @type {string} */ next) => updateQuery({ show: next || undefined })}
        options=${[["", "All"], ["running", "Running"], ["waiting", "Waiting"], ["failed", "Failed"]]} />
      <${SegmentedControl} label="User" value=${user ? "mine" : ""} options=${[["", "Everyone"], ["mine", "Mine"]]}
        choose=${(/** @type {string} */ next) => updateQuery({ user: next ? whoami.user : undefined })} />
    </div>
    <${ErrorMessage} error=${error} />
    ${!shown && !error && html`<${Loading} />`}
    ${shown && !rows.length && !error && (filtered
      ? html`<${Empty} title="No run matches"><a href="#/runs">Show all runs</a><//>`
      : html`<${Empty} title="No runs yet" command="platform run train.py">Run a script, and it appears here while it trains.<//>`)}
    ${rows.length > 0 && html`<${RunsTable} rows=${rows} columns=${columns} selected=${selected} select=${select} column=${column} down=${down} dim=${stale || !value} />`}
    ${shown && shown.total > limit && html`<p class="more">${limit < MAX_RUNS
      ? html`<button class="button" onClick=${() => setLimit(Math.min(MAX_RUNS, limit * 3))}>Show more</button>`
      : html`<span class="muted">These are the first ${MAX_RUNS.toLocaleString()} of ${plural(shown.total, "run")}. Filter or sort to see the others.</span>`}</p>`}
    ${selected.length > 0 && html`<div class="chosen" role="region" aria-label="Selected runs">
      <span>${plural(selected.length, "run")}</span>
      <a class="button main" href=${link("compare", { runs: selected.join(",") })}>${selected.length > 1 ? "Compare" : "Show metrics"}</a>
      <button class="button quiet square" aria-label="Clear selection" onClick=${() => select([])}><${Icon} name="close" /></button>
    </div>`}
  <//>`;
}
