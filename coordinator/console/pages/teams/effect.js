// Shows the simulated effect of a change: on live runs, and on the waits of recent ones.

import { html } from "../../vendor/preact-htm.js";
import { duration, plural } from "../../lib/format.js";
import { runLink } from "../../lib/route.js";
import { right } from "../../parts/table.js";
import { CardTable } from "./layout.js";

/** @import { ErrorBody } from "../../lib/types.js" */
/**
 * @typedef {{run: string, name: string, tenant: string, gpu_milli: number, detail?: string}} AffectedRun
 * @typedef {{outcome: string, count: number, runs: AffectedRun[]}} Group
 * @typedef {{revision: string, rejection?: ErrorBody, groups: Group[], truncated: boolean}} Effect
 * @typedef {{wait_mean_us: number, wait_p95_us: number, preemptions: number, rejected: number}} Waits
 * @typedef {{days: number, tenants: {tenant: string, runs: number, current: Waits, proposed: Waits}[]}} Replay
 */

const OUTCOMES = new Map([
  ["stopped", ["bad", "would be stopped"]],
  ["preempted", ["bad", "would be preempted"]],
  ["blocked", ["bad", "would be blocked from starting"]],
  ["delayed", ["warn", "would wait while others start"]],
  ["borrowing", ["warn", "would continue while the team borrows, at risk of preemption"]],
  ["started", ["good", "would start"]],
  ["spared", ["good", "would no longer be preempted"]],
  ["unblocked", ["good", "would be unblocked, and wait for free GPUs"]],
  ["guaranteed", ["good", "would no longer borrow"]],
]);
const MAX_UNFOLDED_RUNS = 5;

/** @param {Group} props */
function AffectedRuns({ outcome, count, runs }) {
  const [kind, text] = OUTCOMES.get(outcome) ?? ["", outcome];
  return html`<details data-outcome=${outcome} open=${count <= MAX_UNFOLDED_RUNS}>
    <summary><b class=${kind}>${plural(count, "run")}</b> ${text}</summary>
    <ul>
      ${runs.map(({ run, name, tenant, gpu_milli, detail }) => html`<li key=${run}>
        ${name && html`<a href=${runLink(run)} target="_blank">${name}</a>`}
        <span class="muted">${[run, tenant, plural(gpu_milli / 1000, "GPU"), detail].filter(Boolean).join(" · ")}</span></li>`)}
      ${count > runs.length && html`<li class="muted">and ${(count - runs.length).toLocaleString()} more</li>`}
    </ul>
  </details>`;
}

/** @param {{effect: Effect, before: string | undefined, after: string | undefined}} props */
export function LiveEffect({ effect, before, after }) {
  return html`<dl class="pairs"><dt>Now</dt><dd>${before ?? "none"}</dd><dt>After saving</dt><dd><b>${after ?? "none"}</b></dd></dl>
    <h3>In the next minutes <span class="muted">if no run finishes or is submitted</span></h3>
    ${effect.groups.map((group) => html`<${AffectedRuns} key=${group.outcome} ...${group} />`)}
    ${effect.truncated
      ? html`<p class="warn">The simulation reached its limit. More runs may be affected.</p>`
      : !effect.groups.length && html`<p>No run would start, be preempted or be newly blocked.</p>`}`;
}

const wait = (/** @type {number} */ us) => (us ? duration(us) : "0s");
/** @type {[keyof Waits, string, (value: number) => string][]} */
const FIGURES = [
  ["wait_mean_us", "Mean wait", wait],
  ["wait_p95_us", "95th percentile", wait],
  ["preemptions", "Preempted", String],
  ["rejected", "Rejected", String],
];

/** @param {{replay?: Replay, error?: string}} props */
export function ReplayedWaits({ replay, error }) {
  if (!replay) return html`<p class="muted">Recent runs were not replayed: ${error}. See <code>platform simulate --history</code>.</p>`;
  const shown = replay.tenants.filter((one) => FIGURES.some(([key, , format]) => format(one.current[key]) !== format(one.proposed[key])));
  const rows = shown.map(({ tenant, runs, current, proposed }) => html`<tr key=${tenant}>
    <td>${tenant}</td><td class="right">${runs.toLocaleString()}</td>
    ${FIGURES.map(([key, , format]) => html`<td class="right">${format(current[key])}
      ${format(current[key]) !== format(proposed[key])
        && html` → <b class=${proposed[key] < current[key] ? "good" : "bad"}>${format(proposed[key])}</b>`}</td>`)}
  </tr>`);
  return html`<h3>In the last ${replay.days === 1 ? "day" : `${replay.days} days`} <span class="muted">replayed with this change</span></h3>
    <${CardTable} label="Replayed waits" columns=${["Team", right("Runs"), ...FIGURES.map(([, text]) => right(text))]} rows=${rows}
      empty=${replay.tenants.length ? "No team's waits would have changed." : "There were no runs to replay."} />
    ${rows.length > 0 && html`<small class="muted">${shown.length < replay.tenants.length && "Other teams are unaffected. "}
      The replay assumes today's nodes, no budgets, and that preempted runs restart from scratch.</small>`}`;
}
