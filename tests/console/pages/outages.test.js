// An outage of a real service: a budget stops it, the console says why, and it recovers.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { admin, signIn } from "../support/session.js";

const suffix = randomBytes(3).toString("hex");
const [tenant, model] = [`store-${suffix}`, `checkout-${suffix}`];
const ENGINE = readFileSync(new URL("../support/engine.py", import.meta.url), "utf8");

function deploy({ call }) {
  const run = {
    name: model, command: ["sh", "-c", 'exec python3 -c "$APP"'], environment: { APP: ENGINE }, launch: { http: { port: 8000 } },
  };
  return call("POST", "deployments", {
    model, production: true, access: "tenant", service: { run, routing: {} }, tags: { team: tenant, project: tenant },
    overrides: { gpus: 1, memory_mib: 512 }, reason: "a small program needs little memory",
  });
}

async function until(isReached, { signal }) {
  for (; ; await setTimeout(100, undefined, { signal })) {
    const deployment = await admin("GET", `deployments/${model}`);
    if (isReached(deployment)) return deployment;
  }
}

async function previewBudget({ page, open }, action) {
  await open(`#/teams/${tenant}`, "table");
  await page.getByRole("button", { name: `Edit budget ${tenant}` }).click();
  await page.locator("dialog").getByLabel("When spent").selectOption({ label: action });
  await page.getByRole("button", { name: "Preview effect" }).click();
}

async function metrics({ token }) {
  const response = await fetch(new URL("/metrics", process.env.CONSOLE_URL), { headers: { Authorization: `Bearer ${token}` } });
  return response.text();
}

test("the owner sees why production is down, and restarts it after it has recovered", { timeout: 180_000 }, async (context) => {
  await admin("POST", "tenants", { name: tenant });
  const owner = await signIn({ user: `owner-${suffix}`, tenant, role: "member" });
  const outsider = await signIn({ user: `outsider-${suffix}`, tenant: "default", role: "viewer" });
  const operator = await signIn();
  context.after(() => Promise.allSettled([admin("POST", `deployments/${model}/stop`, {}), admin("DELETE", `budgets/${tenant}`)]));
  await deploy(owner);
  await until(({ health }) => health === "healthy", context);

  await admin("PUT", `budgets/${tenant}`, { tenant, amount_micro: 1, period: "month", warn_at_percent: 80, stop: true });
  await previewBudget(operator, "Stop production");
  await operator.page.getByText(`It covers ${model}.`).waitFor();
  await operator.audit("outage-budget");
  await operator.page.getByRole("button", { name: "Save budget" }).click();
  await until(({ health }) => health === "down", context);

  const cause = `:has-text('budget ${tenant} is spent')`;
  await owner.open("#/cluster", `.alerts li:has-text('${model} is down')${cause}`);
  await owner.open("#/models", `tr:has-text('v1 down')${cause}`);
  await owner.audit("outage-models");
  await owner.open(`#/models/${model}`, `.model-outage${cause}`);
  await owner.page.getByText(`only ${tenant}, including sub-teams`).waitFor();
  await owner.audit("outage-model");

  const gauge = (name) => `coordinator_production_replicas_ready{tenant="${tenant}",model="${name}"} 0`;
  assert.ok((await metrics(owner)).includes(gauge(model)));
  const publicMetrics = await metrics(outsider);
  assert.ok(publicMetrics.includes(gauge("(restricted)")));
  assert.ok(!publicMetrics.includes(model));
  assert.ok(!JSON.stringify(await outsider.call("GET", "alerts")).includes(model));

  await previewBudget(operator, "Block new runs");
  await operator.page.getByRole("button", { name: "Save budget" }).click();
  const [{ runs: previous }] = (await until(({ health }) => health === "healthy", context)).releases;
  await owner.page.waitForSelector(".model-outage", { state: "detached" });

  await owner.page.click("header button:text-is('Restart')");
  await owner.page.click("dialog button:text-is('Restart')");
  await until(({ health, releases }) => health === "healthy" && !releases[0].runs.some((run) => previous.includes(run)), context);

  await admin("POST", `deployments/${model}/stop`, {});
  assert.ok(!(await metrics(owner)).includes(`_replicas_ready{tenant="${tenant}"`));
});
