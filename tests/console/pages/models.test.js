// The model pages, with real replicas behind the real gateway.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { client, record } from "../support/fill.js";
import { admin, signIn } from "../support/session.js";

const { CONSOLE_URL, CONSOLE_PLATFORM } = process.env;
const suffix = randomBytes(3).toString("hex");
const [model, llm, service] = ["loans", "assistant", "shop"].map((name) => `${name}-${suffix}`);
const owner = { user: `modeller-${suffix}`, tenant: "ranking", role: "member" };
const tags = { team: "ranking", project: "search-ranking" };
/** With the default memory, a small machine has no room for all replicas. */
const overrides = { memory_mib: 512 };
const ENGINE = readFileSync(new URL("../support/engine.py", import.meta.url), "utf8");
const TRAIN = `
import engineersofai_platform as platform

@platform.model
class Total:
    def predict(self, rows):
        return [row["age"] + row["income"] for row in rows]

with platform.training_run(name="loans") as run:
    run.log_metrics({"accuracy": 0.9})
    for _ in range(2):
        run.register_model(Total(), "${model}", example=[{"age": 40, "income": 2, "city": "L'Aquila"}])
`;
const folder = mkdtempSync(join(tmpdir(), "models-"));
let token;
let call;

async function shell(script, ...values) {
  const env = { ...process.env, PATH: `${dirname(CONSOLE_PLATFORM)}:${process.env.PATH}`, PLATFORM_URL: CONSOLE_URL, PLATFORM_TOKEN: token };
  return (await promisify(execFile)("sh", ["-ec", script, "sh", ...values], { cwd: folder, env })).stdout;
}

async function until(path, isReached) {
  for (const deadline = Date.now() + 120_000; ; await setTimeout(100)) {
    const value = await call("GET", path);
    if (isReached(value)) return value;
    assert.ok(Date.now() < deadline && value.releases?.[0].state !== "failed", JSON.stringify(value));
  }
}
const reaches = (name, state) => until(`deployments/${name}`, ({ releases, url }) => url && releases.some((one) => one.state === state));

function deployCommand(name, routing, reason = "a small program needs little memory") {
  const run = { name, command: ["sh", "-c", 'exec python3 -c "$APP"'], environment: { APP: ENGINE }, launch: { http: { port: 8000 } } };
  return call("POST", "deployments", { model: name, production: true, tags, overrides, reason, service: { run, routing } });
}

/** Copies the commands on the page, and runs them. */
async function assertSnippetsPrint(page, expected) {
  const copy = async (name) => {
    await page.getByRole("button", { name }).click();
    return page.evaluate(() => navigator.clipboard.readText());
  };
  const setUp = await copy("Copy the command that creates a token");
  assert.match(await shell(`${setUp}\n${await copy("Copy the code")}`), expected);
  await page.click("button:text-is('Python')");
  await page.waitForSelector("code:has-text('urlopen')");
  assert.match(await shell(`${setUp}\npython3 -c "$1"`, await copy("Copy the code")), expected);
}

before(async () => {
  token = (await admin("POST", "tokens", { ...owner, ttl_ms: 3_600_000 })).secret;
  call = client(CONSOLE_URL, token);
  await Promise.all([deployCommand(llm, { llm: { engine: "vllm" } }), deployCommand(service, {})]);
  writeFileSync(join(folder, "train.py"), TRAIN);
  await shell("platform run --gpus 0 --tag team=ranking --tag project=search-ranking train.py");
  const reason = "validation takes too long for a browser test";
  await call("POST", "deployments", { model, version: 1, production: true, bypass_pipeline: true, reason, tags, overrides });
});
after(async () => {
  await Promise.allSettled([model, llm, service].map((name) => admin("POST", `deployments/${name}/stop`, {})));
  rmSync(folder, { recursive: true });
});

test("an administrator approves a release, and its requester cannot", async () => {
  const requester = await signIn(owner);
  await requester.open("#/models", ".model-approvals li");
  assert.equal(await requester.page.locator(".model-approvals button").count(), 0);
  await requester.audit("models");
  const { page, open } = await signIn();
  await open(`#/models/${model}`, ".model-approvals li");
  await page.click(".model-approvals button:text-is('Approve')");
  await page.click("dialog button:text-is('Approve')");
  await page.waitForSelector(".model-approvals", { state: "detached" });
  assert.equal((await admin("GET", "approvals")).approvals.find((one) => one.model === model).state, "approved");
});

test("a viewer chats, stops a reply, and is charged for the tokens", async () => {
  await reaches(llm, "serving");
  const viewer = { ...owner, user: `reader-${suffix}`, role: "viewer" };
  const { page, open, audit } = await signIn(viewer);
  await open(`#/models/${llm}`, ".model-card");
  assert.equal(await page.locator("main .actions button").count(), 0);
  await page.click(".tabs >> text=Try it");
  for (const [prompt, shown] of [["<b>Hi</b>", "7 tokens in, 3 out"], ["forever", "<b>Hi</b> | <b>Hi</b> | forever"]]) {
    await page.fill("textarea", prompt);
    await page.keyboard.press("Enter");
    await page.getByText(shown).waitFor();
  }
  await page.click("button:text-is('Stop')");
  await page.waitForSelector("small:has-text('Stopped')");
  await audit("model-chat");
  // The gateway counts a request when it ends, so the second one shows that Stop reached it.
  const { callers } = await until(`deployments/${llm}/tokens`, ({ total }) => total.requests === 2);
  assert.deepEqual(callers.map(({ caller }) => caller.user), [viewer.user]);
});

test("a first canary is rolled back, and the release is scaled", async () => {
  await reaches(service, "serving");
  await deployCommand(service, {}, "the new checkout is just as small");
  await reaches(service, "promoting");
  await call("POST", `deployments/${service}/pause`, {});
  const { page, open, audit } = await signIn(owner);
  await open(`#/models/${service}`, "text=10 % of traffic");
  await page.click("button:text-is('Roll back')");
  await page.waitForSelector("text=The rollout of v2 is aborted, and v1 gets all traffic.");
  await page.click("dialog button:text-is('Roll back')");
  await page.waitForSelector("text=100 % of traffic");
  assert.deepEqual(await page.locator("main header button").allTextContents(), ["Restart"]);

  await page.click("button:text-is('Scale')");
  await page.getByLabel("Replicas").fill("3");
  await page.getByLabel("Reason").fill("the sale begins on Monday morning");
  await page.click("dialog button:text-is('Scale')");
  await page.waitForSelector("text=of 3 ready");
  await page.click(".tabs >> text=History");
  await page.waitForSelector("text=canary at 10 %");
  await audit("model-history");
});

test("the snippets call the stable URL, and run as copied", async () => {
  const { page, open, audit } = await signIn(owner);
  for (const [name, expected] of [[service, /healthy/], [llm, /Hello!/], [model, /predictions.: ?\[42\]/]]) {
    const { url } = await reaches(name, "serving");
    await open(`#/models/${name}`, `.model-snippets code:has-text('curl ${url}')`);
    assert.equal(await page.textContent("main code"), url);
    await assertSnippetsPrint(page, expected);
  }
  await audit("model");
});

test("the form sends the model's example, and shows why a request is rejected", async () => {
  await reaches(model, "serving");
  const { page, open, audit, expectError } = await signIn(owner);
  await open(`#/models/${model}?tab=try&version=1`, "textarea");
  await page.click("button:text-is('Send')");
  await page.waitForSelector("pre:has-text('[42]')");
  await audit("model-try");
  expectError(/424/);
  for (const [body, message] of [["[", "not valid JSON"], ["[]", "the input has no rows"]]) {
    await page.fill("textarea", body);
    await page.keyboard.press("Control+Enter");
    await page.waitForSelector(`[role=alert]:has-text('${message}')`);
  }
});

test("drift and lineage agree with the command line", async () => {
  const { releases: [{ runs }] } = await reaches(model, "serving");
  const { page, open, audit } = await signIn(owner);
  await open(`#/models/${model}?tab=drift`, "text=No drift data yet");
  await page.click(".tabs >> text=Lineage");
  const lineage = JSON.parse(await shell(`platform models lineage ${model} --json`));
  assert.equal(await page.textContent(".pairs a"), lineage.tracked_run);
  await audit("model-lineage");

  // Replicas measure drift only once a minute, so the test records it for them.
  const now = Math.floor(Date.now() / 1000);
  for (const [index, run] of runs.entries()) {
    const values = [index ? 0.12 : 0.03, index ? 0.2 : 1.372, 1.91];
    const points = [3, 2, 1].flatMap((age) => values.map((value, key) => [key, now - age * 60, (now - age * 60) * 1e6, value / age]));
    await record(call, run, [
      { k: "open", name: model, tags: {}, parent: null, started_us: now * 1e6, context: {} },
      { k: "points", keys: ["drift/psi/age", "drift/psi/income", "drift/wasserstein/income"], points },
    ]);
  }
  await open(`#/models/${model}?tab=drift`, ".chart canvas");
  const { columns } = JSON.parse(await shell(`platform deployments drift ${model} --json`));
  const cells = await page.locator("td:nth-child(-n+3)").allTextContents();
  assert.deepEqual(cells, columns.flatMap((one) => [one.column, one.psi.toFixed(3), one.verdict]));
  await audit("model-drift");
});

test("another tenant is not told that a model is not served", async () => {
  const { page, open } = await signIn({ user: `outsider-${suffix}`, tenant: "vision", role: "tenant-admin" });
  await open("#/models", `tr:has-text('${model}'):has-text('visible only to ranking')`);
  await open(`#/models/${model}`, "text=belongs to team ranking");
  assert.doesNotMatch(await page.textContent(".page"), /not served|Promote/i);
  await open(`#/models/${service}`, "text=Model not found");
});
