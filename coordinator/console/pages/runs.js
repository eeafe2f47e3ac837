// All runs in one table: those of the platform, and those that scripts recorded elsewhere.

import { html, useEffect, useMemo, useRef, useState } from "../vendor/preact-htm.js";
import { searchRuns } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { useLive } from "../lib/live.js";
import { link, refine } from "../lib/route.js";
import { asSearch, keysOf, named, usualColumns } from "../lib/rows.js";
import { useSetting } from "../lib/settings.js";
import { Choice, Empty, Loading, Page, Problem } from "../parts/basics.js";
import { Columns } from "../parts/columns.js";
import { Icon } from "../parts/icons.js";
import { RunsTable } from "../parts/runs-table.js";

/** @import { Whoami } from "../lib/types.js" */

const PAGE = 100;
/** The most that one request may return. */
const MOST = 1000;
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
    refine({ where: next.trim() || undefined });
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
        // Half a condition is an error, so those wait for Enter. Plain words are searched while they are typed.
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
  const sort = column ? `${FIELDS[column] ?? named(column)}${down ? " desc" : ""}` : undefined;
  const [limit, setLimit] = useState(PAGE);
  const search = asSearch(text);
  const clauses = [search.where, STATES[show], user && `user = '${user.replaceAll("'", "''")}'`];
  const wanted = { text: search.text, where: clauses.filter(Boolean).join(" and "), sort, limit };
  const { value, error, stale } = useLive((signal) => searchRuns(wanted, signal), [wanted]);
  const last = useRef(/** @type {typeof value} */ (undefined));
  if (value) last.current = value;
  const shown = last.current;
  const rows = shown?.rows ?? [];
  const [chosen, choose] = useSetting("columns", /** @type {string[] | null} */ (null));
  // Decided once for each filter: columns that come and go while runs start would make the table jump.
  const usual = useRef({ of: "", columns: /** @type {string[]} */ ([]) });
  if (!usual.current.columns.length || usual.current.of !== text) usual.current = { of: text, columns: usualColumns(rows) };
  const preferred = chosen ?? usual.current.columns;
  // A link may sort by a column that the reader has not chosen.
  const columns = useMemo(() => (column.includes(".") && !preferred.includes(column) ? [...preferred, column] : preferred), [preferred, column]);
  const [ticked, tick] = useState(/** @type {string[]} */ ([]));
  const filtered = Boolean(text || show || user);

  const actions = html`
    ${value && !stale && html`<span class="muted total">${plural(value.total, "run")}</span>`}
    <${Columns} columns=${columns} choose=${choose} automatic=${!chosen} metrics=${keysOf(rows, "metrics")} params=${keysOf(rows, "params")} />`;
  return html`<${Page} title="Runs" actions=${actions}>
    <div class="toolbar">
      <${Filter} value=${text} />
      <${Choice} label="State" value=${show} choose=${(/** @type {string} */ next) => refine({ show: next || undefined })}
        options=${[["", "All"], ["running", "Running"], ["waiting", "Waiting"], ["failed", "Failed"]]} />
      <${Choice} label="Whose" value=${user ? "mine" : ""} options=${[["", "Everyone"], ["mine", "Mine"]]}
        choose=${(/** @type {string} */ next) => refine({ user: next ? whoami.user : undefined })} />
    </div>
    <${Problem} error=${error} />
    ${!shown && !error && html`<${Loading} />`}
    ${shown && !rows.length && !error && (filtered
      ? html`<${Empty} title="No run matches"><a href="#/runs">Show all runs</a><//>`
      : html`<${Empty} title="No runs yet" command="platform run train.py">Run a script, and it appears here while it trains.<//>`)}
    ${rows.length > 0 && html`<${RunsTable} rows=${rows} columns=${columns} ticked=${ticked} tick=${tick} column=${column} down=${down} dim=${stale || !value} />`}
    ${shown && shown.total > limit && html`<p class="more">${limit < MOST
      ? html`<button class="button" onClick=${() => setLimit(Math.min(MOST, limit * 3))}>Show more</button>`
      : html`<span class="muted">These are the first ${MOST.toLocaleString()} of ${plural(shown.total, "run")}. Filter or sort to see the others.</span>`}</p>`}
    ${ticked.length > 0 && html`<div class="chosen" role="region" aria-label="Ticked runs">
      <span>${plural(ticked.length, "run")}</span>
      <a class="button main" href=${link("compare", { runs: ticked.join(",") })}>${ticked.length > 1 ? "Compare" : "Show curves"}</a>
      <button class="button quiet square" aria-label="Untick all" onClick=${() => tick([])}><${Icon} name="close" /></button>
    </div>`}
  <//>`;
}
