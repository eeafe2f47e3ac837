// GPU quotas with their current use, and the form that changes one.

import { html, useState } from "../../vendor/preact-htm.js";
import { get, send } from "../../lib/api.js";
import { gpus, plural } from "../../lib/format.js";
import { usePolling } from "../../lib/polling.js";
import { hasRole, hasRoleIn } from "../../lib/roles.js";
import { Bar, ErrorMessage } from "../../parts/basics.js";
import { Field, FormDialog } from "../../parts/dialog.js";
import { right, unlabelled } from "../../parts/table.js";
import { ChangeDialog } from "./change-dialog.js";
import { LiveEffect, ReplayedWaits } from "./effect.js";
import { gpuText, quotaForm, quotaRequest } from "./forms.js";
import { CardTable, NONE, RowAction, Section, TeamLink, asOptions } from "./layout.js";
import { liveRuns, subtree, withAncestors } from "./tree.js";

/** @import { Bind, Preview } from "./change-dialog.js" */
/** @import { Effect, Replay } from "./effect.js" */
/** @import { QuotaForm, QuotaView } from "./forms.js" */
/** @import { SectionProps } from "./layout.js" */
/** @typedef {{name: string, gpu_milli: number, used_milli: number, devices: Record<string, number>}} Pool */

/** @param {QuotaForm} form */
const nameOf = ({ tenant, pool, model }) => `quota of ${tenant} in ${pool}${model && ` (${model})`}`;

/** @param {QuotaForm} form */
function describe({ gpus: guaranteed, limit, lend }) {
  return `${guaranteed} guaranteed, ${limit ? `limit ${limit}` : "no limit"}${lend && `, lends at most ${lend}`}`;
}

/** @param {QuotaForm} form @param {boolean} remove @returns {Promise<Preview<QuotaForm>>} */
async function simulate(form, remove) {
  const request = quotaRequest(form, remove);
  /** @type {{current: QuotaView, effect: Effect, replay?: Replay, replay_error?: string}} */
  const { current: quota, effect, replay, replay_error } = await send("POST", "quotas/preview", request);
  const current = quota.gpu_milli === undefined ? undefined : quotaForm(quota);
  const after = remove ? undefined : describe(quotaForm(request));
  return {
    current,
    effect,
    view: html`<${LiveEffect} effect=${effect} before=${current && describe(current)} after=${after} />
      <${ReplayedWaits} replay=${replay} error=${replay_error} />`,
    save: () => send("PUT", `quotas?if_revision=${effect.revision}`, request),
  };
}

/** @param {{initial: QuotaForm, teams: string[], pools: Pool[], onClose: () => void}} props */
function QuotaDialog({ initial, teams, pools, onClose }) {
  const exists = initial.gpus !== "";
  /** @type {(bind: Bind<QuotaForm>, form: QuotaForm) => unknown} */
  const fields = (bind, form) => {
    const pool = pools.find((one) => one.name === form.pool);
    const capacity = pool && (form.model ? pool.devices[form.model] ?? 0 : pool.gpu_milli / 1000);
    const choosePool = (/** @type {string} */ name) => {
      bind("pool").onValue(name);
      bind("model").onValue("");
    };
    return html`${!exists && html`<div class="field-row">
        <${Field} label="Team" options=${asOptions(teams)} ...${bind("tenant")} />
        <${Field} label="Pool" options=${asOptions(pools.map((one) => one.name))} value=${form.pool} onValue=${choosePool} />
        <${Field} label="GPU model" options=${[["", "All models"], ...asOptions(Object.keys(pool?.devices ?? {}))]} ...${bind("model")} />
      </div>`}
      <div class="field-row">
        <${Field} label="Guaranteed GPUs" inputmode="decimal" hint=${pool && `The pool has ${capacity}`} ...${bind("gpus")} />
        <${Field} label="Limit" inputmode="decimal" placeholder="None" hint="Including borrowed GPUs" ...${bind("limit")} />
        <${Field} label="Lend at most" inputmode="decimal" placeholder="All" hint="Of its idle GPUs" ...${bind("lend")} />
      </div>`;
  };
  return html`<${ChangeDialog} title=${exists ? `Edit the ${nameOf(initial)}` : "Add a quota"} noun="quota" initial=${initial}
    exists=${exists} fields=${fields} describe=${describe} simulate=${simulate} onClose=${onClose} />`;
}

/** @param {{teams: string[], onClose: () => void}} props */
function TeamDialog({ teams, onClose }) {
  const create = (/** @type {Record<string, string>} */ { name, parent }) => send("POST", "tenants", { name, parent: parent || undefined });
  return html`<${FormDialog} title="Add a team" button="Create team" done="The team is created" onSubmit=${create} onClose=${onClose}>
    <${Field} name="name" label="Name" hint="Lower-case letters, digits and hyphens" required />
    <${Field} name="parent" label="Part of" options=${[["", "No other team"], ...asOptions(teams)]} />
  <//>`;
}

/** @param {{quota: QuotaView}} props */
function QuotaCells({ quota }) {
  const { pool, model, gpu_milli: guaranteed, used_milli: used } = quota;
  const setting = (/** @type {number | undefined} */ milli) => html`<td class="right">${gpuText(milli) || NONE}</td>`;
  const usage = (/** @type {number} */ milli) => html`<td class="right">${milli ? gpus(milli) : NONE}</td>`;
  return html`<td>${pool} ${model && html`<span class="tag">${model}</span>`}</td>${usage(used)}${setting(guaranteed)}
    <td class="team-bar">${guaranteed ? html`<${Bar} part=${used / guaranteed} kind=${quota.borrowed_milli ? "warn" : ""}
      label="${gpus(used)} of ${plural(guaranteed / 1000, "GPU")} in use" />` : null}</td>
    ${setting(quota.limit_milli)}${[quota.borrowed_milli, quota.lent_milli, quota.waiting_milli].map(usage)}`;
}

/** @param {SectionProps & {reload: () => void}} props */
export function Quotas({ whoami, tenants, team, reload }) {
  const isAdmin = hasRole(whoami, "platform-admin");
  /** Returns the quotas above a team that the viewer may divide. @param {string} name */
  const divisible = (name) => withAncestors(tenants, name).slice(1)
    .filter((above) => hasRoleIn(whoami, "tenant-admin", above))
    .flatMap((above) => tenants.find((tenant) => tenant.name === above)?.quotas ?? [])
    .filter((quota) => quota.gpu_milli !== undefined);
  const mayEdit = (/** @type {QuotaView} */ { tenant, pool, model }) =>
    isAdmin || divisible(tenant).some((quota) => quota.pool === pool && quota.model === model);
  const teams = isAdmin
    ? tenants.map((tenant) => tenant.name)
    : subtree(tenants, team).map(({ tenant }) => tenant.name).filter((name) => divisible(name).length);
  const canEdit = teams.length > 0;
  const firstTeam = teams.find((name) => name === (team ?? whoami.tenant)) ?? teams[0] ?? "";

  const [editing, setEditing] = useState(/** @type {QuotaForm | undefined} */ (undefined));
  const [addingTeam, setAddingTeam] = useState(false);
  const polled = usePolling(async (signal) => (canEdit ? (await get("pools", {}, signal)).pools : []), [canEdit], { every: 60_000 });
  /** @type {Pool[]} */
  const allPools = polled.value ?? [];
  const pools = allPools.filter((pool) => isAdmin || teams.flatMap(divisible).some((quota) => quota.pool === pool.name));
  const firstPool = pools.find((one) => one.gpu_milli) ?? pools[0];
  const close = () => {
    setEditing(undefined);
    setAddingTeam(false);
    reload();
  };
  const editButton = (/** @type {QuotaForm} */ form) => html`<${RowAction} text=${form.gpus ? "Edit" : "Set"} target=${nameOf(form)}
    onClick=${() => setEditing(form)} />`;
  const rows = subtree(tenants, team).flatMap(({ tenant, depth }) => {
    const quotas = tenant.quotas.filter((one) => one.gpu_milli !== undefined || one.used_milli || one.waiting_milli);
    const live = liveRuns(tenants, tenant.name);
    return (quotas.length ? quotas : [undefined]).map((quota, index) => html`<tr key="${tenant.name} ${quota?.pool} ${quota?.model}">
      <td style=${{ "--depth": String(depth) }}>
        ${index ? html`<b class="team-repeated">${tenant.name}</b>` : html`<b><${TeamLink} name=${tenant.name} /></b>`}
        ${!index && live > 0 && html` <span class="muted">${plural(live, "live run")}</span>`}</td>
      ${quota ? html`<${QuotaCells} quota=${quota} />` : html`<td class="muted" colspan="8">No quota of its own</td>`}
      ${canEdit && html`<td class="team-actions">${quota && mayEdit(quota) && editButton(quotaForm(quota))}</td>`}
    </tr>`);
  });
  const columns = ["Team", "Pool", right("In use"), right("Guaranteed"), unlabelled("Share in use"),
    ...["Limit", "Borrowed", "Lent", "Queued"].map(right), canEdit && unlabelled("Actions")];
  const actions = canEdit && html`${isAdmin && !team && html`<button class="button" onClick=${() => setAddingTeam(true)}>Add team</button>`}
    <button class="button" disabled=${!firstPool}
      onClick=${() => firstPool && setEditing(quotaForm({ tenant: firstTeam, pool: firstPool.name }))}>Add quota</button>`;
  return html`<${Section} title="GPU quotas" actions=${actions}
    note="A team can borrow idle GPUs above its guarantee, up to its limit. Their owner takes them back by preemption.">
    <${ErrorMessage} error=${polled.error} />
    <${CardTable} label="Quotas" columns=${columns} rows=${rows} empty="No teams." />
    ${editing && html`<${QuotaDialog} initial=${editing} teams=${teams} pools=${pools} onClose=${close} />`}
    ${addingTeam && html`<${TeamDialog} teams=${teams} onClose=${close} />`}
  <//>`;
}
