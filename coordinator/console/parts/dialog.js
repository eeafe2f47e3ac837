// The confirmation dialog and the toast that all pages share.

import { html, useEffect, useRef, useState } from "../vendor/preact-htm.js";
import { ErrorMessage } from "./basics.js";

/**
 * @typedef {{title: string, text?: any, button: string, danger?: boolean, reason?: string,
 *   run: (reason: string) => Promise<unknown>, done?: string}} Confirmation
 *   `reason`: label of the reason input. `done`: toast shown on success
 */

/** @type {(question: Confirmation) => void} */
let open = () => {};
/** @type {(text: string) => void} */
let show = () => {};

/** @param {Confirmation} confirmation */
export const confirmAction = (confirmation) => open(confirmation);
/** @param {string} text */
export const showToast = (text) => show(text);

/** Renders the dialog and the toast. Mount it once, in the layout. */
export function DialogHost() {
  const [confirmation, setConfirmation] = useState(/** @type {Confirmation | undefined} */ (undefined));
  const [error, setError] = useState(/** @type {any} */ (undefined));
  const [busy, setBusy] = useState(false);
  const [toast, setToast] = useState("");
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const field = useRef(/** @type {HTMLInputElement | null} */ (null));
  useEffect(() => {
    open = (next) => {
      setError(undefined);
      setConfirmation(next);
    };
    show = setToast;
  }, []);
  useEffect(() => {
    if (confirmation) dialog.current?.showModal();
  }, [confirmation]);
  useEffect(() => {
    const timer = toast && setTimeout(() => setToast(""), 4000);
    return () => clearTimeout(timer || undefined);
  }, [toast]);
  const onConfirm = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!confirmation || busy) return;
    setBusy(true);
    setError(undefined);
    try {
      await confirmation.run(field.current?.value.trim() ?? "");
      if (confirmation.done) setToast(confirmation.done);
      setConfirmation(undefined);
    } catch (problem) {
      setError(problem);
    }
    setBusy(false);
  };
  return html`
    ${confirmation && html`<dialog ref=${dialog} aria-labelledby="question" onClose=${() => setConfirmation(undefined)}>
      <form onSubmit=${onConfirm}>
        <h2 id="question">${confirmation.title}</h2>
        ${confirmation.text && html`<div class="muted">${confirmation.text}</div>`}
        ${confirmation.reason && html`<label>${confirmation.reason}<input type="text" ref=${field} maxlength="400" /></label>`}
        <${ErrorMessage} error=${error} />
        <div class="ends">
          <button type="button" class="button" onClick=${() => dialog.current?.close()}>Cancel</button>
          <button class="button main ${confirmation.danger ? "danger" : ""}" disabled=${busy}>${confirmation.button}</button>
        </div>
      </form>
    </dialog>`}
    <div role="status">${toast && html`<div class="toast">${toast}</div>`}</div>`;
}
