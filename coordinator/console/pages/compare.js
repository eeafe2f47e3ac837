// Several runs beside one another: what differs between them, what came of it, and their curves in the same charts.

import { html, useEffect, useMemo, useState } from "../vendor/preact-htm.js";
import { get, quoted } from "../lib/api.js";
import { curveName } from "../lib/colours.js";
import { number, plain, plural, shortId } from "../lib/format.js";
import { useLive } from "../lib/live.js";
import { link, refine } from "../lib/route.js";
import { differing, keysOf, ordered, row, valueOf } from "../lib/rows.js";
import { Empty, Page, Problem } from "../parts/basics.js";
import { grouped, useView } from "../parts/curves.js";
import { Status } from "../parts/icons.js";
import { Parallel } from "../parts/parallel.js";
import { Together } from "../parts/together.js";

/** @import { Row } from "../lib/rows.js" */
/** @import { RunView, TrackedRun } from "../lib/types.js" */

/** With more curves than this, nobody can follow one of them. */
const MOST = 100;
/** Whether smaller values of a metric are better. @param {string} key */
const isLower = (key) => /loss|error|rmse|mae\b|mse\b|perplexity|latency/i.test(key);

/** @param {string[]} named @param {string} array @param {AbortSignal} signal @returns {Promise<Row[]>} */
async function load(named, array, signal) {
  // Two lists know most runs that are compared. Only older ones are asked for one by one.
  const limit = Math.max(MOST, named.length * 2);
  const [listed, recorded] = await Promise.all([get("runs", array ? { array, limit: MOST } : { limit }, signal), get("tracking", { limit, details: true }, signal)]);
  const jobs = new Map(listed.runs.map((/** @type {RunView} */ job) => [job.id, job]));
  const known = new Map(recorded.runs.map((/** @type {TrackedRun} */ run) => [run.run, run]));
  const ids = array ? [...jobs.keys()] : named;
  const none = () => undefined;
  const rows = await Promise.all(ids.slice(0, MOST).map(async (id) => {
    const job = jobs.get(id) ?? (/^run-\d+$/.test(id) ? await get(`runs/${quoted(id)}`, {}, signal).catch(none) : undefined);
    const waits = job && !job.started_us;
    const tracked = known.get(id) ?? (waits ? undefined : await get(`tracking/${quoted(id)}`, {}, signal).catch(none));
    return job || tracked ? [row(job, tracked)] : [];
  }));
  return rows.flat();
}

/**
 * What one chart draws. Runs that have not ended are read again as their values change.
 *
 * @param {Row[]} rows
 * @param {string} key
 * @param {Map<string, number>} colours
 */
const entries = (rows, key, colours) => rows.filter((one) => one.curves.includes(key)).map((one) => ({
  id: one.id, run: one.id, key, label: shortId(one.id), index: colours.get(one.id) ?? 0, state: one.endedUs ? "" : String(one.metrics[key]),
}));

/** @param {{query: URLSearchParams}} props */
export default function Compare({ query }) {
  const named = (query.get("runs") ?? "").split(",").filter(Boolean);
  const array = query.get("array") ?? "";
  const [live, setLive] = useState(true);
  const { value: rows, error } = useLive((signal) => load(named, array, signal), [named, array], { every: live ? 5000 : 0 });
  useEffect(() => {
    if (rows) setLive(rows.some((one) => !one.endedUs));
  }, [rows]);
  const { view, controls } = useView();
  const [hidden, hide] = useState(/** @type {string[]} */ ([]));
  const [point, aim] = useState("");
  const crumb = { href: "#/runs", text: "Runs" };
  const colours = useMemo(() => new Map((rows ?? []).map((one, index) => [one.id, index])), [rows?.length, array, named.join()]);
  if (error || !rows) return html`<${Page} title="Compare" crumb=${crumb}>${error ? html`<${Problem} error=${error} />` : html`<p class="loading">Reading the runs …</p>`}<//>`;
  if (!rows.length) return html`<${Page} title="Compare" crumb=${crumb}><${Empty} title="Nothing to compare">Tick some <a href="#/runs">runs</a> first.<//><//>`;

  const params = differing(rows).slice(0, 12);
  const metrics = keysOf(rows, "metrics").filter((key) => !key.startsWith("system/"));
  const rank = (/** @type {string} */ key) => (/val|test|eval|acc|f1|auc/i.test(key) ? 0 : /loss/i.test(key) ? 1 : 2);
  // Settings that are logged as metrics, such as a learning rate, are no results.
  const results = metrics.filter((key) => !/^(lr|learning_rate|epoch|step)$|grad_norm/i.test(key)).sort((a, b) => rank(a) - rank(b)).slice(0, 6);
  const best = query.get("by") ?? results[0] ?? "";
  const lower = isLower(best);
  const sorted = best ? ordered(rows, `metrics.${best}`, !lower) : rows;
  const shown = rows.filter((one) => !hidden.includes(one.id));
  const leader = best && sorted[0]?.metrics[best] !== undefined ? sorted[0] : undefined;
  const same = keysOf(rows, "params").filter((key) => !params.includes(key));
  const values = (/** @type {string} */ key) => rows.flatMap((one) => (typeof one.metrics[key] === "number" ? [/** @type {number} */ (one.metrics[key])] : []));
  const top = Object.fromEntries(results.map((key) => [key, isLower(key) ? Math.min(...values(key)) : Math.max(...values(key))]));

  return html`<${Page} title=${`Compare ${plural(rows.length, "run")}`} crumb=${crumb} actions=${metrics.length > 0 && html`
    <label class="inline">Best by<select value=${best} onChange=${(/** @type {any} */ event) => refine({ by: event.target.value })}>
      ${metrics.map((key) => html`<option value=${key} selected=${key === best}>${key}</option>`)}</select></label>`}>
    ${leader && rows.length > 1 && html`<p class="lead"><a href=${link(`runs/${encodeURIComponent(leader.id)}`)}>${shortId(leader.id)}</a> is best, with ${best} ${number(leader.metrics[best])}${params.length > 0 && html`<span class="muted"> at ${params.slice(0, 4).map((key) => `${key} ${plain(leader.params[key] ?? "–")}`).join(", ")}</span>`}.</p>`}
    ${rows.length > 2 && params.length > 0 && best && html`<section><h2>Parameters and results</h2>
      <${Parallel} rows=${shown} columns=${params.slice(0, 7).map((key) => `params.${key}`)} best=${`metrics.${best}`} lower=${lower} point=${point} aim=${aim} /></section>`}
    <section><div class="section-head"><h2>${params.length ? "Differences" : "Results"}</h2>
      ${same.length > 0 && html`<span class="muted cut" title=${same.map((key) => `${key}: ${plain(rows[0]?.params[key])}`).join("\n")}>the same: ${same.slice(0, 5).join(", ")}${same.length > 5 && ` and ${same.length - 5} more`}</span>`}</div>
      <div class="scroll comparison" tabindex="0" role="region" aria-label="Params and results"><table class="rows"><thead><tr><th scope="col">Run</th>
        ${params.map((key) => html`<th scope="col" class="right">${key}</th>`)}
        ${results.map((key) => html`<th scope="col" class="right" aria-sort=${key === best ? (lower ? "ascending" : "descending") : undefined}><button onClick=${() => refine({ by: key })}>${key}${key === best && (lower ? " ↑" : " ↓")}</button></th>`)}</tr></thead>
      <tbody>${sorted.map((one) => html`<tr key=${one.id} class=${point === one.id ? "aimed" : ""} onPointerEnter=${() => aim(one.id)} onPointerLeave=${() => aim("")}>
        <td><span class="entry"><input type="checkbox" checked=${!hidden.includes(one.id)} aria-label="Show ${one.id} in the charts"
            style=${{ accentColor: `var(--${curveName(colours.get(one.id) ?? 0)})` }}
            onChange=${() => hide(hidden.includes(one.id) ? hidden.filter((id) => id !== one.id) : [...hidden, one.id])} />
          <${Status} state=${one.state} only /><a href=${link(`runs/${encodeURIComponent(one.id)}`)}>${one.name}</a><span class="muted" title=${one.id}>${shortId(one.id)}</span></span></td>
        ${params.map((key) => html`<td class="right">${plain(one.params[key] ?? "")}</td>`)}
        ${results.map((key) => html`<td class="right ${one.metrics[key] === top[key] && rows.length > 1 ? "best" : ""}">${number(valueOf(one, `metrics.${key}`))}</td>`)}
      </tr>`)}</tbody></table></div></section>
    ${metrics.length > 0 && html`<section><div class="section-head"><h2>Metrics</h2><div class="actions wrap">${controls}</div></div>
      ${grouped(metrics.filter((key) => rows.some((one) => one.curves.includes(key)))).map(([group, keys]) => html`<div class="charts large" key=${group}>${keys.map((key) => html`<${Together} key=${key} title=${key} entries=${entries(shown, key, colours)} view=${view} point=${point} aim=${aim} />`)}</div>`)}</section>`}
    ${metrics.length === 0 && html`<${Empty} small title="None of these runs has recorded metrics" command=${'run.log_metrics({"loss": loss})'} />`}
  <//>`;
}
