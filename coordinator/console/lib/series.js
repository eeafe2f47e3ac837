// Conversion, smoothing and downsampling of metric series. Pure functions.

/** @import { Point } from "./types.js" */
/**
 * @typedef {{xs: number[], ys: (number | null)[], nonFinite?: Map<number, string>, hasRepeats?: boolean}} Curve
 *   `hasRepeats`: values were replaced by later ones at the same position
 *   `nonFinite`: `NaN`, `Infinity` or `-Infinity`, by ascending position. They are `null` in `ys`
 */

/**
 * @param {Point[]} points
 * @param {"step" | "time" | "relative"} by
 * @returns {Curve}
 */
export function curve(points, by) {
  const start = points[0]?.time_us ?? 0;
  const x = (/** @type {Point} */ point) =>
    by === "step" ? point.step : by === "time" ? point.time_us / 1e6 : (point.time_us - start) / 1e6;
  // A chart needs ascending positions, but a resumed run logs steps again that it had reached before. The newest value of
  // a step counts.
  let sorted = true;
  for (let i = 1; i < points.length && sorted; i++) {
    sorted = x(/** @type {Point} */ (points[i])) > x(/** @type {Point} */ (points[i - 1]));
  }
  const value = (/** @type {Point} */ point) => (typeof point.value === "number" ? point.value : null);
  const drawn = sorted ? points : [...new Map(points.map((point) => [x(point), point])).values()].sort((a, b) => x(a) - x(b));
  const nonFinite = new Map(drawn.filter((point) => value(point) === null).map((point) => [x(point), String(point.value)]));
  return { xs: drawn.map(x), ys: drawn.map(value), hasRepeats: drawn.length < points.length, ...(nonFinite.size > 0 && { nonFinite }) };
}

/**
 * Computes an exponential moving average with bias correction, so that the curve starts at the first value.
 *
 * @param {(number | null)[]} ys
 * @param {number} weight  decay factor, from 0 (no smoothing) to below 1
 */
export function smooth(ys, weight) {
  if (!(weight > 0)) return ys;
  let average = 0;
  let share = 1;
  return ys.map((y) => {
    if (y === null) return null;
    average = average * weight + y * (1 - weight);
    share *= weight;
    return average / (1 - share);
  });
}

/**
 * Downsamples a curve to about `maxPoints`. Each bucket keeps its minimum, its maximum and its first gap, so spikes and
 * NaNs stay visible.
 *
 * @param {Curve} curve
 * @param {number} maxPoints
 * @returns {Curve}
 */
export function downsample(curve, maxPoints) {
  const { xs, ys } = curve;
  if (xs.length <= maxPoints) return curve;
  const buckets = Math.max(1, Math.floor(maxPoints / 2) - 1);
  const keep = new Set([0, xs.length - 1]);
  for (let bucket = 0; bucket < buckets; bucket++) {
    const from = Math.floor((bucket * xs.length) / buckets);
    const to = Math.floor(((bucket + 1) * xs.length) / buckets);
    let low = -1;
    let high = -1;
    for (let i = from; i < to; i++) {
      const y = ys[i];
      if (y === null || y === undefined) continue;
      if (low < 0 || y < /** @type {number} */ (ys[low])) low = i;
      if (high < 0 || y > /** @type {number} */ (ys[high])) high = i;
    }
    if (low >= 0) keep.add(low).add(high);
    const gap = ys.slice(from, to).indexOf(null);
    if (gap >= 0) keep.add(from + gap);
  }
  const order = [...keep].sort((a, b) => a - b);
  return { ...curve, xs: order.map((i) => /** @type {number} */ (xs[i])), ys: order.map((i) => ys[i] ?? null) };
}
