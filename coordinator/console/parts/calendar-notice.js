// The next event of the platform team's calendar. The server returns it at most once a week.

import { html, useEffect, useState } from "../vendor/preact-htm.js";
import { send } from "../lib/api.js";
import { Icon } from "./icons.js";

/** @typedef {{next: string, entry: {kind: string, title: string, place?: string}}} CalendarEvent */

/** @param {{place: string}} props */
function Place({ place }) {
  if (!/^https?:\/\/\S+$/.test(place)) return html`<span class="muted">${place}</span>`;
  return html`<a href=${place} target="_blank" rel="noopener noreferrer">${place}</a>`;
}

export function CalendarNotice() {
  const [event, setEvent] = useState(/** @type {CalendarEvent | undefined} */ (undefined));
  useEffect(() => {
    // The notice is optional, so errors are ignored.
    send("POST", "calendar/notice", { place: "console" }).then((notice) => setEvent(notice.event), () => {});
  }, []);
  if (!event) return null;
  const { kind, title, place } = event.entry;
  return html`<div class="calendar-notice" role="status">
    <p class="grow">
      <strong>${kind.replaceAll("-", " ")}</strong>
      <span>${title}</span>
      ${kind !== "tip" && html`<span class="muted">${event.next}</span>`}
      ${place && html`<${Place} place=${place} />`}
    </p>
    <button class="button quiet square" aria-label="Dismiss" onClick=${() => setEvent(undefined)}><${Icon} name="close" /></button>
  </div>`;
}
