// The teams page: approvals, quotas and the audit log.

import { html, useState } from "../vendor/preact-htm.js";
import { get } from "../lib/api.js";
import { gpus } from "../lib/format.js";
import { usePolling } from "../lib/polling.js";
import { link, updateQuery } from "../lib/route.js";
import { releasesOf } from "./models.js";
import { Approvals } from "../parts/approvals.js";
import { Bar, SegmentedControl, Command, Empty, Page, ErrorMessage, Time } from "../parts/basics.js";

/** @import { Approval, AuditEntry, Quota, Tenant } from "../lib/types.js" */

const PAGE_SIZE = 50;
const MAX_PAGES = 4;

/** Flattens the tenant tree into pairs of tenant and depth. @param {Tenant[]} all @returns {[Tenant, number][]} */
function tree(all) {
  const names = new Set(all.map((one) => one.name));
  /** @type {(parent: string | undefined, depth: number) => [Tenant, number][]} */
  const descendants = (parent, depth) => all
    .filter((one) => (one.parent && names.has(one.parent) ? one.parent : undefined) === parent)
    .flatMap((one) => [[one, depth], ...descendants(one.name, depth + 1)]);
  return descendants(undefined, 0);
}

/** @param {{tenants: Tenant[]}} props */
function Tenants({ tenants }) {
  return html`<div class="scroll"><table class="rows"><thead><tr><th scope="col">Team</th><th scope="col">Pool</th><th scope="col" class="right">In use</th><th scope="col" class="right">Quota</th><th class="share"><span class="visually-hidden">Quota usage</span></th>
      <th scope="col" class="right">Borrowed</th><th scope="col" class="right">Lent</th><th scope="col" class="right">Queued</th><th scope="col" class="right">Active runs</th></tr></thead>
    <tbody>${tree(tenants).flatMap(([tenant, depth]) => (tenant.quotas.length ? tenant.quotas : [undefined]).map((/** @type {Quota | undefined} */ quota, index) => {
      const amount = (/** @type {number | undefined} */ milli) => (milli ? gpus(milli) : html`<span class="muted">–</span>`);
      return html`<tr key=${`${tenant.name} ${quota?.pool} ${quota?.model}`}><td style=${{ paddingLeft: `${depth * 18}px` }}>${!index && html`<b>${tenant.name}</b>`}</td>
        <td>${quota?.pool} ${quota?.model}</td><td class="right">${amount(quota?.used_milli)}</td><td class="right">${amount(quota?.gpu_milli)}</td>
        <td class="share">${Boolean(quota?.gpu_milli) && html`<${Bar} part=${(quota?.used_milli ?? 0) / (quota?.gpu_milli ?? 1)} kind=${quota?.borrowed_milli ? "warn" : ""} label="${gpus(quota?.used_milli ?? 0)} of ${gpus(quota?.gpu_milli ?? 0)} GPUs in use" />`}</td>
        <td class="right">${amount(quota?.borrowed_milli)}</td><td class="right">${amount(quota?.lent_milli)}</td><td class="right">${amount(quota?.waiting_milli)}</td><td class="right">${!index && tenant.live_runs}</td></tr>`;
    }))}</tbody></table></div>`;
}

/** The target of an audit entry, linked if it is a run. @param {{subject: string}} props */
function Subject({ subject }) {
  return /^run-\d+$/.test(subject) ? html`<a href=${link(`runs/${subject}`)}>${subject}</a>` : subject;
}

/** @param {unknown} value */
const text = (value) => (value !== null && typeof value === "object" ? JSON.stringify(value) : String(value));

/** Formats an audit entry's detail, which is JSON or plain text. @param {string} detail */
function formatDetail(detail) {
  try {
    const value = JSON.parse(detail);
    if (value === null || typeof value !== "object") return detail;
    return Object.entries(value).filter(([, each]) => each !== null && each !== "").map(([key, each]) => `${key.replaceAll("_", " ")}: ${Array.isArray(each) ? each.flat(9).map(text).join(" ") : text(each)}`).join(", ");
  } catch {
    return detail;
  }
}

/**
 * Fetches a page of the audit log. The server cannot filter out system entries, so this reads on until it has enough
 * entries by users.
 *
 * @param {{actor: string, subject: string, before: number | undefined}} filter
 * @param {boolean} all
 * @param {AbortSignal} signal
 * @returns {Promise<{entries: AuditEntry[], next: number | undefined}>}
 */
async function load(filter, all, signal) {
  const limit = all ? PAGE_SIZE : 500;
  /** @type {AuditEntry[]} */
  const found = [];
  let { before } = filter;
  for (let pages = 0; pages < MAX_PAGES; pages++) {
    const { entries } = /** @type {{entries: AuditEntry[]}} */ (await get("audit", { ...filter, before, limit }, signal));
    for (const entry of entries) {
      before = entry.sequence;
      if (all || entry.actor.startsWith("user:")) found.push(entry);
      if (found.length === PAGE_SIZE) return { entries: found, next: before };
    }
    if (entries.length < limit) return { entries: found, next: undefined };
  }
  return { entries: found, next: before };
}

/** @param {{query: URLSearchParams}} props */
function Audit({ query }) {
  const [before, setBefore] = useState(/** @type {number[]} */ ([]));
  const who = query.get("who") ?? "";
  const what = query.get("what") ?? "";
  const all = query.get("changes") === "all";
  const filter = { actor: who && (who.includes(":") ? who : `user:${who}`), subject: what, before: before.at(-1) };
  // Older pages never change.
  const { value, error, stale } = usePolling((signal) => load(filter, all || Boolean(who), signal), [filter, all], { every: before.length ? 0 : 30_000 });
  const entries = value?.entries ?? [];
  const field = (/** @type {string} */ key, /** @type {string} */ label, /** @type {string} */ now) => html`<input type="text" aria-label=${label} placeholder=${label} value=${now} onChange=${(/** @type {any} */ event) => {
    setBefore([]);
    updateQuery({ [key]: event.target.value.trim() || undefined });
  }} />`;
  return html`<div class="section-head"><h2>Audit log</h2>
      <${SegmentedControl} label="Changes" value=${all ? "all" : ""} options=${[["", "By users"], ["all", "All"]]} choose=${(/** @type {string} */ next) => {
        setBefore([]);
        updateQuery({ changes: next || undefined });
      }} /><div class="actions wrap">${field("who", "User, e.g. ana@nlp", who)}${field("what", "Target, e.g. run-17", what)}</div></div>
    <${ErrorMessage} error=${error} />
    ${entries.length > 0 && html`<div class="scroll ${stale ? "dim" : ""}"><table class="rows audit"><thead><tr><th scope="col">Time</th><th scope="col">User</th><th scope="col">Action</th><th scope="col">Target</th><th scope="col">Details</th></tr></thead>
      <tbody>${entries.map((one) => html`<tr key=${one.sequence}><td><${Time} us=${one.at_us} /></td><td class="nowrap">${one.actor.replace(/^user:/, "")}</td><td class="nowrap">${one.action}</td><td class="nowrap"><${Subject} subject=${one.subject} /></td>
        <td class="muted detail" title=${one.detail}>${formatDetail(one.detail)}</td></tr>`)}</tbody></table></div>`}
    ${value && !entries.length && html`<p class="muted">No entries.</p>`}
    <p class="more">${before.length > 0 && html`<button class="button" onClick=${() => setBefore(before.slice(0, -1))}>Newer</button> `}
      ${value?.next !== undefined && html`<button class="button" onClick=${() => setBefore([...before, /** @type {number} */ (value.next)])}>Older</button>`}</p>`;
}

/** @param {{query: URLSearchParams}} props */
export default function Teams({ query }) {
  const { value, error, reload } = usePolling(async (signal) => {
    const [{ tenants }, { approvals }, { deployments }] = await Promise.all([get("tenants", {}, signal), get("approvals", {}, signal), get("deployments", {}, signal)]);
    return { tenants: /** @type {Tenant[]} */ (tenants), approvals: /** @type {Approval[]} */ (approvals), releases: releasesOf(deployments) };
  }, [], { every: 10_000 });
  return html`<${Page} title="Teams">
    <${ErrorMessage} error=${error} />
    ${Boolean(value?.approvals.length) && html`<section class="first"><h2>Approvals</h2><${Approvals} approvals=${value?.approvals.slice(0, 10)} releases=${value?.releases} onChange=${reload} /></section>`}
    <section class="first"><h2>Quotas</h2>${value && (value.tenants.length ? html`<${Tenants} tenants=${value.tenants} />` : html`<${Empty} small title="No teams" command="platform tenants create nlp" />`)}
      ${value && html`<p class="invite"><span class="muted">Invite a user:</span> <${Command}>platform invite<//></p>`}</section>
    <section><${Audit} query=${query} /></section>
  <//>`;
}
