// The models page: all registered models and their deployments.

import { html } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { shortId } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { Approvals } from "../parts/approvals.js";
import { Empty, Loading, Page, ErrorMessage, Time } from "../parts/basics.js";
import { Status } from "../parts/icons.js";

/** @import { Approval, Deployment, Model } from "../lib/types.js" */

/** @param {Deployment[]} deployments */
export const releasesOf = (deployments) => deployments.flatMap((one) => one.releases.map((release) => ({ ...release, model: one.model })));

export default function Models() {
  const { value, error, reload } = usePolling(async (signal) => {
    const [{ models }, { deployments }, { approvals }] = await Promise.all([get("models", {}, signal), get("deployments", {}, signal), get("approvals", {}, signal)]);
    return { models: /** @type {Model[]} */ (models), deployments: /** @type {Deployment[]} */ (deployments), approvals: /** @type {Approval[]} */ (approvals) };
  }, [], { every: 10_000 });
  if (!value) return html`<${Page} title="Models"><${Loading} error=${error} /><//>`;
  const served = new Map(value.deployments.map((one) => [one.model, one]));
  const pending = value.approvals.filter((one) => one.state === "awaited");
  return html`<${Page} title="Models">
    <${ErrorMessage} error=${error} />
    ${pending.length > 0 && html`<section class="first"><h2>Pending approvals</h2><${Approvals} approvals=${pending} releases=${releasesOf(value.deployments)} onChange=${reload} /></section>`}
    ${!value.models.length && html`<${Empty} title="No models yet" command=${'run.register_model(model, "churn")'}>Add this line to your training script to register a model.<//>`}
    ${value.models.length > 0 && html`<div class="scroll"><table class="rows"><thead><tr><th scope="col">Model</th><th scope="col">Team</th><th scope="col">Latest</th><th scope="col">Trained by</th><th scope="col">Serving</th><th scope="col" class="right">Registered</th></tr></thead>
      <tbody>${value.models.map((model) => {
        const newest = model.versions.at(-1);
        const deployment = served.get(model.name);
        const active = deployment?.releases.filter((one) => !["retired", "failed"].includes(one.state)) ?? [];
        return html`<tr key=${model.name}><td><a href="#/models/${model.name}"><b>${model.name}</b></a></td><td>${model.tenant}</td><td>v${newest?.version} <span class="muted">${newest?.framework}</span></td>
          <td><a href="#/runs/${newest?.run}">${shortId(newest?.run ?? "")}</a></td>
          <td><span class="releases">${active.map((one) => html`<${Status} state=${one.state} label=${`v${one.version} ${one.state.replaceAll("-", " ")}${one.weight_percent && one.weight_percent < 100 ? `, ${one.weight_percent} %` : ""}`} />${Boolean(one.drifted?.length) && html`<span class="tag warn">drift</span>`}`)}
            ${!active.length && html`<span class="muted">not served</span>`}</span></td>
          <td class="right"><${Time} us=${newest?.created_us} /></td></tr>`;
      })}</tbody></table></div>`}
  <//>`;
}
