// The column picker of the runs table.

import { html, useState } from "../vendor/preact-htm.js";
import { Icon } from "./icons.js";
import { Menu } from "./menu.js";

/**
 * @param {{columns: string[], choose: (columns: string[] | null) => void, automatic: boolean, metrics: string[],
 *   params: string[]}} props
 */
export function Columns({ columns, choose, automatic, metrics, params }) {
  const [text, setText] = useState("");
  const group = (/** @type {string} */ title, /** @type {string} */ kind, /** @type {string[]} */ keys) => {
    // Always list selected columns, so that they can be removed even if no visible run has them.
    const all = new Set([...columns.filter((column) => column.startsWith(`${kind}.`)).map((column) => column.slice(kind.length + 1)), ...keys]);
    const found = [...all].filter((key) => key.toLowerCase().includes(text.toLowerCase())).slice(0, 200);
    return found.length > 0 && html`<h3>${title}</h3>
      ${found.map((key) => {
        const column = `${kind}.${key}`;
        const has = columns.includes(column);
        return html`<label key=${column}><input type="checkbox" checked=${has}
          onChange=${() => choose(has ? columns.filter((one) => one !== column) : [...columns, column])} /><span class="cut">${key}</span></label>`;
      })}`;
  };
  return html`<${Menu} name="Columns" label=${html`<${Icon} name="columns" />Columns`}>
    <input type="search" placeholder="Find a metric or param" aria-label="Find a metric or param" value=${text}
      onInput=${(/** @type {any} */ event) => setText(event.target.value)} />
    ${group("Params", "params", params)}
    ${group("Metrics", "metrics", metrics)}
    ${!automatic && html`<button type="button" class="button quiet" onClick=${() => choose(null)}>Reset to default</button>`}
  <//>`;
}
