// The runs that have waited longest, each with the scheduler's reason.

import { html } from "../vendor/preact-htm.js";
import { gpus, plural } from "../lib/format.js";
import { gpusOf } from "../lib/rows.js";
import { Empty, Time } from "./basics.js";
import { Status } from "./icons.js";

/** @import { RunView } from "../lib/types.js" */

/** @param {{runs: {run: RunView, summary: string, reasons: string[]}[], total: number}} props */
export function Queue({ runs, total }) {
  if (!total) return html`<${Empty} small title="The queue is empty">A run that is submitted now starts as soon as its GPUs are free.<//>`;
  return html`<div class="scroll"><table class="rows"><thead><tr><th scope="col">Run</th><th scope="col">User</th><th scope="col" class="right">GPUs</th><th scope="col">Reason</th><th scope="col" class="right">Submitted</th></tr></thead>
    <tbody>${runs.map(({ run, summary, reasons }) => html`<tr key=${run.id}>
      <td><span class="entry"><${Status} state=${run.state} only /><a href="#/runs/${run.id}">${run.spec.name}</a><span class="muted">${run.id}</span></span></td>
      <td class="nowrap">${run.user} <span class="muted">${run.tenant}</span></td><td class="right">${gpus(gpusOf(run) * 1000)}</td>
      <td class="reason">${summary}<span class="muted">${[...reasons, ...(run.attempts.length && run.detail ? [run.detail] : [])].map((reason) => ` · ${reason}`)}</span></td>
      <td class="right"><${Time} us=${run.submitted_us} /></td></tr>`)}</tbody></table>
    ${total > runs.length && html`<p class="muted"><a href="#/runs?show=waiting&sort=createdUs">Show all ${plural(total, "waiting run")}</a></p>`}</div>`;
}
