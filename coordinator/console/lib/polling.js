// Keeps what is shown up to date at little cost: nothing is asked while the page is hidden, a slow answer is asked for
// less often, and so is everything on a page that is left open.

import { useCallback, useLayoutEffect, useRef, useState } from "../vendor/preact-htm.js";
import { fetchOk, parse } from "./api.js";

export const POLL_MS = 5000;
/** Of the time, no more than this part is spent waiting for the server. */
const MAX_DUTY_CYCLE = 0.05;
/** Without any input for so long, nobody is taken to be there. */
const IDLE_AFTER_MS = 5 * 60_000;
const IDLE_POLL_MS = 60_000;

let lastInput = performance.now();
const isIdle = () => performance.now() - lastInput > IDLE_AFTER_MS;
/** Tells of the first input after a while without. */
const activity = new EventTarget();
for (const input of ["pointermove", "pointerdown", "keydown", "wheel"]) {
  globalThis.addEventListener?.(input, () => {
    const wasIdle = isIdle();
    lastInput = performance.now();
    if (wasIdle) activity.dispatchEvent(new Event("return"));
  }, { passive: true });
}

/**
 * Loads a value, and again every few seconds while the page is visible. The newest value stays while the next one
 * loads or fails.
 *
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {readonly unknown[]} inputs  a change loads at once
 * @param {{every?: number}} [options]  `every: 0` loads once
 * @returns {{value: T | undefined, error: any, stale: boolean, reload: () => void}}
 */
export function usePolling(load, inputs, { every = POLL_MS } = {}) {
  const [state, setState] = useState(/** @type {{value?: T, error?: any, of?: string}} */ ({}));
  const [reloads, setReloads] = useState(0);
  const loading = useRef(load);
  loading.current = load;
  const key = JSON.stringify(inputs);
  // Other effects wait until the page is painted.
  useLayoutEffect(() => {
    const stop = new AbortController();
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    let due = 0;
    const run = async () => {
      timer = undefined;
      if (document.hidden) return;
      const startedAt = performance.now();
      due = Infinity;
      try {
        const value = await loading.current(stop.signal);
        if (!stop.signal.aborted) setState({ value, of: key });
      } catch (error) {
        if (!stop.signal.aborted) setState((before) => ({ value: before.of === key ? before.value : undefined, error, of: key }));
      }
      const delay = Math.max(isIdle() ? IDLE_POLL_MS : every, (performance.now() - startedAt) / MAX_DUTY_CYCLE);
      due = performance.now() + delay;
      if (every && !stop.signal.aborted) timer = setTimeout(run, delay);
    };
    const onVisibilityChange = () => {
      if (document.hidden || due === Infinity || (!every && due)) return;
      clearTimeout(timer);
      timer = setTimeout(run, Math.max(0, due - performance.now()));
    };
    const onActive = () => {
      if (due === Infinity || !every) return;
      due = 0;
      onVisibilityChange();
    };
    document.addEventListener("visibilitychange", onVisibilityChange);
    activity.addEventListener("return", onActive);
    run();
    return () => {
      stop.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", onVisibilityChange);
      activity.removeEventListener("return", onActive);
    };
  }, [key, every, reloads]);
  const reload = useCallback(() => setReloads((before) => before + 1), []);
  return { value: state.value, error: state.error, stale: state.of !== key, reload };
}

/**
 * Reads a response as it arrives.
 *
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {(text: string) => void} onData
 */
export async function stream(url, signal, onData) {
  const response = await fetchOk(url, { signal });
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
  const decoder = new TextDecoder();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    onData(decoder.decode(value, { stream: true }));
  }
}

/**
 * Follows a stream of JSON lines while the page is visible, and connects again when it breaks off.
 *
 * @param {string} url
 * @param {(line: any) => boolean} onData  returns whether to go on
 * @returns {() => void} ends it
 */
export function follow(url, onData) {
  let ended = false;
  let current = new AbortController();
  const connect = async () => {
    const { signal } = (current = new AbortController());
    let rest = "";
    try {
      await stream(url, signal, (text) => {
        const lines = (rest + text).split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) if (line.trim() && !ended && !onData(parse(line))) ended = true;
      });
    } catch {
      // Whatever the reason, the next attempt shows whether it is over.
    }
    if (!ended && !signal.aborted) setTimeout(() => !ended && !document.hidden && !signal.aborted && connect(), POLL_MS);
  };
  const onVisibilityChange = () => {
    current.abort();
    if (!ended && !document.hidden) connect();
  };
  document.addEventListener("visibilitychange", onVisibilityChange);
  connect();
  return () => {
    ended = true;
    current.abort();
    document.removeEventListener("visibilitychange", onVisibilityChange);
  };
}
