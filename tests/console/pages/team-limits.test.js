// A department's administrator divides its quota and limits a team's users.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { admin, signIn } from "../support/session.js";

const parent = `institute-${randomBytes(3).toString("hex")}`;
const tenant = `${parent}-lab`;
const pool = "default";
await admin("POST", "tenants", { name: parent });
await admin("POST", "tenants", { name: tenant, parent });

const LEAD = { user: "institute-lead", tenant: parent, role: "tenant-admin" };
const click = (page, name) => page.getByRole("button", { name, exact: true }).click();
const field = (page, label) => page.locator("dialog").getByLabel(label, { exact: true });
const saved = async () => (await admin("GET", "quotas")).quotas.find((quota) => quota.tenant === tenant && quota.pool === pool);

async function finish(page, button) {
  await click(page, button);
  await page.locator("dialog").waitFor({ state: "detached" });
}

test("a team's page sets limits and shows each person's use", { timeout: 120_000 }, async (context) => {
  const { page, open, audit } = await signIn(LEAD);
  await open(`#/teams/${tenant}`, "text=No limits on users");
  await click(page, "Change limits");
  await field(page, "Pool").selectOption(pool);
  await field(page, "GPUs per user").fill("0.1");
  await field(page, "Memory").fill("64 GiB");
  await field(page, "Fair share among users").selectOption("on");
  await finish(page, "Save limits");

  const { call } = await signIn({ user: "sweeper", tenant, role: "member" });
  const spec = { name: "sweep", pool, command: ["sleep", "600"], gpu_share_milli: 100, tags: { team: tenant, project: tenant } };
  const runs = [];
  context.after(() => Promise.all(runs.map((run) => admin("POST", `runs/${run}/cancel`, {}))));
  while (runs.length < 3) runs.push((await call("POST", "runs", { spec })).run.id);
  while (!(await saved()).used_milli) await setTimeout(50, undefined, { signal: context.signal });

  await page.reload();
  assert.match(await page.locator('[aria-label="Use per user"] tbody').innerText(), /^sweeper\s+default\s+0\.1\s+0\.1\s+0\.2\s*$/);
  assert.match(await page.locator('[aria-label="Usage limits"] tbody').innerText(), /of 64 GiB\s+On/);
  await audit("team-users");

  await click(page, "Change limits");
  await admin("PUT", "quotas/limits", { tenant, pool, cpu_limit_milli: 8000 });
  await field(page, "GPUs per user").fill("0");
  await field(page, "Memory").fill("");
  await click(page, "Save limits");
  await page.getByText("Too large to start").waitFor();
  await audit("team-limits");
  await finish(page, "Save limits");
  const quota = await saved();
  assert.deepEqual([quota.per_user_gpu_milli, quota.cpu_limit_milli, quota.memory_limit_mib], [0, 8000, undefined]);
});

test("a department's administrator sets a team's quota, but not the department's", async (context) => {
  await admin("PUT", "quotas", { tenant: parent, pool, gpu_milli: 100 });
  context.after(() => Promise.all([tenant, parent].map((name) => admin("PUT", "quotas", { tenant: name, pool }))));
  const { page, open } = await signIn(LEAD);
  await open(`#/teams/${parent}`, "table");

  await click(page, "Add quota");
  for (const [typed, response] of [["1", "does not fit"], ["0.1", "After saving"]]) {
    await field(page, "Guaranteed GPUs").fill(typed);
    await click(page, "Preview effect");
    await page.locator("dialog").getByText(response).waitFor();
  }
  await finish(page, "Save quota");

  assert.equal((await saved()).gpu_milli, 100);
  await page.getByRole("button", { name: `Edit quota of ${tenant} in` }).waitFor();
  assert.equal(await page.getByRole("button", { name: /^Edit quota of/ }).count(), 1);
});
