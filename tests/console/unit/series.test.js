import assert from "node:assert/strict";
import { test } from "node:test";
import { curve, smooth, downsample } from "../../../coordinator/console/lib/series.js";

const point = (step, value, time_us = step * 1e6) => ({ step, value, time_us });

test("a curve has ascending positions, and the newest value of a step that was logged twice", () => {
  const points = [point(0, 1), point(1, 2), point(2, 3), point(1, 20), point(2, 30)];
  assert.deepEqual(curve(points, "step"), { xs: [0, 1, 2], ys: [1, 20, 30], hasRepeats: true });
});

test("non-finite values become gaps", () => {
  assert.deepEqual(curve([point(0, "NaN"), point(1, 2)], "step").ys, [null, 2]);
});

test("durations begin at the first value", () => {
  assert.deepEqual(curve([point(5, 1, 9e6), point(6, 2, 11e6)], "relative").xs, [0, 2]);
});

test("smoothing keeps constants, gaps, and the first value", () => {
  assert.deepEqual(smooth([3, 3, null, 3], 0.9).map((y) => y && Math.round(y * 1e9) / 1e9), [3, 3, null, 3]);
  assert.equal(smooth([7, 1], 0.5)[0], 7);
  const same = [1, 2];
  assert.equal(smooth(same, 0), same);
});

test("downsampling keeps endpoints, spikes and gaps", () => {
  const xs = Array.from({ length: 100_000 }, (_, x) => x);
  const ys = xs.map((x) => Math.sin(x / 5000));
  ys[31_337] = 99;
  ys[71_000] = null;
  const thinned = downsample({ xs, ys }, 1000);
  assert.ok(thinned.xs.length <= 1001 && thinned.xs.length > 900, String(thinned.xs.length));
  assert.equal(thinned.ys[thinned.xs.indexOf(31_337)], 99);
  assert.equal(thinned.ys[thinned.xs.indexOf(71_000)], null);
  assert.equal(thinned.xs[0], 0);
  assert.equal(thinned.xs.at(-1), 99_999);
  assert.deepEqual(thinned.xs, [...thinned.xs].sort((a, b) => a - b));
});
