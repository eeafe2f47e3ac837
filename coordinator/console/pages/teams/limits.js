// What each person of a team uses, and the team's limits on users, CPUs and memory.

import { html, useState } from "../../vendor/preact-htm.js";
import { get, send } from "../../lib/api.js";
import { gpus, plural } from "../../lib/format.js";
import { usePolling } from "../../lib/polling.js";
import { hasRole, hasRoleIn } from "../../lib/roles.js";
import { Bar, Notice } from "../../parts/basics.js";
import { Field, FormDialog, KEEP_OPEN } from "../../parts/dialog.js";
import { right, unlabelled } from "../../parts/table.js";
import { gpuText, parseScaled, parseSize, sizeText } from "./forms.js";
import { CardTable, NONE, Section, TeamLink, asOptions } from "./layout.js";
import { withAncestors } from "./tree.js";

/** @import { Quota } from "../../lib/types.js" */
/** @import { SectionProps } from "./layout.js" */
/**
 * @typedef {{user: string, used_milli: number, waiting_milli: number, limit_milli?: number}} UserUse
 * @typedef {Quota & {per_user_gpu_milli?: number, cpu_limit_milli?: number, memory_limit_mib?: number, used_cpu_milli?: number,
 *   used_memory_mib?: number, user_fair_share?: boolean, users?: UserUse[]}} LimitedQuota
 */

const MIB = 2 ** 20;
const memoryText = (/** @type {number | undefined} */ mib) => (mib === undefined ? "" : sizeText(mib * MIB));
/** @type {(label: string, text: string) => number} */
const parseMilli = (label, text) => parseScaled(label, text, 3);
/** @type {(label: string, text: string) => number} */
const parseMib = (label, text) => Math.ceil(parseSize(label, text) / MIB);

const LIMITS = /** @type {const} */ ([
  { name: "per_user", key: "per_user_gpu_milli", label: "GPUs per user", hint: "For each person", format: gpuText, parse: parseMilli },
  { name: "cpus", key: "cpu_limit_milli", label: "CPUs", hint: "For the whole team", format: gpuText, parse: parseMilli },
  { name: "memory", key: "memory_limit_mib", label: "Memory", hint: "Such as 512 GiB", format: memoryText, parse: parseMib },
]);

/** @param {LimitedQuota} quota */
const hasLimits = (quota) => quota.user_fair_share || LIMITS.some(({ key }) => quota[key] !== undefined);

/**
 * Builds a request of only the edited fields, so that it keeps what someone else has changed meanwhile.
 *
 * @param {LimitedQuota} quota @param {Record<string, string>} values
 */
function changeRequest(quota, values) {
  const edited = LIMITS.filter(({ name, key, format }) => values[name] !== format(quota[key]));
  const amounts = edited.filter(({ name }) => values[name]).map(({ name, key, label, parse }) => [key, parse(label, values[name] ?? "")]);
  const fairShare = values.fair_share === "on";
  return {
    tenant: quota.tenant,
    pool: quota.pool,
    ...Object.fromEntries(amounts),
    remove: edited.map(({ name }) => name).filter((name) => !values[name]),
    user_fair_share: fairShare === Boolean(quota.user_fair_share) ? undefined : fairShare,
  };
}

/** @param {{quotas: LimitedQuota[], mayRaise: boolean, onClose: () => void}} props */
function LimitsDialog({ quotas, mayRaise, onClose }) {
  const [quota, setQuota] = useState(quotas.find(hasLimits) ?? quotas.find((entry) => entry.gpu_milli || entry.used_milli) ?? quotas[0]);
  const [oversized, setOversized] = useState("");
  if (!quota) return null;

  const save = async (/** @type {Record<string, string>} */ values) => {
    const request = changeRequest(quota, values);
    const preview = await send("PUT", "quotas/limits", { ...request, dry_run: true });
    const runs = (preview.oversized_runs ?? []).join(", ");
    setOversized(runs);
    return runs && runs !== oversized ? KEEP_OPEN : send("PUT", "quotas/limits", request);
  };
  const choosePool = (/** @type {string} */ pool) => setQuota(quotas.find((entry) => entry.pool === pool));

  return html`<${FormDialog} title="Usage limits of ${quota.tenant}" button="Save limits" done="The limits are saved" wide
    onSubmit=${save} onClose=${onClose}>
    <div class="field-row">
      <${Field} label="Pool" options=${asOptions(quotas.map((entry) => entry.pool))} value=${quota.pool} onValue=${choosePool} />
      <${Field} key=${quota.pool} name="fair_share" label="Fair share among users" options=${[["off", "Off"], ["on", "On"]]}
        initial=${quota.user_fair_share ? "on" : "off"} hint="Who has the fewest GPUs goes next" />
    </div>
    <div class="field-row" key=${quota.pool}>
      ${LIMITS.map(({ name, key, label, hint, format }) => html`<${Field} name=${name} label=${label} hint=${hint} placeholder="No limit"
        initial=${format(quota[key])} />`)}
    </div>
    <p class="muted">Active runs continue. ${!mayRaise && "Only an administrator above your team can raise or remove a limit."}</p>
    ${oversized && html`<${Notice}>Too large to start or restart under these limits: ${oversized}. Save again to confirm.<//>`}
  <//>`;
}

/** @param {{pool: string, teamMilli: number, use: UserUse}} props */
function UserRow({ pool, teamMilli, use }) {
  const { user, used_milli: used, waiting_milli: waiting, limit_milli: limit } = use;
  const total = limit ?? teamMilli;
  return html`<tr>
    <td><b>${user}</b></td><td>${pool}</td>
    <td class="right">${gpus(used)}</td>
    <td class="right">${gpuText(limit) || NONE}</td>
    <td class="team-bar">${total > 0 && html`<${Bar} part=${used / total} kind=${used >= (limit ?? Infinity) ? "warn" : ""}
      label="${gpus(used)} of ${plural(total / 1000, "GPU")}" />`}</td>
    <td class="right">${waiting ? gpus(waiting) : NONE}</td>
  </tr>`;
}

/** @param {{quota: LimitedQuota}} props */
function LimitRow({ quota }) {
  const usedOf = (/** @type {string} */ used, /** @type {string} */ limit) => (limit ? `${used} of ${limit}` : NONE);
  return html`<tr>
    <td><b><${TeamLink} name=${quota.tenant} /></b></td><td>${quota.pool}</td>
    <td class="right">${gpuText(quota.per_user_gpu_milli) || NONE}</td>
    <td class="right">${usedOf(gpuText(quota.used_cpu_milli), gpuText(quota.cpu_limit_milli))}</td>
    <td class="right">${usedOf(memoryText(quota.used_memory_mib), memoryText(quota.memory_limit_mib))}</td>
    <td class="right">${quota.user_fair_share ? "On" : NONE}</td>
  </tr>`;
}

const USER_COLUMNS = ["User", "Pool", right("GPUs in use"), right("Limit"), unlabelled("Share in use"), right("Queued")];
const LIMIT_COLUMNS = ["Set on", "Pool", ...["GPUs per user", "CPUs", "Memory", "User fair share"].map(right)];

/** @param {SectionProps} props */
export function UsersAndLimits({ whoami, tenants, team }) {
  const polled = usePolling((signal) => get("quotas", {}, signal), [], { every: 10_000 });
  const [editing, setEditing] = useState(false);
  const close = () => {
    setEditing(false);
    polled.reload();
  };

  /** @type {LimitedQuota[]} */
  const all = polled.value?.quotas ?? [];
  const quotasOf = (/** @type {string | undefined} */ tenant) => all.filter((quota) => quota.tenant === tenant && !quota.model);
  const userRows = quotasOf(team).flatMap(({ pool, used_milli, users = [] }) =>
    users.map((use) => html`<${UserRow} key="${pool} ${use.user}" pool=${pool} teamMilli=${used_milli} use=${use} />`));
  const limitRows = withAncestors(tenants, team).flatMap(quotasOf).filter(hasLimits)
    .map((quota) => html`<${LimitRow} key="${quota.tenant} ${quota.pool}" quota=${quota} />`);

  const mayRaise = hasRole(whoami, "platform-admin") || team !== whoami.tenant;
  const actions = hasRoleIn(whoami, "tenant-admin", team)
    && html`<button class="button" disabled=${!polled.value} onClick=${() => setEditing(true)}>Change limits</button>`;
  return html`<${Section} title="Use per user" polled=${polled} note="Tokens count for the person who made them. Deployments count only for the team.">
      <${CardTable} label="Use per user" columns=${USER_COLUMNS} rows=${userRows} empty="Nobody uses or waits for GPUs." />
    <//>
    <${Section} title="Usage limits" polled=${polled} actions=${actions}>
      <${CardTable} label="Usage limits" columns=${LIMIT_COLUMNS} rows=${limitRows} empty="No limits on users, CPUs or memory." />
      ${editing && html`<${LimitsDialog} quotas=${quotasOf(team)} mayRaise=${mayRaise} onClose=${close} />`}
    <//>`;
}
