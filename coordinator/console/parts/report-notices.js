// Notices for reports from the ledger that do not cover everything.

import { html } from "../vendor/preact-htm.js";
import { exactTime, plural } from "../lib/format.js";
import { canAudit } from "../lib/roles.js";
import { Notice } from "./basics.js";

/** @import { Whoami } from "../lib/types.js" */
/** @typedef {{records: number, since_us: number, until_us: number, other_coordinators: boolean}} MissingRecords */

const MAX_NAMED_TENANTS = 8;

/** @param {{whoami: Whoami, missing?: MissingRecords}} props */
export function ReportNotices({ whoami, missing }) {
  const tenants = whoami.tenants ?? [whoami.tenant];
  const scope = tenants.length > MAX_NAMED_TENANTS
    ? `${whoami.tenant} and the ${tenants.length - 1} tenants below it`
    : `the ${tenants.length > 1 ? "tenants" : "tenant"} ${tenants.join(", ")}`;
  return html`
    ${!canAudit(whoami) && html`<${Notice}>These figures cover only ${scope}. Platform administrators see all tenants.<//>`}
    ${missing && html`<${Notice} kind="warning">
      <p>These figures may be too low: the database lacks ${plural(missing.records, "record")} from before ${exactTime(missing.until_us)}.</p>
      ${missing.other_coordinators && html`<p>Other coordinators have them. Give all coordinators one database with <code>--database</code>.</p>`}
    <//>`}`;
}
