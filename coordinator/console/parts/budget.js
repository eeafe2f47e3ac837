// The state of a budget, as both the costs page and the teams page show it.

import { html } from "../vendor/preact-htm.js";
import { ago } from "../lib/format.js";
import { Bar } from "./basics.js";

/** @import { Budget } from "../lib/types.js" */

/** @param {{budget: Budget}} props */
export function BudgetState({ budget: { state, reached_us, warn_at_percent, stop_production } }) {
  if (state === "stopped" && stop_production) return html`<span class="bad">Spent: production is stopped</span>`;
  if (state === "stopped") return html`<span class="bad">Spent: new runs are blocked</span>`;
  if (state === "spent") return html`<span class="bad">Spent: runs still start</span>`;
  if (reached_us) return html`<span class="warn">Runs out ${ago(reached_us)} at this rate</span>`;
  return state === "warned" ? html`<span class="warn">Above ${warn_at_percent}%</span>` : html`<span class="muted">Within budget</span>`;
}

/** @param {{budget: Budget}} props */
export function BudgetBar({ budget }) {
  const part = budget.spent_micro / budget.amount_micro;
  const kind = part >= 1 ? "bad" : budget.state === "warned" || budget.reached_us ? "warn" : "";
  return html`<${Bar} part=${part} kind=${kind} label="${Math.floor(100 * part)} percent spent" />`;
}
