// Basic components that all pages use.

import { html, useRef, useState } from "../vendor/preact-htm.js";
import { copyText } from "../lib/clipboard.js";
import { ago, exactTime } from "../lib/format.js";
import { Icon } from "./icons.js";

/** A relative time, with the exact time as its tooltip. @param {{us: number | undefined}} props */
export function Time({ us }) {
  if (!us) return html`<span class="muted">–</span>`;
  return html`<time class="nowrap" datetime=${new Date(us / 1000).toISOString()} title=${exactTime(us)}>${ago(us)}</time>`;
}

/** @param {{title: any, crumb?: {href: string, text: string}, actions?: any, children?: any, name?: string}} props */
export function Page({ title, crumb, actions, children, name }) {
  document.title = `${name ?? (typeof title === "string" ? title : "platform")} · platform`;
  return html`<div class="page">
    <header>
      ${crumb && html`<a class="crumb" href=${crumb.href}>${crumb.text}</a>`}
      <h1>${title}</h1>
      ${actions && html`<div class="actions">${actions}</div>`}
    </header>
    ${children}
  </div>`;
}

/** An API error with its hint and allowed values. @param {{error: any}} props */
export function ErrorMessage({ error }) {
  if (!error) return null;
  return html`<div class="message error" role="alert"><${Icon} name="alert" /><div>
    <p>${error.message}</p>
    ${error.hint && html`<p class="muted">${error.hint}</p>`}
    ${error.allowed && html`<p class="muted">allowed: ${error.allowed}</p>`}
  </div></div>`;
}

/** A loading indicator that fades in after a delay, or the error if loading failed. @param {{error?: any}} props */
export function Loading({ error }) {
  return error ? html`<${ErrorMessage} error=${error} />` : html`<p class="loading">Loading …</p>`;
}

/** Dims the response to earlier inputs until the next one arrives. @param {{stale: boolean, children?: unknown}} props */
export const Refreshing = ({ stale, children }) => html`<div class=${stale ? "dim" : ""} aria-busy=${stale}>${children}</div>`;

/** @param {{children?: any, kind?: string}} props */
export function Notice({ children, kind = "" }) {
  return html`<div class="message ${kind}"><${Icon} name=${kind ? "alert" : "info"} /><div class="grow">${children}</div></div>`;
}

/** @param {{children: string, label?: string}} props */
export function Command({ children, label = "Copy the command" }) {
  const [copied, setCopied] = useState(false);
  const code = useRef(/** @type {HTMLElement | null} */ (null));
  const copy = async () => {
    if (await copyText(children)) {
      setCopied(true);
      setTimeout(() => setCopied(false), 1500);
    } else if (code.current) getSelection()?.selectAllChildren(code.current);
  };
  return html`<span class="command"><code tabindex="0" ref=${code}>${children}</code>
    <button class="button quiet square" onClick=${copy} aria-label=${label} title="Copy">
      ${copied ? "✓" : html`<${Icon} name="copy" />`}</button></span>`;
}

/** @param {{title: string, children?: any, command?: string, small?: boolean}} props */
export function Empty({ title, children, command, small }) {
  return html`<div class="empty ${small ? "small" : ""}"><h2>${title}</h2>
    ${children && html`<p>${children}</p>`}
    ${command && html`<${Command}>${command}<//>`}</div>`;
}

/**
 * A group of mutually exclusive buttons.
 *
 * @param {{label: string, value: string, options: [string, string][], choose: (value: string) => void}} props
 */
export function SegmentedControl({ label, value, options, choose }) {
  return html`<div class="choice" role="group" aria-label=${label}>
    ${options.map(([key, text]) => html`<button type="button" aria-pressed=${key === value ? "true" : "false"} onClick=${() => choose(key)}>${text}</button>`)}
  </div>`;
}

/** @param {{part: number, kind?: string, label: string}} props */
export function Bar({ part, kind = "", label }) {
  const percent = Math.round(Math.min(1, Math.max(0, part)) * 100);
  return html`<span class="bar" role="img" aria-label=${label}><i class=${kind} style=${{ width: `${percent}%` }}></i></span>`;
}
