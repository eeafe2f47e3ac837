// The confirmations of changes to a deployment.

import { encodeSegment, get, send } from "../../lib/api.js";
import { confirmAction } from "../../parts/dialog.js";
import { releaseOf, rollbackEffect } from "./rules.js";

/** @import { Deployment, Release } from "./types.js" */

const REASON = "Reason (optional)";

/** @param {string} model @param {string} change @param {{version?: number, replicas?: number, reason?: string}} options */
export function changeDeployment(model, change, { reason, ...options }) {
  return send("POST", `deployments/${encodeSegment(model)}/${change}`, { ...options, ...(reason && { reason }) });
}

/** @param {Deployment} deployment @param {number} version @param {boolean} production @param {() => void} reload */
export function deploy(deployment, version, production, reload) {
  const { model } = deployment;
  const release = releaseOf(deployment, version);
  const rollout = deployment.production
    ? `is rolled out as a canary. It gets all traffic if it performs as well as v${deployment.production}`
    : "gets all traffic";
  confirmAction({
    title: production ? `Promote ${model} v${version} to production?` : `Serve ${model} v${version} in staging?`,
    text: `The version ${release?.state === "staged" ? "" : "is validated, then "}${production ? rollout : "served at its own URL"}.`,
    button: production ? "Promote" : "Serve", reason: REASON, done: `Deploying v${version}`,
    run: (reason) => send("POST", "deployments", { model, version, production, tags: release?.tags, ...(reason && { reason }) }).then(reload),
  });
}

/** @param {Deployment} deployment @param {Release} release @param {() => void} reload */
export function stop({ model, production }, { version }, reload) {
  confirmAction({
    title: `Stop serving ${model} v${version}?`, button: "Stop serving", danger: true, reason: REASON,
    text: version === production ? `This version is in production. Requests to ${model} will fail.` : "Requests to this version's URL will fail.",
    run: (reason) => changeDeployment(model, "stop", { version, reason }).then(reload),
  });
}

/** @param {Deployment} deployment @param {Release} release @param {() => void} reload */
export function togglePause({ model }, { version, paused }, reload) {
  const button = paused ? "Resume" : "Pause";
  confirmAction({
    title: `${button} the rollout of ${model} v${version}?`, button,
    text: paused ? "The rollout continues to shift traffic to this version." : "The version keeps its current share of traffic.",
    run: () => changeDeployment(model, button.toLowerCase(), { version }).then(reload),
  });
}

/** @param {Deployment} deployment @param {() => void} reload */
export function rollBack(deployment, reload) {
  const { model, rollback } = deployment;
  confirmAction({
    title: `Roll back ${model}?`, text: rollbackEffect(deployment), button: "Roll back", danger: true, reason: REASON, done: "Rolling back",
    run: async (reason) => {
      // If the canary has failed or a colleague has rolled back meanwhile, the same request would replace a healthy version.
      const current = /** @type {Deployment} */ (await get(`deployments/${encodeSegment(model)}`)).rollback;
      if (current?.from !== rollback?.from || current?.to !== rollback?.to) {
        reload();
        throw new Error("The deployment has changed, so nothing was rolled back. Close this dialog to see its state.");
      }
      await changeDeployment(model, "rollback", { version: rollback?.from ?? rollback?.to, reason });
      reload();
    },
  });
}

/** @param {Deployment} deployment @param {() => void} reload */
export function restart({ model, production: version }, reload) {
  confirmAction({
    title: `Restart ${model} v${version}?`, button: "Restart", reason: REASON, done: `Restarting v${version}`,
    text: "Each replica serves until its replacement is ready. If there is no room for both, replicas stop first, one at a time.",
    run: (reason) => changeDeployment(model, "restart", { version, reason }).then(reload),
  });
}
