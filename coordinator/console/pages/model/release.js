// The card of an active release: its traffic, replicas and scaling.

import { html, useState } from "../../vendor/preact-htm.js";
import { bytes, commandLine, plural } from "../../lib/format.js";
import { link, runLink } from "../../lib/route.js";
import { Notice, Time } from "../../parts/basics.js";
import { Field, FormDialog } from "../../parts/dialog.js";
import { Status } from "../../parts/icons.js";
import { changeDeployment, deploy, stop, togglePause } from "./actions.js";
import { OpenService, canOpen } from "./open-service.js";
import { accessLabel, canChange, canPromote, displayState, isActive, isServed, stateLabel } from "./rules.js";

/** @import { Whoami } from "../../lib/types.js" */
/** @import { Deployment, Release } from "./types.js" */
/** @typedef {{replicas: number, most_replicas: number, busy_percent: number}} ServingPolicy */
/** @typedef {{deployment: Deployment, release: Release, policy: ServingPolicy, whoami: Whoami, reload: () => void}} Props */

/** @param {Release} release */
const minReplicas = (release) => release.min_replicas ?? release.replicas;

/** The leader adds replicas only if they reserve what they compute on. @param {Release} release @param {ServingPolicy} policy */
function autoscales({ cpu_milli, gpus, service }, policy) {
  return policy.busy_percent > 0 && Boolean(cpu_milli || (service?.routing.llm && (gpus || service.run.gpu_share_milli)));
}

/** @param {Props & {onClose: () => void}} props */
function ScaleDialog({ deployment: { model }, release, policy, reload, onClose }) {
  const { version } = release;
  const [replicas, setReplicas] = useState(String(minReplicas(release)));
  const needsReason = Number(replicas) > Math.max(policy.replicas, minReplicas(release));
  const submit = (/** @type {{reason?: string}} */ { reason }) =>
    changeDeployment(model, "scale", { version, replicas: Number(replicas), reason }).then(reload);
  return html`<${FormDialog} title="Scale ${model} v${version}" button="Scale" done="Scaling v${version}" onSubmit=${submit} onClose=${onClose}>
    <${Field} label="Replicas" type="number" min="1" max=${policy.most_replicas} required value=${replicas} onValue=${setReplicas}
      hint=${autoscales(release, policy) && `This is the minimum. Autoscaling adds replicas under load, up to ${policy.most_replicas}.`} />
    <${Field} name="reason" label=${needsReason ? "Reason" : "Reason (optional)"} required=${needsReason} maxlength="400" />
  <//>`;
}

/** @param {Props} props */
function Actions(props) {
  const { deployment, release, whoami, reload } = props;
  const [isScaling, setScaling] = useState(false);
  return html`
    ${release.state === "staged" && release.goal === "staging" && canPromote(whoami, deployment)
      && html`<button class="button main" onClick=${() => deploy(deployment, release.version, true, reload)}>Promote</button>`}
    ${(release.state === "promoting" || release.paused)
      && html`<button class="button" onClick=${() => togglePause(deployment, release, reload)}>${release.paused ? "Resume" : "Pause"}</button>`}
    ${(isServed(release) || release.state === "starting") && html`<button class="button" onClick=${() => setScaling(true)}>Scale</button>`}
    <button class="button quiet" onClick=${() => stop(deployment, release, reload)}>Stop serving</button>
    ${isScaling && html`<${ScaleDialog} ...${props} onClose=${() => setScaling(false)} />`}`;
}

/** @param {Props} props */
function Details({ deployment, release, policy }) {
  const { cpu_milli: cpu, memory_mib: memory, url } = release;
  const gpus = release.gpus || (release.service?.run.gpu_share_milli ?? 0) / 1000;
  const size = [gpus && plural(gpus, "GPU"), cpu && plural(cpu / 1000, "core"), memory && `${bytes(memory * 2 ** 20)} of memory`]
    .filter(Boolean).join(", ");
  const min = minReplicas(release);
  return html`<dl class="pairs">
    <dt>Replicas</dt><dd class="model-inline"><span>${release.ready} of ${release.replicas} ready</span>
      ${release.runs.map((run) => html`<a key=${run} class="tag" href=${runLink(run)}>${run}</a>`)}</dd>
    <dt>Scaling</dt><dd>${autoscales(release, policy) && min < policy.most_replicas
      ? `${min} to ${policy.most_replicas} replicas, aiming for ${policy.busy_percent} % load`
      : `fixed at ${plural(min, "replica")}`}</dd>
    ${size && html`<dt>Each replica</dt><dd>${size}</dd>`}
    ${release.framework === "service" && html`<dt>Command</dt><dd><code>${commandLine(release.service?.run.command)}</code></dd>`}
    <dt>Access</dt><dd>${accessLabel(deployment, release)}</dd>
    <dt>Deployed</dt><dd><${Time} us=${release.requested_us} /> by ${release.user}</dd>
    ${url && html`<dt>Version URL</dt><dd><code>${url}</code> <span class="muted">until v${release.version} stops</span></dd>`}
  </dl>`;
}

/** @param {Props} props */
export function ReleaseCard(props) {
  const { deployment, release, whoami } = props;
  const { version, drifted = [] } = release;
  const state = displayState(deployment, release);
  return html`<li class="model-card">
    <div class="section-head"><${Status} state=${state} label=${html`<b>v${version}</b> ${stateLabel({ state })}`} />
      ${release.weight_percent > 0 && html`<span class="tag">${release.weight_percent} % of traffic</span>`}
      ${release.shadow_percent > 0 && html`<span class="tag">shadows ${release.shadow_percent} %</span>`}
      ${release.paused && html`<span class="tag warn">paused</span>`}
      <div class="actions">
        ${canOpen(release) && html`<${OpenService} name=${deployment.model} version=${version === deployment.production ? undefined : version} />`}
        ${isActive(release) && canChange(whoami, deployment, release) && html`<${Actions} ...${props} />`}
      </div></div>
    ${release.detail && !deployment.health_cause?.includes(release.detail) && html`<${Notice}>${release.detail}<//>`}
    ${drifted.length > 0 && html`<${Notice} kind="warning">
      <a href=${link(`models/${deployment.model}`, { tab: "drift", version: String(version) })}>Drift detected: ${drifted.join(", ")}</a><//>`}
    <${Details} ...${props} />
  </li>`;
}
