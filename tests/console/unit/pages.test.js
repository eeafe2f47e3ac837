import assert from "node:assert/strict";
import { test } from "node:test";
import { deviceState, nodeAlerts } from "../../../coordinator/console/lib/devices.js";
import { imageType, parseDelimited } from "../../../coordinator/console/lib/files.js";
import { costsByMonth, months, spreadsheet } from "../../../coordinator/console/lib/months.js";
import { axis, ticks, matchesBrushes, position } from "../../../coordinator/console/lib/parallel.js";
import { link, parse } from "../../../coordinator/console/lib/route.js";
import { byVersion } from "../../../coordinator/console/lib/traffic.js";

test("axes are linear, logarithmic or categorical", () => {
  assert.equal(axis("depth", [2, 4]).kind, "linear");
  const rate = axis("lr", [0.1, 0.001, 0.01]);
  assert.equal(rate.kind, "log");
  assert.ok(Math.abs(position(rate, 0.01) - 0.5) < 1e-9);
  const names = axis("optimizer", ["sgd", "adam", undefined]);
  assert.deepEqual(ticks(names), [[0, "adam"], [1, "sgd"]]);
  assert.equal(position(names, undefined), undefined);
  assert.equal(position(axis("seed", [7, 7]), 7), 0.5);
  assert.equal(position(axis("metrics.acc", [0.5, "NaN", 1]), "NaN"), undefined);
  for (const seeds of [["20261224", "20261225"], ["9007199254740992", "9007199254740993"]]) {
    assert.deepEqual(ticks(axis("params.seed", seeds)), [[0, seeds[0]], [1, seeds[1]]]);
  }
});

test("a line must cross every brushed range", () => {
  assert.ok(matchesBrushes([0.2, 0.9], { 1: [0.8, 1] }));
  assert.ok(!matchesBrushes([0.2, undefined], { 1: [0.8, 1] }));
});

test("months begin in UTC, the last one ends now", () => {
  const now = Date.UTC(2026, 0, 15);
  const [before, current] = months(2, [], now);
  assert.deepEqual([before.name, current.name], ["2025-12", "2026-01"]);
  assert.equal(before.until_us, current.since_us);
  assert.equal(current.until_us, now * 1000);
});

test("months begin in the platform's time zone", () => {
  const berlin = [{ from_us: 0, seconds: 7200 }, { from_us: Date.UTC(2026, 9, 25, 1) * 1000, seconds: 3600 }];
  const [october, november] = months(2, berlin, Date.UTC(2026, 9, 31, 23, 30));
  assert.deepEqual(october, { name: "2026-10", since_us: Date.UTC(2026, 8, 30, 22) * 1000, until_us: Date.UTC(2026, 9, 31, 23) * 1000 });
  assert.equal(november.name, "2026-11");
});

test("costs are a table of groups and months, without the months before the first cost", () => {
  const group = (key, cost_micro) => ({ key, cost_micro, gpu_us: 1, runs: 1 });
  const { months: shown, rows } = costsByMonth(["a", "b", "c"], [{ rows: [] }, { rows: [group("nlp", 5)] }, { rows: [group("nlp", 1), group("vision", 9)] }]);
  assert.deepEqual(shown, ["b", "c"]);
  assert.deepEqual(rows.map((row) => [row.key, row.costs]), [["vision", [0, 9]], ["nlp", [5, 1]]]);
});

test("a spreadsheet reads names as text", () => {
  const file = spreadsheet([["=1+1", 'a "b", c', "2026-11", -5, 12.5]]);
  assert.equal(new TextDecoder("utf-16le").decode(file), `"'=1+1"\t"a ""b"", c"\t="2026-11"\t-5\t=12500000/1000000\r\n`);
});

test("detects image types by content", () => {
  assert.equal(imageType(new Uint8Array([0x89, 0x50, 0x4e, 0x47])), "image/png");
  assert.equal(imageType(new TextEncoder().encode("RIFF....WEBP")), "image/webp");
  assert.equal(imageType(new TextEncoder().encode("<svg onload=alert(1)>")), undefined);
});

test("parses quoted CSV cells with separators and newlines", () => {
  assert.deepEqual(parseDelimited('a,b\r\n"x,""y""\n",2\n', ",", 10), [["a", "b"], ['x,"y"\n', "2"]]);
  assert.equal(parseDelimited("1\n2\n3", ",", 2).length, 2);
});

test("GPUs of a lost node are unhealthy regardless of their last sample", () => {
  const device = { runs: ["run-1"], utilization_percent: 80 };
  assert.equal(deviceState({ state: "ready" }, device), "busy");
  assert.equal(deviceState({ state: "lost" }, device), "unhealthy");
  assert.equal(deviceState({ state: "ready" }, { runs: ["run-1"], utilization_percent: 1 }), "idle");
  assert.equal(deviceState({ state: "cordoned" }, { runs: [] }), "unschedulable");
  const [first] = nodeAlerts([{ name: "a", state: "cordoned" }, { name: "b", state: "lost" }]);
  assert.equal(first.node, "b");
});

test("parses current, legacy and malformed routes", () => {
  const { page, id, query } = parse(link("runs/run-1", { tab: "log", none: undefined }));
  assert.deepEqual([page, id, query.get("tab")], ["runs", "run-1", "log"]);
  assert.equal(parse("").page, "runs");
  assert.deepEqual(["#/now/gpu-1", "#/money", "#/people"].map((hash) => parse(hash).page), ["cluster", "costs", "teams"]);
  assert.deepEqual(parse("#/experiments/1/runs/run-7"), parse("#/runs/run-7"));
  assert.equal(parse("#/runs/%").id, "%");
  assert.equal(link("compare", { runs: "run-1,run-2" }), "#/compare?runs=run-1,run-2");
});

test("minutes without requests count as zero, and have no latency", () => {
  const minute = (from, requests) => ({ version: 1, from_us: from * 60e6, requests, errors: 0, p50_ms: 5, p99_ms: 9 });
  const minutes = [minute(10, 3), minute(12, 4)];
  assert.deepEqual(byVersion(minutes, "requests", 13 * 60e6)[0][1].ys, [3, 0, 4]);
  assert.deepEqual(byVersion(minutes, "p50_ms", 13 * 60e6)[0][1].ys, [5, null, 5]);
});
