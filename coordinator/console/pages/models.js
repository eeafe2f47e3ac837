// The models page: registered models, language models and services, with their stable URLs.

import { html } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { usePolling } from "../lib/polling.js";
import { link } from "../lib/route.js";
import { Command, Empty, ErrorMessage, Loading, Page, Time } from "../parts/basics.js";
import { Status } from "../parts/icons.js";
import { Table, right, unlabelled } from "../parts/table.js";
import { PendingApprovals } from "./model/approvals.js";
import { OpenService, canOpen } from "./model/open-service.js";
import { displayState, hasOutage, isActive, stateLabel } from "./model/rules.js";

/** @import { Whoami } from "../lib/types.js" */
/** @import { Deployment, Model } from "./model/types.js" */
/** @typedef {{name: string, model?: Model, deployment?: Deployment}} Entry */

/** @param {Entry} props */
function Serving({ model, deployment }) {
  if (!deployment && model?.contents_hidden) return html`<span class="muted">visible only to ${model.tenant || "its team"}</span>`;
  const active = deployment?.releases.filter(isActive) ?? [];
  if (!deployment || !active.length) return html`<span class="muted">not served</span>`;
  return html`<span class="model-inline">${active.map((one) => {
    const share = one.weight_percent > 0 && one.weight_percent < 100 ? `, ${one.weight_percent} %` : "";
    const state = displayState(deployment, one);
    return html`<${Status} state=${state} label="v${one.version} ${stateLabel({ state })}${share}" />
      ${Boolean(one.drifted?.length) && html`<span class="tag warn">drift</span>`}`;
  })}</span>
    ${hasOutage(deployment) && html`<p class="model-cause muted" title=${deployment.health_cause}>${deployment.health_cause}</p>`}`;
}

/** @param {Entry} entry */
function ModelRow(entry) {
  const { name, model, deployment } = entry;
  const [registered, release] = [model?.versions.at(-1), deployment?.releases[0]];
  const latest = (release?.version ?? 0) > (registered?.version ?? 0) ? release : registered;
  return html`<tr><td><a href=${link(`models/${encodeURIComponent(name)}`)}><b>${name}</b></a></td>
    <td><${Serving} ...${entry} /></td>
    <td>${deployment?.url && html`<${Command} label="Copy the URL of ${name}">${deployment.url}<//>`}</td>
    <td>${deployment?.tenant ?? model?.tenant}</td>
    <td>${latest && html`v${latest.version} <span class="muted">${latest.framework}</span>`}</td>
    <td class="right"><${Time} us=${Math.max(registered?.created_us ?? 0, release?.requested_us ?? 0)} /></td>
    <td class="right">${deployment?.releases.some(canOpen) && html`<${OpenService} name=${name} />`}</td></tr>`;
}

/** Joins both lists by name. Other teams' models come last. @param {Model[]} models @param {Deployment[]} deployments */
function entries(models, deployments) {
  const byName = /** @type {Map<string, Entry>} */ (new Map(models.map((model) => [model.name, { name: model.name, model }])));
  for (const deployment of deployments) byName.set(deployment.model, { ...byName.get(deployment.model), name: deployment.model, deployment });
  const rank = (/** @type {Entry} */ entry) => (entry.model?.contents_hidden ? 1 : 0);
  return [...byName.values()].sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
}

/** @param {{whoami: Whoami}} props */
export default function Models({ whoami }) {
  const { value, error, reload } = usePolling(async (signal) => {
    const [{ models }, { deployments }] = await Promise.all([get("models", {}, signal), get("deployments", {}, signal)]);
    return { deployments, rows: entries(models, deployments) };
  }, [], { every: 10_000 });
  if (!value) return html`<${Page} title="Models"><${Loading} error=${error} /><//>`;
  return html`<${Page} title="Models">
    <${ErrorMessage} error=${error} />
    <${PendingApprovals} deployments=${value.deployments} whoami=${whoami} onChange=${reload} />
    ${value.rows.length
      ? html`<${Table} kind="model-table" label="Models"
        columns=${["Name", "Serving", "URL", "Tenant", "Latest", right("Updated"), unlabelled("Actions")]}>
        ${value.rows.map((entry) => html`<${ModelRow} key=${entry.name} ...${entry} />`)}<//>`
      : html`<${Empty} title="No models yet" command=${'run.register_model(model, "churn")'}>
        Add this line to your training script to register a model.<//>`}
  <//>`;
}
