// The log viewer. It appends streamed text and drops the oldest, so memory use is bounded.

import { html, useEffect, useRef, useState } from "../vendor/preact-htm.js";
import { apiUrl, encodeSegment } from "../lib/api.js";
import { stream } from "../lib/polling.js";
import { ErrorMessage } from "./basics.js";

/** @import { RunView } from "../lib/types.js" */

const MAX_CHUNKS = 400;
const CHUNK_LENGTH = 16_384;

/** Removes ANSI escape sequences, and text overwritten by a carriage return. @param {string} text */
export function stripAnsi(text) {
  return text.replace(/\x1b\[[0-9;?]*[ -/]*[@-~]/g, "").replace(/[^\n\r]*\r(?!\n)(?=[^\n])/g, "");
}

/** @param {{run: RunView}} props */
export function Log({ run }) {
  const attempts = run.attempts.map((attempt) => attempt.number);
  const [attempt, setAttempt] = useState(0);
  const [member, setMember] = useState(0);
  const [error, setError] = useState(/** @type {any} */ (undefined));
  const [empty, setEmpty] = useState(true);
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const members = run.attempts.at(-1)?.members.length ?? 1;
  const params = { attempt: attempt || undefined, member: member || undefined };
  useEffect(() => {
    const stop = new AbortController();
    const element = /** @type {HTMLElement} */ (box.current);
    element.textContent = "";
    setEmpty(true);
    setError(undefined);
    let buffered = "";
    /** @type {number | undefined} */
    let timer;
    const flush = () => {
      timer = undefined;
      const atEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 40;
      // Skip text that would be dropped immediately.
      const text = stripAnsi(buffered.slice(-MAX_CHUNKS * CHUNK_LENGTH));
      buffered = "";
      for (let at = 0; at < text.length; at += CHUNK_LENGTH) element.append(text.slice(at, at + CHUNK_LENGTH));
      while (element.childNodes.length > MAX_CHUNKS) element.firstChild?.remove();
      if (atEnd) element.scrollTop = element.scrollHeight;
      setEmpty(false);
    };
    stream(apiUrl(`runs/${encodeSegment(run.id)}/logs`, { ...params, follow: !run.ended_us }), stop.signal, (text) => {
      buffered += text;
      if (buffered) timer ??= setTimeout(flush, 60);
    }).catch((problem) => stop.signal.aborted || setError(problem));
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [run.id, attempt, member, run.attempts.length]);
  const select = (/** @type {string} */ label, /** @type {number} */ value, /** @type {(next: number) => void} */ set, /** @type {[number, string][]} */ options) =>
    html`<select aria-label=${label} value=${value} onChange=${(/** @type {any} */ event) => set(Number(event.target.value))}>
      ${options.map(([key, text]) => html`<option value=${key}>${text}</option>`)}</select>`;
  return html`
    ${(attempts.length > 1 || members > 1) && html`<div class="toolbar">
      ${attempts.length > 1 && select("Attempt", attempt, setAttempt, [[0, "Last attempt"], ...attempts.map((one) => /** @type {[number, string]} */ ([one, `Attempt ${one}`]))])}
      ${members > 1 && select("Rank", member, setMember, Array.from({ length: members }, (_, rank) => [rank, `Rank ${rank}`]))}
    </div>`}
    <${ErrorMessage} error=${error} />
    ${empty && !error && html`<p class="muted log-empty">${run.ended_us ? "The run produced no output." : "No output yet."}</p>`}
    <pre class="log" ref=${box} tabindex="0" aria-label="Log" hidden=${empty}></pre>`;
}
