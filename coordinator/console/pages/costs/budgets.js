// Budgets in their current periods, with forecasts. The teams page edits them.

import { html } from "../../vendor/preact-htm.js";
import { get } from "../../lib/api.js";
import { money } from "../../lib/format.js";
import { usePolling } from "../../lib/polling.js";
import { hasRole } from "../../lib/roles.js";
import { Empty, ErrorMessage } from "../../parts/basics.js";
import { BudgetBar, BudgetState } from "../../parts/budget.js";

/** @import { Budget, Whoami } from "../../lib/types.js" */

/** @param {{budget: Budget}} props */
function BudgetCard({ budget }) {
  const { name, amount_micro: amount, spent_micro: spent, projected_micro: projected, currency, period } = budget;
  const spender = budget.user ? `${budget.user}@${budget.user_tenant}` : budget.token && "one token";
  const scope = spender ?? budget.tenant ?? `${budget.tag?.key}=${budget.tag?.value}`;
  return html`<li>
    <div class="budget-head"><b>${name}</b><span class="muted">${scope}, ${period === "once" ? "total" : `this ${period}`}</span>
      <span class="amount">${money(spent, currency)} <span class="muted">of ${money(amount, currency)}</span></span></div>
    <${BudgetBar} budget=${budget} />
    <p class="muted"><${BudgetState} budget=${budget} />.${budget.stop && spent < amount
      && ` ${budget.token ? "Stops its runs" : "Blocks new runs"}${budget.stop_production ? " and stops production" : ""} once spent.`}
      ${projected !== undefined && ` Forecast: ${money(projected, currency)}.`}</p>
  </li>`;
}

/** @param {{whoami: Whoami}} props */
export function Budgets({ whoami }) {
  const { value, error } = usePolling((signal) => get("budgets", {}, signal), [], { every: 60_000 });
  const budgets = /** @type {Budget[] | undefined} */ (value?.budgets);
  return html`<section>
    <div class="section-head"><h2>Budgets</h2>
      ${hasRole(whoami, "platform-admin") && html`<div class="actions"><a class="button" href="#/teams?tab=budgets">Edit budgets</a></div>`}</div>
    <${ErrorMessage} error=${error} />
    ${budgets && (budgets.length
      ? html`<ul class="budgets">${budgets.map((budget) => html`<${BudgetCard} key=${budget.name} budget=${budget} />`)}</ul>`
      : html`<${Empty} small title="No budgets">A budget warns before its limit is reached, and can block new runs at the limit.<//>`)}
  </section>`;
}
