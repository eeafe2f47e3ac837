// The details tab of a run: its spec, parameters and packages.

import { html } from "../../vendor/preact-htm.js";
import { commandLine, duration, plain } from "../../lib/format.js";
import { tagsOf } from "../../lib/rows.js";
import { Command, Time } from "../../parts/basics.js";

/** @import { RunView, TrackedRun } from "../../lib/types.js" */
/** @import { Provenance } from "./provenance.js" */

/** @param {{title: string, values: Record<string, unknown>}} props */
function Pairs({ title, values }) {
  const entries = Object.entries(values).filter(([, value]) => value !== undefined);
  if (!entries.length) return null;
  return html`<section><h2>${title}</h2><dl class="pairs">
    ${entries.sort(([a], [b]) => a.localeCompare(b)).map(([key, value]) => html`<dt>${key}</dt><dd class="mono">${plain(value)}</dd>`)}</dl></section>`;
}

/** @param {{run?: RunView, tracked?: TrackedRun, provenance?: Provenance}} props */
export function Details({ run, tracked, provenance }) {
  const packages = Object.entries(provenance?.packages ?? {});
  const spec = run?.spec;
  return html`
    ${spec && html`<section><h2>Command</h2><${Command}>${commandLine(spec.command)}<//></section>`}
    <div class="halves">
      ${!run && html`<${Pairs} title="Run" values=${{ id: tracked?.run, parent: tracked?.parent }} />`}
      <${Pairs} title="Params" values=${{ ...run?.element?.parameters, ...tracked?.params }} />
      <${Pairs} title="Tags" values=${tagsOf(run, tracked)} />
      ${spec && html`<${Pairs} title="Requested" values=${{
        pool: spec.pool, image: spec.image, model: spec.model, priority: spec.priority, nodes: spec.nodes,
        "time limit": spec.time_limit_ms && duration(spec.time_limit_ms * 1000), after: spec.after?.join(", ") || undefined,
        "total time limit": spec.total_time_limit_ms && duration(spec.total_time_limit_ms * 1000),
      }} />`}
      ${Boolean(tracked?.models.length) && html`<section><h2>Models</h2><ul>${tracked?.models.map((model) => html`<li><a href="#/models/${model.name}">${model.name} v${model.version}</a></li>`)}</ul></section>`}
    </div>
    ${packages.length > 0 && html`<section><h2>Packages</h2>
      <ul class="run-packages mono">${packages.map(([name, version]) => html`<li>${name} <span class="muted">${version}</span></li>`)}</ul></section>`}
    ${run && html`<p class="muted submitted">Submitted <${Time} us=${run.submitted_us} /> by ${run.user}</p>`}`;
}
