import assert from "node:assert/strict";
import { test } from "node:test";
import { parse } from "../../../coordinator/console/lib/api.js";
import { directionOf } from "../../../coordinator/console/lib/direction.js";
import { asSearch, differingParams, quoteColumn, row, defaultColumns } from "../../../coordinator/console/lib/rows.js";

const job = (id, submitted_us, more = {}) => ({
  id, submitted_us, user: "ana", tenant: "nlp", state: "running", cost_micro: 0, currency: "USD", spec: { name: "train", gpus: 2, nodes: 3 }, attempts: [], ...more,
});
const tracked = (run, started_us, more = {}) => ({ run, started_us, name: "bert", user: "ben", status: "finished", params: {}, metrics: {}, tags: {}, artifacts: [], models: [], ...more });

test("merges a run with its tracking data, preferring the scheduler's state", () => {
  const recorded = tracked("run-2", 25, { metrics: { loss: { value: 0.5, step: 1, count: 2 } }, status: "running" });
  const one = row(job("run-2", 20, { state: "failed" }), recorded);
  assert.deepEqual([one.state, one.metrics.loss, one.gpus], ["failed", 0.5, 6]);
});

test("distinguishes name searches from filters", () => {
  for (const text of ["bert", "lr=0.1", "ana's 50%", "cats in boxes"]) assert.deepEqual(asSearch(` ${text} `), { text });
  for (const where of ["metrics.loss < 1", "params.seed=7", "tags.x is null", "name like 'a%'"]) assert.deepEqual(asSearch(where), { where });
  assert.equal(quoteColumn("metrics.val_loss"), "metrics.val_loss");
  assert.equal(quoteColumn("metrics.val/loss"), "metrics.`val/loss`");
});

test("default columns are differing params and main metrics", () => {
  const metrics = { "system/cpu_percent": { value: 1 }, "train/loss": { value: 1 }, accuracy: { value: 0.9 } };
  const rows = [0.1, 0.2].map((lr, index) => row(undefined, tracked(`local-${index}`, index, { params: { lr, seed: 7 }, metrics })));
  assert.deepEqual(differingParams(rows), ["lr"]);
  assert.deepEqual(defaultColumns(rows), ["params.lr", "metrics.accuracy", "metrics.train/loss"]);
});

test("parameters keep their exact digits, and other numbers stay numbers", () => {
  const text = String.raw`{"run":"a","params":{"seed":9007199254740993,"share":1.0,"note":"\"7\\","on":true},"metrics":{"params":{"value":2.0}}}`;
  assert.deepEqual(parse(text), { run: "a", params: { seed: "9007199254740993", share: "1.0", note: '"7\\', on: true }, metrics: { params: { value: 2 } } });
  assert.deepEqual(parse('{"array":"array-1","parameters":{"seed":18446744073709551615}}').parameters, { seed: "18446744073709551615" });
});

test("close, empty and missing parameters differ", () => {
  for (const pair of [[20261224, 20261225], [null, undefined], ["", undefined], ["", null]]) {
    assert.deepEqual(differingParams(pair.map((x) => row(undefined, tracked("local-a", 1, { params: { x } })))), ["x"]);
  }
});

test("a direction is known for standard names and from the user, and never guessed", () => {
  for (const name of ["eval/wer", "val_ppl", "Loss/train", "mean_squared_error"]) assert.equal(directionOf(name, null), "lower", name);
  for (const name of ["val_accuracy", "f1_macro"]) assert.equal(directionOf(name, null), "higher", name);
  for (const name of ["neg_log_loss", "-loss", "1-accuracy", "loss_scale", "accuracy_drop", "score", "constructor"]) assert.equal(directionOf(name, {}), undefined, name);
  assert.equal(directionOf("loss", { loss: "higher" }), "higher");
});
