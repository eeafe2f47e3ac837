// Budgets with their spending, and the form that changes one.

import { html, useState } from "../../vendor/preact-htm.js";
import { encodeSegment, get, send } from "../../lib/api.js";
import { money } from "../../lib/format.js";
import { usePolling } from "../../lib/polling.js";
import { hasRole } from "../../lib/roles.js";
import { Notice } from "../../parts/basics.js";
import { BudgetBar, BudgetState } from "../../parts/budget.js";
import { Field } from "../../parts/dialog.js";
import { right, unlabelled } from "../../parts/table.js";
import { ChangeDialog } from "./change-dialog.js";
import { LiveEffect } from "./effect.js";
import { budgetForm, budgetRequest } from "./forms.js";
import { CardTable, RowAction, Section, TeamLink, asOptions } from "./layout.js";
import { withAncestors } from "./tree.js";

/** @import { Budget } from "../../lib/types.js" */
/** @import { Bind, Preview } from "./change-dialog.js" */
/** @import { Effect } from "./effect.js" */
/** @import { BudgetForm } from "./forms.js" */
/** @import { SectionProps } from "./layout.js" */

const PERIODS = new Map([["week", "per week"], ["month", "per month"], ["quarter", "per quarter"], ["once", "in total"]]);
const ACTIONS = new Map([["warn", "Warn only"], ["stop", "Block new runs"], ["stop-production", "Stop production"]]);
const EFFECTS = new Map([["stop", ", blocks when spent"], ["stop-production", ", blocks and stops production when spent"]]);
const NEW_BUDGET = { name: "", tag: "", amount: "", period: "month", warn: "80", action: "warn" };

/** @param {{budget: Budget}} props */
function Spending({ budget }) {
  const { spent_micro: spent, projected_micro: projected, currency } = budget;
  return html`<h3>In this period</h3>
    <${BudgetBar} budget=${budget} />
    <p>${money(spent, currency)} spent${projected !== undefined && `, ${money(projected, currency)} forecast`}.
      ${" "}<${BudgetState} budget=${budget} /></p>
    ${budget.stop && html`<small class="muted">
      Once it is spent, new GPU runs are rejected and queued ones wait. Active runs ${budget.token ? "are cancelled" : "continue"}.</small>`}
    ${budget.stop_production && html`<${Notice} kind="warning">While it is spent, deployments with GPUs are stopped.
      ${" "}It covers ${budget.stops_deployments?.join(", ") ?? "none at present"}.<//>`}`;
}

/** @param {{initial: BudgetForm, teams: string[], currency: string, onClose: () => void}} props */
function BudgetDialog({ initial, teams, currency, onClose }) {
  const exists = initial.name !== "";
  const describe = (/** @type {BudgetForm} */ { tenant, tag, spender, amount, period, warn, action }) => {
    const limit = `${money(Math.round(Number(amount) * 1e6), currency)} ${PERIODS.get(period)}`;
    return `${limit} for ${spender || tenant || tag}, warns at ${warn}%${EFFECTS.get(action) ?? ""}`;
  };
  /** @type {(form: BudgetForm, remove: boolean, saved?: BudgetForm) => Promise<Preview<BudgetForm>>} */
  const simulate = async (form, remove, saved) => {
    // The server checks the rest. An empty name or ".." would change the request's path.
    if (!/^[a-z0-9]/.test(form.name.trim())) throw new Error("Name: begin with a lower-case letter or a digit");
    const path = `budgets/${encodeSegment(form.name.trim())}`;
    const budget = remove ? undefined : budgetRequest(form, saved);
    /** @type {{current: Budget | null, proposed: Budget | null, effect: Effect}} */
    const { current, proposed, effect } = await send("POST", `${path}/preview`, { budget });
    const [before, after] = [current, proposed].map((one) => one && describe(budgetForm(one)));
    return {
      current: current ? budgetForm(current) : undefined,
      effect,
      view: html`<${LiveEffect} effect=${effect} before=${before} after=${after} />${proposed && html`<${Spending} budget=${proposed} />`}`,
      save: () => send(remove ? "DELETE" : "PUT", `${path}?if_revision=${effect.revision}`, budget),
    };
  };
  /** @type {(bind: Bind<BudgetForm>, form: BudgetForm) => unknown} */
  const fields = (bind, form) => html`<div class="field-row">
      ${!exists && html`<${Field} label="Name" required ...${bind("name")} />`}
      ${form.spender
        ? html`<p>Applies to the runs of ${form.spender}.</p>`
        : html`<${Field} label="Applies to" options=${[...asOptions(teams), ["", "Runs with a tag …"]]} ...${bind("tenant")} />`}
      ${!form.spender && !form.tenant && html`<${Field} label="Cost tag" placeholder="project=search" ...${bind("tag")} />`}
    </div>
    <div class="field-row">
      <${Field} label="Amount (${currency})" inputmode="decimal" ...${bind("amount")} />
      <${Field} label="Period" options=${[...PERIODS]} ...${bind("period")} />
      <${Field} label="Warn at (%)" inputmode="numeric" ...${bind("warn")} />
      <${Field} label="When spent" options=${[...ACTIONS]} ...${bind("action")} />
    </div>`;
  return html`<${ChangeDialog} title=${exists ? `Edit the budget ${initial.name}` : "Add a budget"} noun="budget" initial=${initial}
    exists=${exists} fields=${fields} describe=${describe} simulate=${simulate} onClose=${onClose} />`;
}

/** @param {SectionProps} props */
export function Budgets({ whoami, tenants, team }) {
  const isAdmin = hasRole(whoami, "platform-admin");
  const [editing, setEditing] = useState(/** @type {BudgetForm | undefined} */ (undefined));
  const polled = usePolling((signal) => get("budgets", {}, signal), [], { every: 30_000 });
  /** @type {Budget[]} */
  const budgets = polled.value?.budgets ?? [];
  const applies = (/** @type {Budget} */ { tenant = "", tag, user_tenant }) =>
    !team || user_tenant === team || withAncestors(tenants, team).includes(tenant) || (tag?.key === "team" && tag.value === team);
  const close = () => {
    setEditing(undefined);
    polled.reload();
  };
  const rows = budgets.filter(applies).map((budget) => {
    const form = budgetForm(budget);
    return html`<tr key=${form.name}>
      <td><b>${form.name}</b></td>
      <td>${form.spender ?? (form.tenant ? html`<${TeamLink} name=${form.tenant} />` : html`<span class="tag">${form.tag}</span>`)}</td>
      <td class="right">${money(budget.spent_micro, budget.currency)}</td>
      <td class="right">${money(budget.amount_micro, budget.currency)} <span class="muted">${PERIODS.get(form.period)}</span></td>
      <td class="team-bar"><${BudgetBar} budget=${budget} /></td>
      <td><${BudgetState} budget=${budget} /></td><td>${budget.token && form.action === "stop" ? "Stop its runs" : ACTIONS.get(form.action)}</td>
      ${isAdmin && html`<td class="team-actions"><${RowAction} text="Edit" target="budget ${form.name}"
        onClick=${() => setEditing(form)} /></td>`}
    </tr>`;
  });
  const columns = ["Budget", "Applies to", right("Spent"), right("Amount"), unlabelled("Share spent"), "State", "When spent",
    isAdmin && unlabelled("Actions")];
  const add = () => setEditing({ ...NEW_BUDGET, tenant: team ?? whoami.tenant });
  return html`<${Section} title="Budgets" polled=${polled}
    actions=${isAdmin && html`<button class="button" onClick=${add}>Add budget</button>`}>
    <${CardTable} label="Budgets" columns=${columns} rows=${rows}
      empty="No budgets. A budget warns before an amount is spent, and can then block new runs." />
    ${editing && html`<${BudgetDialog} initial=${editing} teams=${tenants.map((one) => one.name)}
      currency=${whoami.currency} onClose=${close} />`}
  <//>`;
}
