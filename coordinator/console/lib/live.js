// Keeps what is shown up to date at little cost: nothing is asked while the page is hidden, a slow answer is asked for
// less often, and so is everything on a page that is left open.

import { useCallback, useLayoutEffect, useRef, useState } from "../vendor/preact-htm.js";
import { ask, parse } from "./api.js";

export const POLL_MS = 5000;
/** Of the time, no more than this part is spent waiting for the server. */
const BUSY_PART = 0.05;
/** Without any input for so long, nobody is taken to be there. */
const AWAY_AFTER_MS = 5 * 60_000;
const AWAY_POLL_MS = 60_000;

let lastInput = performance.now();
const isAway = () => performance.now() - lastInput > AWAY_AFTER_MS;
/** Tells of the first input after a while without. */
const returns = new EventTarget();
for (const input of ["pointermove", "pointerdown", "keydown", "wheel"]) {
  globalThis.addEventListener?.(input, () => {
    const wasAway = isAway();
    lastInput = performance.now();
    if (wasAway) returns.dispatchEvent(new Event("return"));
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
export function useLive(load, inputs, { every = POLL_MS } = {}) {
  const [state, setState] = useState(/** @type {{value?: T, error?: any, of?: string}} */ ({}));
  const [turn, setTurn] = useState(0);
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
      const began = performance.now();
      due = Infinity;
      try {
        const value = await loading.current(stop.signal);
        if (!stop.signal.aborted) setState({ value, of: key });
      } catch (error) {
        if (!stop.signal.aborted) setState((before) => ({ value: before.of === key ? before.value : undefined, error, of: key }));
      }
      const pause = Math.max(isAway() ? AWAY_POLL_MS : every, (performance.now() - began) / BUSY_PART);
      due = performance.now() + pause;
      if (every && !stop.signal.aborted) timer = setTimeout(run, pause);
    };
    const seen = () => {
      if (document.hidden || due === Infinity || (!every && due)) return;
      clearTimeout(timer);
      timer = setTimeout(run, Math.max(0, due - performance.now()));
    };
    const returned = () => {
      if (due === Infinity || !every) return;
      due = 0;
      seen();
    };
    document.addEventListener("visibilitychange", seen);
    returns.addEventListener("return", returned);
    run();
    return () => {
      stop.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", seen);
      returns.removeEventListener("return", returned);
    };
  }, [key, every, turn]);
  const reload = useCallback(() => setTurn((before) => before + 1), []);
  return { value: state.value, error: state.error, stale: state.of !== key, reload };
}

/**
 * Reads a response as it arrives.
 *
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {(text: string) => void} take
 */
export async function stream(url, signal, take) {
  const response = await ask(url, { signal });
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
  const decoder = new TextDecoder();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    take(decoder.decode(value, { stream: true }));
  }
}

/**
 * Follows a stream of JSON lines while the page is visible, and connects again when it breaks off.
 *
 * @param {string} url
 * @param {(line: any) => boolean} take  returns whether to go on
 * @returns {() => void} ends it
 */
export function follow(url, take) {
  let ended = false;
  let current = new AbortController();
  const connect = async () => {
    const { signal } = (current = new AbortController());
    let rest = "";
    try {
      await stream(url, signal, (text) => {
        const lines = (rest + text).split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) if (line.trim() && !ended && !take(parse(line))) ended = true;
      });
    } catch {
      // Whatever the reason, the next attempt shows whether it is over.
    }
    if (!ended && !signal.aborted) setTimeout(() => !ended && !document.hidden && !signal.aborted && connect(), POLL_MS);
  };
  const seen = () => {
    current.abort();
    if (!ended && !document.hidden) connect();
  };
  document.addEventListener("visibilitychange", seen);
  connect();
  return () => {
    ended = true;
    current.abort();
    document.removeEventListener("visibilitychange", seen);
  };
}
