// Curves of several runs, or of several devices, in one chart.

import { html, useEffect, useMemo, useState } from "../vendor/preact-htm.js";
import { get, encodeSegment } from "../lib/api.js";
import { paletteColour } from "../lib/colours.js";
import { useSeen } from "../lib/curves.js";
import { POLL_MS } from "../lib/polling.js";
import { curve, downsample } from "../lib/series.js";
import { Chart } from "./chart.js";

/** @import { View } from "./chart.js" */
/** @import { Point } from "../lib/types.js" */
/**
 * @typedef {{id: string, run: string, key: string, label: string, index: number, state: string}} Entry
 *   `index`: chooses the colour. `state`: the curve is read again when it changes
 */

/** Point budget of a chart, divided among its curves. */
const MAX_CHART_POINTS = 20_000;
const MAX_CURVE_POINTS = 1000;

/** @param {{title: string, entries: Entry[], view: View, height?: number, point?: string, aim?: (id: string) => void}} props */
export function OverlayChart({ title, entries, view, height = 230, point = "", aim }) {
  const [root, seen] = useSeen();
  const [loaded, setLoaded] = useState(/** @type {Map<string, {state: string, points: Point[]}>} */ (new Map()));
  const [retries, setRetries] = useState(0);
  const state = entries.map((entry) => entry.id + entry.state).join();
  useEffect(() => {
    if (!seen) return undefined;
    const stop = new AbortController();
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    const maxPoints = Math.min(MAX_CURVE_POINTS, Math.max(100, Math.floor(MAX_CHART_POINTS / entries.length)));
    Promise.all(entries.map(async (entry) => {
      const cached = loaded.get(entry.id);
      if (cached?.state === entry.state) return /** @type {const} */ ([entry.id, cached]);
      const series = await get(`tracking/${encodeSegment(entry.run)}/metrics`, { key: entry.key, max_points: maxPoints }, stop.signal);
      return /** @type {const} */ ([entry.id, { state: entry.state, points: /** @type {Point[]} */ (series.points) }]);
    })).then((all) => setLoaded(new Map(all)), () => {
      if (!stop.signal.aborted) timer = setTimeout(() => setRetries((before) => before + 1), POLL_MS);
    });
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [seen, state, retries]);
  const lines = useMemo(() => entries.flatMap((entry) => {
    const own = loaded.get(entry.id);
    return own ? [{ label: entry.label, colour: paletteColour(entry.index), index: entry.index, curve: downsample(curve(own.points, view.by), MAX_CURVE_POINTS) }] : [];
  }), [loaded, view.by, state]);
  const aimed = entries.find((entry) => entry.id === point)?.label;
  const onHover = (/** @type {number | undefined} */ index) => aim?.(entries.find((entry) => index !== undefined && entry.label === lines[index]?.label)?.id ?? "");
  return html`<div ref=${root} class="metric">${lines.length
    ? html`<${Chart} title=${title} lines=${lines} view=${view} height=${height} aimed=${aimed} point=${onHover} />`
    : html`<figure class="chart wait"><figcaption>${title}</figcaption></figure>`}</div>`;
}
