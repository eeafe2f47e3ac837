// Stops, holds or releases a run, or submits it again, if the viewer's role allows that.

import { html } from "../../vendor/preact-htm.js";
import { apiUrl, encodeSegment, fetchOk, send } from "../../lib/api.js";
import { money } from "../../lib/format.js";
import { canManage, hasRole, hasRoleIn } from "../../lib/roles.js";
import { runLink } from "../../lib/route.js";
import { confirmAction, showToast } from "../../parts/dialog.js";
import { Icon } from "../../parts/icons.js";
import { field } from "./json-source.js";

/** @import { RunView, Whoami } from "../../lib/types.js" */

/** The modules that pipeline steps, replicas and workspaces execute. They cannot run on their own. */
const MANAGED_MODULE = /^engineersofai_platform\.(server|engines|pipelines\.|workspaces)/;

/** Like `platform rerun`, keeps a trial's parameters and drops dependencies. @param {string} id */
async function rerunSpec(id) {
  const json = await (await fetchOk(apiUrl(`runs/${encodeSegment(id)}`))).text();
  const { spec: { priority_class: _class, after: _after, ...spec }, element } = JSON.parse(json);
  if (!element) return spec;
  const parameters = field(field(json, "element") ?? "", "parameters");
  const variables = {
    PLATFORM_ARRAY_ID: element.array, PLATFORM_ARRAY_INDEX: String(element.index), PLATFORM_ARRAY_SIZE: String(element.size),
    PLATFORM_SWEEP: parameters === "{}" ? undefined : parameters,
  };
  return { ...spec, launch: { ...spec.launch, array_variables: variables } };
}

/** Resubmits a run's spec, after the user has confirmed the price from a dry run. @param {RunView} run */
async function runAgain(run) {
  try {
    const spec = await rerunSpec(run.id);
    const plan = await send("POST", "runs", { spec, dry_run: true });
    const price = plan.price_per_hour_micro ? `${money(plan.price_per_hour_micro, plan.currency)} an hour` : "no GPU costs";
    confirmAction({
      title: `Run ${run.spec.name} again?`,
      text: `Same files, same command. ${price}${plan.price_at_most ? " at most" : ""}; ${plan.starts_now ? "starts immediately" : `will be queued: ${plan.waits_because ?? "other runs are ahead"}`}.`,
      button: "Run again",
      run: async () => {
        const response = await send("POST", "runs", { spec });
        location.hash = runLink(response.run.id);
      },
    });
  } catch (error) {
    const { message, hint } = /** @type {any} */ (error);
    showToast([message, hint].filter(Boolean).join(" – "));
  }
}

/** @param {RunView} run */
function stop(run) {
  confirmAction({
    title: `Stop ${run.spec.name}?`,
    text: run.started_us ? "The run gets SIGTERM. Its metrics, logs and files are preserved." : "The run is removed from the queue.",
    button: "Stop the run", danger: true, reason: "Reason (optional)", done: `${run.id} is being stopped`,
    run: (reason) => send("POST", `runs/${encodeSegment(run.id)}/cancel`, reason ? { reason } : {}),
  });
}

/** @param {RunView} run */
function hold(run) {
  confirmAction({
    title: `Hold ${run.spec.name}?`,
    text: "The run does not start until it is released. It keeps its position in the queue.",
    button: "Hold the run", reason: "Reason (optional)", done: `${run.id} is on hold`,
    run: (reason) => send("POST", `runs/${encodeSegment(run.id)}/hold`, reason ? { reason } : {}),
  });
}

/** @param {RunView} run */
function release(run) {
  confirmAction({
    title: `Release ${run.spec.name}?`,
    text: `This removes the hold by ${run.hold?.by}.`,
    button: "Release the run", done: `${run.id} is released`,
    run: () => send("POST", `runs/${encodeSegment(run.id)}/release`, {}),
  });
}

/** @param {{run: RunView, whoami: Whoami}} props */
function HoldButton({ run, whoami }) {
  if (run.hold) {
    return hasRole(whoami, run.hold.release_role)
      && html`<button class="button" onClick=${() => release(run)}>Release</button>`;
  }
  const waits = run.state === "queued" || run.state === "held";
  return waits && html`<button class="button" onClick=${() => hold(run)}>Hold</button>`;
}

/** @param {{run: RunView, whoami: Whoami, pipeline?: string}} props */
export function Actions({ run, whoami, pipeline }) {
  if (!run.ended_us) {
    return canManage(whoami, run) && html`<${HoldButton} run=${run} whoami=${whoami} />
      <button class="button danger" onClick=${() => stop(run)}><${Icon} name="stop" />Stop</button>`;
  }
  const isStep = pipeline !== undefined && pipeline !== run.id;
  return hasRoleIn(whoami, "member", run.tenant) && !isStep && !MANAGED_MODULE.test(run.spec.command[2] ?? "")
    && html`<button class="button" onClick=${() => runAgain(run)}><${Icon} name="again" />Run again</button>`;
}
