// The list of release approvals, with buttons to approve or deny.

import { html } from "../vendor/preact-htm.js";
import { encodeSegment, send } from "../lib/api.js";
import { confirmAction } from "./dialog.js";
import { Time } from "./basics.js";
import { Status } from "./icons.js";

/** @import { Approval } from "../lib/types.js" */

/** @param {Approval} approval @param {string | undefined} why @param {boolean} agrees @param {() => void} onChange */
function decide(approval, why, agrees, onChange) {
  const name = `${approval.model} v${approval.version}`;
  confirmAction({
    title: agrees ? `Approve ${name}?` : `Deny ${name}?`, danger: !agrees, button: agrees ? "Approve" : "Deny",
    text: html`<p>${approval.user} requested this release: ${why ?? "no reason given"}.</p><ul>${approval.needed_for.map((one) => html`<li>${one}</li>`)}</ul>`,
    reason: "Reason (optional)", done: `${name} is ${agrees ? "approved" : "denied"}`,
    run: async (reason) => {
      await send("POST", `approvals/${encodeSegment(approval.model)}/${approval.version}`, { agrees, digest: approval.digest, ...(reason && { reason }) });
      onChange();
    },
  });
}

/**
 * @param {{approvals: Approval[], releases: {model: string, version: number, reason?: string}[], onChange: () => void}} props
 *   `releases`: the source of each request's reason
 */
export function Approvals({ approvals, releases, onChange }) {
  const why = new Map(releases.map((one) => [`${one.model}/${one.version}`, one.reason]));
  return html`<ul class="approvals">${approvals.map((one) => {
    const reason = why.get(`${one.model}/${one.version}`);
    return html`<li key=${`${one.model}/${one.version}`}>
    <${Status} state=${one.state} only />
    <div class="grow"><a href="#/models/${one.model}"><b>${one.model} v${one.version}</b></a> <span class="muted">by ${one.user}${reason && `: ${reason}`}</span>
      <p class="muted">${one.needed_for.join("; ")}</p></div>
    ${one.state === "awaited"
      ? html`<span class="muted">expires <${Time} us=${one.expires_us} /></span>
        <button class="button" onClick=${() => decide(one, reason, false, onChange)}>Deny</button><button class="button main" onClick=${() => decide(one, reason, true, onChange)}>Approve</button>`
      : html`<span class="muted">${one.state}${one.by && ` by ${one.by}`}</span>`}</li>`;
  })}</ul>`;
}
