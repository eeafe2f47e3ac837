// A team's page: its quotas, use per user, limits, budgets, storage and members.

import { html } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { gpus } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { hasRoleIn } from "../lib/roles.js";
import { Empty, ErrorMessage, Loading, Notice, Page } from "../parts/basics.js";
import { Budgets } from "./teams/budgets.js";
import { TeamLink } from "./teams/layout.js";
import { UsersAndLimits } from "./teams/limits.js";
import { Members } from "./teams/members.js";
import { Quotas } from "./teams/quotas.js";
import { Storage } from "./teams/storage.js";
import { liveRuns } from "./teams/tree.js";

/** @import { Tenant, Whoami } from "../lib/types.js" */

const CRUMB = { href: "#/teams", text: "Teams" };

/** @param {{tenant: Tenant, tenants: Tenant[]}} props */
function Facts({ tenant, tenants }) {
  // A quota for one GPU model is part of the pool's.
  const pools = tenant.quotas.filter((one) => !one.model);
  const total = (/** @type {"used_milli" | "gpu_milli"} */ key) => gpus(pools.reduce((sum, one) => sum + (one[key] ?? 0), 0));
  return html`<dl class="facts results">
    <div><dt>GPUs in use</dt><dd>${total("used_milli")}</dd></div>
    ${pools.some((one) => one.gpu_milli !== undefined) && html`<div><dt>Guaranteed</dt><dd>${total("gpu_milli")}</dd></div>`}
    <div><dt>Live runs</dt><dd>${liveRuns(tenants, tenant.name).toLocaleString()}</dd></div>
    <div><dt>Fair-share weight</dt><dd>${tenant.weight}</dd></div>
    ${tenant.parent && html`<div><dt>Part of</dt><dd><${TeamLink} name=${tenant.parent} /></dd></div>`}
  </dl>`;
}

/** @param {{id: string, query: URLSearchParams, whoami: Whoami}} props */
export default function Team({ id: team, query, whoami }) {
  const { value, error, reload } = usePolling((signal) => get("tenants", {}, signal), [], { every: 10_000 });
  if (!value) return html`<${Page} title=${team} crumb=${CRUMB}><${Loading} error=${error} /><//>`;
  /** @type {Tenant[]} */
  const tenants = value.tenants;
  const tenant = tenants.find((one) => one.name === team);
  if (!tenant) return html`<${Page} title=${team} crumb=${CRUMB}><${Empty} title="No team has this name" /><//>`;
  const props = { whoami, tenants, team, query };
  return html`<${Page} title=${team} crumb=${CRUMB}>
    <${ErrorMessage} error=${error} />
    <${Facts} tenant=${tenant} tenants=${tenants} />
    <${Quotas} ...${props} reload=${reload} />
    ${hasRoleIn(whoami, "viewer", team) && html`<${UsersAndLimits} ...${props} />`}
    ${hasRoleIn(whoami, "viewer", team)
      ? html`<${Budgets} ...${props} /><${Storage} ...${props} /><${Members} ...${props} />`
      : html`<${Notice}>Only this team and its administrators see its budgets, storage and members here.<//>`}
  <//>`;
}
