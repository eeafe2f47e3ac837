// The runs that wait, in the order in which they were submitted.

import { html } from "../vendor/preact-htm.js";
import { gpus, plural } from "../lib/format.js";
import { gpusOf } from "../lib/rows.js";
import { Empty, Time } from "./basics.js";
import { Status } from "./icons.js";

/** @import { RunView } from "../lib/types.js" */

/** @param {{runs: RunView[], more: boolean}} props */
export function Queue({ runs, more }) {
  if (!runs.length) return html`<${Empty} small title="The queue is empty">A run that is submitted now starts as soon as its GPUs are free.<//>`;
  return html`<div class="scroll"><table class="rows"><thead><tr><th scope="col">Run</th><th scope="col">User</th><th scope="col" class="right">GPUs</th><th scope="col">Reason</th><th scope="col" class="right">Submitted</th></tr></thead>
    <tbody>${[...runs].reverse().map((run) => html`<tr key=${run.id}>
      <td><span class="entry"><${Status} state=${run.state} only /><a href="#/runs/${run.id}">${run.spec.name}</a><span class="muted">${run.id}</span></span></td>
      <td class="nowrap">${run.user} <span class="muted">${run.tenant}</span></td><td class="right">${gpus(gpusOf(run) * 1000)}</td>
      <td class="muted reason">${run.detail ?? ""}</td><td class="right"><${Time} us=${run.submitted_us} /></td></tr>`)}</tbody></table>
    ${more && html`<p class="muted"><a href="#/runs?show=waiting">Show all queued runs</a></p>`}</div>
    <span class="unseen">${plural(runs.length, "run")} wait</span>`;
}
