// 16×16 line icons in the current text colour.

import { html } from "../vendor/preact-htm.js";

/** @type {Record<string, string>} */
const PATHS = {
  runs: "M2.5 4h11M2.5 8h11M2.5 12h7",
  cluster: "M2.5 2.5h4v4h-4zM9.5 2.5h4v4h-4zM2.5 9.5h4v4h-4zM9.5 9.5h4v4h-4z",
  models: "M8 1.8 13.5 5v6L8 14.2 2.5 11V5zM2.7 5.1 8 8.2l5.3-3.1M8 8.2v5.9",
  audit: "M3.5 2h9v12h-9zM6 5.5h4M6 8h4M6 10.5h2.5",
  costs: "M2.5 13.5v-4M6.2 13.5V6M9.8 13.5V8M13.5 13.5v-11",
  teams: "M6 7.5a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5M1.5 13.5c0-2.5 2-4 4.5-4s4.5 1.5 4.5 4M10.8 2.8a2.4 2.4 0 0 1 0 4.5M12.2 9.9c1.5.6 2.3 1.9 2.3 3.6",
  pipelines: "M2 6.2h3.6v3.6H2zM10.4 2H14v3.6h-3.6zM10.4 10.4H14V14h-3.6zM5.6 8H8M10.4 3.8H8v8.4h2.4",
  workspaces: "M2 3h12v10H2zM4.8 6.2 6.8 8l-2 1.8M8.5 10h2.7",
  adoption: "M2 12l4-4.5 3 2.5 5-6M10.5 4H14v3.5",
  menu: "M3 8h.1M8 8h.1M13 8h.1",
  theme: "M8 2v12M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2M8 5l4.2-.8M8 8h6M8 11l4.4.6",
  leave: "M6 2.5H3.5v11H6M10 5l3 3-3 3M13 8H6.5",
  close: "M4 4l8 8M12 4l-8 8",
  expand: "M6 3.5 10.5 8 6 12.5",
  bookmark: "M4 2.5h8v11l-4-3-4 3z",
  columns: "M2.5 3h11v10h-11zM6.2 3v10M9.8 3v10",
  copy: "M5.5 5.5h7v8h-7zM3.5 10.5v-8h7",
  alert: "M8 2 14.5 13.5h-13zM8 6.5v3.2M8 11.6v.1",
  info: "M8 14A6 6 0 1 0 8 2a6 6 0 0 0 0 12M8 7.5v3.5M8 5.2v.1",
  wide: "M9.5 2.5h4v4M13.5 2.5l-4.5 4.5M6.5 13.5h-4v-4M2.5 13.5 7 9",
  down: "M8 2.5v8M4.8 7.5 8 10.7l3.2-3.2M3 13.5h10",
  stop: "M4 4h8v8H4z",
  again: "M13 8a5 5 0 1 1-1.5-3.5M13 2v3h-3",
  file: "M4 1.8h5l3 3v9.4H4zM9 1.8v3h3",
  search: "M7 11.5a4.5 4.5 0 1 0 0-9 4.5 4.5 0 0 0 0 9M10.3 10.3l3.2 3.2",
};

/** @param {{name: string}} props */
export function Icon({ name }) {
  return html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}

export function Logo() {
  return html`<svg viewBox="0 0 16 16" aria-hidden="true"><rect width="16" height="16" rx="4" fill="var(--accent)" />
    <path d="M4 11V7.5M8 11V4.5M12 11V6" stroke="var(--on-accent)" stroke-width="2" stroke-linecap="round" /></svg>`;
}

const RING = "M8 14A6 6 0 1 0 8 2a6 6 0 0 0 0 12";
/** Maps the states of runs, nodes and releases to icon styles. */
const KINDS = /** @type {Record<string, string>} */ ({
  running: "running", assigned: "running", preparing: "running", stopping: "running", starting: "running",
  validating: "running", promoting: "running", retiring: "running",
  queued: "waiting", held: "waiting", "awaiting-approval": "waiting", awaited: "waiting", staged: "ready", planned: "waiting",
  draining: "waiting", cordoned: "waiting", unfit: "failed",
  succeeded: "succeeded", finished: "succeeded", ready: "ready", serving: "serving", approved: "succeeded",
  failed: "failed", lost: "failed", denied: "failed", down: "failed", degraded: "degraded", cached: "cached",
});
/** @type {Record<string, string>} */
const SHAPES = {
  waiting: "M8 14A6 6 0 1 0 8 2a6 6 0 0 0 0 12M8 5v3.2l2 1.3",
  succeeded: `${RING}M5.4 8.2l1.8 1.8 3.4-3.8`,
  ready: `${RING}M5.4 8.2l1.8 1.8 3.4-3.8`,
  serving: `${RING}M5.4 8.2l1.8 1.8 3.4-3.8`,
  failed: `${RING}M6 6l4 4M10 6l-4 4`,
  degraded: PATHS.alert ?? RING,
  ended: `${RING}M5 8h6`,
  cached: "M2.5 8a5.5 5.5 0 1 0 1.7-4L2.5 5.7M2.5 2.5v3.2h3.2",
};

/** @param {{state: string, label?: any, only?: boolean}} props  `only` hides the label, except from screen readers */
export function Status({ state, label, only }) {
  const kind = KINDS[state] ?? "ended";
  const text = label ?? state.replaceAll("-", " ");
  const shape = kind === "running"
    ? html`<path d=${RING} opacity=".25" /><path class="turn" d="M8 2a6 6 0 0 1 6 6" />`
    : html`<path d=${SHAPES[kind]} />`;
  return html`<span class="status ${kind}" title=${only ? text : undefined}>
    <svg viewBox="0 0 16 16" aria-hidden="true">${shape}</svg><span class=${only ? "visually-hidden" : ""}>${text}</span></span>`;
}
