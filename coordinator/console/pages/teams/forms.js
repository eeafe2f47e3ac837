// Converts quotas and budgets to the text of a form and back. Saving replaces all settings, so the forms carry them all.

/** @import { Budget, Quota } from "../../lib/types.js" */
/** @typedef {Quota & {lend_milli?: number}} QuotaView */
/** @typedef {{tenant: string, pool: string, model: string, gpus: string, limit: string, lend: string}} QuotaForm */
/**
 * @typedef {{name: string, tenant: string, tag: string, amount: string, period: string, warn: string, action: string,
 *   spender?: string}} BudgetForm  `spender` describes the user or token of a budget, which the form cannot change
 *   `tag` applies if `tenant` is empty
 */

/** Notations, each capturing the whole part and the fraction. */
const NOTATIONS = [
  /^(\d*)(?:[.,](\d+))?$/,
  /^([1-9]\d{0,2}(?:[\s'’_]\d{3})+)(?:[.,](\d+))?$/,
  /^([1-9]\d{0,2}(?:,\d{3})+)(?:\.(\d+))?$/,
  /^([1-9]\d{0,2}(?:\.\d{3})+)(?:,(\d+))?$/,
];

/**
 * Reads a number exactly, as an integer count of its last decimal place. Accepts a decimal point or comma and grouped
 * thousands, and throws rather than round or guess.
 *
 * @param {string} label
 * @param {string} typed
 * @param {number} decimals
 */
export function parseScaled(label, typed, decimals) {
  let text = typed.trim();
  if (!text) throw new Error(`${label}: enter a number`);
  // One separator before three digits marks thousands in some countries and decimals in others.
  if (/^[1-9]\d{0,2}[.,]\d{3}$/.test(text)) {
    const [thousands, decimal] = [text.replace(/[.,]/, ""), Number(text.replace(",", "."))];
    if (decimals < 3 && text.includes(",")) text = thousands;
    else if (decimals < 3 || text !== String(decimal)) throw new Error(`${label}: "${text}" could mean ${thousands} or ${decimal}`);
  }
  const match = NOTATIONS.map((notation) => notation.exec(text)).find(Boolean);
  if (!match) throw new Error(`${label}: "${text}" is not a number such as ${decimals ? "12 or 2.5" : "12"}`);
  const fraction = (match[2] ?? "").replace(/0+$/, "");
  if (fraction.length > decimals) throw new Error(`${label}: use ${decimals ? `at most ${decimals} decimals` : "a whole number"}`);
  const whole = (match[1] ?? "").replace(/\D/g, "");
  if (Number(whole) > 1e9) throw new Error(`${label}: ${text} is too large`);
  return Number(whole + fraction.padEnd(decimals, "0"));
}

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** Writes a size without rounding it. @param {number} bytes */
export function sizeText(bytes) {
  let power = 0;
  while (bytes >= 1024 ** (power + 1) && (bytes * 4) % 1024 ** (power + 1) === 0) power++;
  return `${bytes / 1024 ** power} ${SIZE_UNITS[power]}`;
}

/** Reads a size as bytes. `GB` is rejected, because people mean two different sizes by it. @param {string} label @param {string} text */
export function parseSize(label, text) {
  const [, amount = "", unit = ""] = /^(.*?)\s*([a-z]*)$/is.exec(text.trim()) ?? [];
  const power = SIZE_UNITS.findIndex((one) => one.toLowerCase() === unit.toLowerCase());
  if (power < 0) throw new Error(`${label}: end with MiB, GiB, TiB or PiB, such as 500 GiB`);
  const bytes = Math.round((/^\d+$/.test(amount) ? Number(amount) : parseScaled(label, amount, 2) / 100) * 1024 ** power);
  if (!Number.isSafeInteger(bytes)) throw new Error(`${label}: ${text} is too large`);
  return bytes;
}

/** @param {number | undefined} milli */
export const gpuText = (milli) => (milli === undefined ? "" : String(milli / 1000));

/** @param {Pick<QuotaView, "tenant" | "pool"> & Partial<QuotaView>} quota @returns {QuotaForm} */
export function quotaForm({ tenant, pool, model = "", gpu_milli, limit_milli, lend_milli }) {
  return { tenant, pool, model, gpus: gpuText(gpu_milli), limit: gpuText(limit_milli), lend: gpuText(lend_milli) };
}

/** @param {QuotaForm} form @param {boolean} remove */
export function quotaRequest({ tenant, pool, model, gpus, limit, lend }, remove) {
  /** @type {(label: string, text: string) => number | undefined} */
  const optional = (label, text) => (remove || !text.trim() ? undefined : parseScaled(label, text, 3));
  return {
    tenant,
    pool,
    model: model || undefined,
    gpu_milli: remove ? undefined : parseScaled("Guaranteed GPUs", gpus, 3),
    limit_milli: optional("Limit", limit),
    lend_milli: optional("Lend at most", lend),
  };
}

/** @param {Budget} budget @returns {BudgetForm} */
export function budgetForm({ name, tenant = "", tag, user, user_tenant, token, amount_micro, period, warn_at_percent, stop, stop_production }) {
  return {
    name,
    tenant,
    tag: tag ? `${tag.key}=${tag.value}` : "",
    ...((user || token) && { spender: user ? `${user}@${user_tenant}` : "one token" }),
    amount: String(amount_micro / 1e6),
    period,
    warn: String(warn_at_percent),
    action: stop_production ? "stop-production" : stop ? "stop" : "warn",
  };
}

/**
 * @param {BudgetForm} form
 * @param {BudgetForm} [saved]  its untouched values pass unchanged, because the API allows more than can be typed
 */
export function budgetRequest({ tenant, tag, spender, amount, period, warn, action }, saved) {
  const [key, value] = tag.split(/=(.*)/s).map((part) => (tag === saved?.tag ? part : part.trim()));
  if (!spender && !tenant && !(key && value)) throw new Error("Cost tag: write it as key=value, such as project=search");
  return {
    ...(!spender && (tenant ? { tenant } : { tag: { key, value } })),
    amount_micro: amount === saved?.amount ? Math.round(Number(amount) * 1e6) : parseScaled("Amount", amount, 2) * 10_000,
    period,
    warn_at_percent: parseScaled("Warn at", warn.replace(/%\s*$/, ""), 0),
    stop: action !== "warn",
    // During an upgrade the leader may not know this field, so send it only when it is needed.
    ...([action, saved?.action].includes("stop-production") && { stop_production: action === "stop-production" }),
  };
}

/**
 * Applies the user's edits to settings that someone else has saved since the form was opened.
 *
 * @template {Record<string, string>} Form
 * @param {Form} opened @param {Form} edited @param {Form} latest
 * @returns {Form}
 */
export function rebase(opened, edited, latest) {
  return { ...latest, ...Object.fromEntries(Object.entries(edited).filter(([key, value]) => value !== opened[key])) };
}
