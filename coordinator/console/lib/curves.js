// Fetches a metric's series and appends live values to it. The full series is refetched only after it has grown by 25
// %.

import { useEffect, useMemo, useRef, useState } from "../vendor/preact-htm.js";
import { get, encodeSegment } from "./api.js";
import { POLL_MS } from "./polling.js";
import { curve, downsample } from "./series.js";

/** @import { Curve } from "./series.js" */
/** @import { MetricLatest, Point } from "./types.js" */

const REFETCH_GROWTH = 1.25;

/** Tracks whether an element has ever been near the viewport. @returns {[{current: any}, boolean]} */
export function useSeen() {
  const root = useRef(/** @type {HTMLElement | null} */ (null));
  const [seen, setSeen] = useState(false);
  useEffect(() => {
    if (!root.current || seen) return undefined;
    const observer = new IntersectionObserver(([entry]) => entry?.isIntersecting && setSeen(true), { rootMargin: "300px" });
    observer.observe(root.current);
    return () => observer.disconnect();
  }, [seen]);
  return [root, seen];
}

/**
 * @param {{run: string, key: string, latest: MetricLatest | undefined, by: "step" | "time" | "relative", maxPoints: number,
 *   seen: boolean}} options
 * @returns {{curve: Curve | undefined, error: any}}
 */
export function useCurve({ run, key, latest, by, maxPoints, seen }) {
  const [loaded, setLoaded] = useState(/** @type {{points: Point[], count: number} | undefined} */ (undefined));
  const [error, setError] = useState(/** @type {any} */ (undefined));
  const [retries, setRetries] = useState(0);
  const inFlight = useRef(false);
  const count = latest?.count ?? 0;
  const due = seen && (!loaded || count > loaded.count * REFETCH_GROWTH + 1);
  useEffect(() => {
    if (!due || inFlight.current) return;
    inFlight.current = true;
    get(`tracking/${encodeSegment(run)}/metrics`, { key, max_points: maxPoints })
      .then((series) => {
        setLoaded({ points: series.points, count: Math.max(series.count, count) });
        setError(undefined);
      }, (problem) => {
        setError(problem);
        setTimeout(() => setRetries((before) => before + 1), POLL_MS);
      })
      .finally(() => {
        inFlight.current = false;
      });
  }, [due, run, key, maxPoints, retries]);
  useEffect(() => {
    const last = loaded?.points.at(-1);
    if (!latest || !loaded || (last && latest.step <= last.step)) return;
    const next = { step: latest.step, value: latest.value, time_us: Date.now() * 1000 };
    setLoaded({ ...loaded, points: [...loaded.points, next] });
  }, [latest?.step, loaded]);
  const drawn = useMemo(() => loaded && downsample(curve(loaded.points, by), Math.max(maxPoints, 2000)), [loaded, by, maxPoints]);
  return { curve: drawn, error };
}
