// What a deployment's releases are doing, and who may change them. Pure functions.

import { canManage, hasRoleIn } from "../../lib/roles.js";

/** @import { Whoami } from "../../lib/types.js" */
/** @import { Deployment, Release } from "./types.js" */

/** @param {Release} release */
export const isActive = (release) => !["retiring", "retired", "failed"].includes(release.state);

/** @param {Release} release */
export const isServed = (release) => ["staged", "promoting", "serving"].includes(release.state);

/** @param {Deployment | undefined} deployment @param {number | undefined} version */
export const releaseOf = (deployment, version) => deployment?.releases.find((one) => one.version === version);

/** The releases that accept requests, production first. @param {Deployment} deployment */
export function servedReleases({ releases, production }) {
  return releases.filter(isServed).sort((a, b) => Number(b.version === production) - Number(a.version === production));
}

/** @param {Deployment} deployment */
export const hasOutage = ({ health }) => health === "degraded" || health === "down";

/** The state to display: during an outage, production's health replaces `serving`. @param {Deployment} deployment @param {Release} release */
export function displayState(deployment, { version, state }) {
  return (version === deployment.production && hasOutage(deployment) && deployment.health) || state;
}

/** @param {{state: string}} release */
export const stateLabel = ({ state }) => (state === "promoting" ? "canary" : state.replaceAll("-", " "));

/** @param {Whoami} whoami @param {Deployment} deployment @param {Release | undefined} release */
export const canChange = (whoami, { tenant }, release) => release !== undefined && canManage(whoami, { user: release.user, tenant });

/** @param {Whoami} whoami @param {Deployment} deployment */
export function canRollBack(whoami, deployment) {
  return canChange(whoami, deployment, releaseOf(deployment, deployment.rollback?.from ?? deployment.rollback?.to));
}

/** @param {Whoami} whoami @param {Deployment} deployment */
export const canRestart = (whoami, deployment) => canChange(whoami, deployment, releaseOf(deployment, deployment.production));

/** A promotion needs the right to change every release that it replaces. @param {Whoami} whoami @param {Deployment} deployment */
export function canPromote(whoami, deployment) {
  const replaced = deployment.releases.filter((one) => isActive(one) && one.goal === "production");
  return hasRoleIn(whoami, "member", deployment.tenant) && replaced.every((one) => canChange(whoami, deployment, one));
}

/** Describes who may call a release. One for staging can have its own access. @param {Deployment} deployment @param {Release} release */
export function accessLabel(deployment, release) {
  const access = (release.goal === "staging" && release.access) || deployment.access || "all";
  if (access === "all") return "all teams";

  const others = access === "tenant" ? [] : access.split(",");
  return `only ${[...new Set([deployment.tenant, ...others])].join(", ")}, including sub-teams`;
}

/** Describes what a rollback would do. @param {Deployment} deployment */
export function rollbackEffect({ rollback: { from, to } = {}, production }) {
  if (!to) return `The rollout of v${from} is aborted. No version will be in production.`;
  if (to === production) return `The rollout of v${from} is aborted, and v${to} gets all traffic.`;
  return `v${to} starts again, and gets all traffic once it is ready.${from ? ` Then v${from} stops.` : ""}`;
}
