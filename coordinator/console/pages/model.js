// The page of a registered model, a language model or a service.

import { html } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { usePolling } from "../lib/polling.js";
import { Empty, ErrorMessage, Loading, Notice, Page, Time } from "../parts/basics.js";
import { Tabs, currentTab } from "../parts/tabs.js";
import { restart, rollBack } from "./model/actions.js";
import { PendingApprovals } from "./model/approvals.js";
import { Drift } from "./model/drift.js";
import { StableUrl } from "./model/endpoint.js";
import { History } from "./model/history.js";
import { Lineage } from "./model/lineage.js";
import { Overview } from "./model/overview.js";
import { canRestart, canRollBack, hasOutage, servedReleases } from "./model/rules.js";
import { Try } from "./model/try.js";
import { ForeignModel } from "./model/versions.js";

/** @import { Whoami } from "../lib/types.js" */
/** @import { Deployment, Model, TabProps } from "./model/types.js" */

const CRUMB = { href: "#/models", text: "Models" };

/** @param {{deployment: Deployment}} props */
function Outage({ deployment: { health, health_cause: cause, unhealthy_since_us: since } }) {
  return html`<div class="model-outage"><${Notice} kind=${health === "down" ? "error" : "warning"}>
    <p><b>Production is ${health}.</b> ${since && html`This began <${Time} us=${since} />.`}</p>
    <p>${cause}</p><//></div>`;
}

/** @param {TabProps} props */
function Sections(props) {
  const { deployment, model, query } = props;
  const served = servedReleases(deployment);
  const tabs = [
    { key: "", text: "Overview", View: Overview, applies: true },
    { key: "try", text: "Try it", View: Try, applies: served.length > 0 },
    { key: "drift", text: "Drift", View: Drift, applies: served.some((one) => !one.service), count: served[0]?.drifted?.length },
    { key: "history", text: "History", View: History, applies: deployment.releases.length > 0 },
    { key: "lineage", text: "Lineage", View: Lineage, applies: Boolean(model?.versions.length) },
  ].filter((tab) => tab.applies);
  const current = currentTab(tabs, query);
  return html`<${Tabs} label="Model" path="models/${encodeURIComponent(deployment.model)}" tabs=${tabs} current=${current} />
    <${tabs.find((tab) => tab.key === current)?.View} ...${props} />`;
}

/** @param {{id: string, query: URLSearchParams, whoami: Whoami}} props */
export default function ModelPage({ id, query, whoami }) {
  // A name may be registered, deployed or both. The lists say which, where a lookup would fail with 404.
  const registry = usePolling((signal) => get("models", {}, signal), [], { every: 20_000 });
  const serving = usePolling((signal) => get("deployments", {}, signal), []);
  const error = serving.error ?? registry.error;
  const page = (/** @type {unknown} */ content, /** @type {unknown} */ actions = undefined) =>
    html`<${Page} title=${id} crumb=${CRUMB} actions=${actions}>${content}<//>`;
  if (!registry.value || !serving.value) return page(html`<${Loading} error=${error} />`);

  const registered = /** @type {Model[]} */ (registry.value.models).find((one) => one.name === id);
  const deployed = /** @type {Deployment[]} */ (serving.value.deployments).find((one) => one.model === id);
  if (!deployed && registered?.contents_hidden) return page(html`<${ForeignModel} model=${registered} />`);
  if (!deployed && !registered) return page(html`<${Empty} title="Model not found">It does not exist, or it is another team's service.<//>`);

  const model = registered?.contents_hidden ? undefined : registered;
  const deployment = deployed ?? { model: id, tenant: model?.tenant || whoami.tenant, releases: [] };
  const { reload } = serving;
  return page(
    html`<${ErrorMessage} error=${error} />
      ${hasOutage(deployment) && html`<${Outage} deployment=${deployment} />`}
      <${StableUrl} deployment=${deployment} />
      <${PendingApprovals} deployments=${[deployment]} whoami=${whoami} onChange=${reload} />
      <${Sections} deployment=${deployment} model=${model} query=${query} whoami=${whoami} reload=${reload} />`,
    html`${canRestart(whoami, deployment) && html`<button class="button" onClick=${() => restart(deployment, reload)}>Restart</button>`}
      ${canRollBack(whoami, deployment)
        && html`<button class="button danger" onClick=${() => rollBack(deployment, reload)}>Roll back</button>`}`,
  );
}
