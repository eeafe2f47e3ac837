// Holds on the run page.

import assert from "node:assert/strict";
import { test } from "node:test";
import { findRun } from "../support/fill.js";
import { admin, signIn } from "../support/session.js";

test("a waiting run is put on hold with a reason, and released", async (t) => {
  const { tags } = (await findRun(admin, "defect-sweep")).spec;
  const spec = { name: "relabel", command: ["sleep", "600"], gpus: 0, tags };
  const { run: first } = await admin("POST", "runs", { spec });
  const { run } = await admin("POST", "runs", { spec: { ...spec, after: [first.id] } });
  t.after(() => admin("POST", `runs/${first.id}/cancel`, {}));
  const { page, open, audit } = await signIn();

  await open(`#/runs/${run.id}`, ".why h2");
  await page.click("button:text-is('Hold')");
  await page.fill("dialog input", "wrong labels");
  await page.click("dialog button:has-text('Hold the run')");
  await page.waitForSelector(".why:has-text('wrong labels')");
  await audit("run-hold");

  await page.click("button:text-is('Release')");
  await page.click("dialog button:has-text('Release the run')");
  await page.waitForSelector("button:text-is('Hold')");
  assert.equal((await admin("GET", `runs/${run.id}`)).hold, undefined);
});
