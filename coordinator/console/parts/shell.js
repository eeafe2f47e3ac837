// The page layout with its navigation, and the login page.

import { html, useEffect, useRef, useState } from "../vendor/preact-htm.js";
import { get, send } from "../lib/api.js";
import { useRoute } from "../lib/route.js";
import { switchTheme, useTheme } from "../lib/settings.js";
import { DialogHost } from "./dialog.js";
import { ErrorMessage } from "./basics.js";
import { Icon, Logo } from "./icons.js";

/** @import { Whoami } from "../lib/types.js" */

const NAV_ITEMS = [["runs", "Runs"], ["cluster", "Cluster"], ["models", "Models"], ["costs", "Costs"], ["teams", "Teams"]];

/** Keyboard shortcuts: `g`, then one of these letters (`n` for nodes). @type {Record<string, string>} */
const SHORTCUTS = { r: "runs", n: "cluster", m: "models", c: "costs", t: "teams" };

/** @param {string} place */
const keyOf = (place) => Object.keys(SHORTCUTS).find((letter) => SHORTCUTS[letter] === place);

function useShortcuts() {
  useEffect(() => {
    let prefixPressedAt = 0;
    const pressed = (/** @type {KeyboardEvent} */ event) => {
      const target = /** @type {HTMLElement} */ (event.target);
      if (event.ctrlKey || event.metaKey || event.altKey || target.matches("input, textarea, select")) return;
      if (event.key === "/") {
        const search = /** @type {HTMLElement | null} */ (document.querySelector("main input[type=search]"));
        if (search) event.preventDefault();
        search?.focus();
      } else if (event.key === "g") prefixPressedAt = event.timeStamp;
      else if (event.timeStamp - prefixPressedAt < 1200 && SHORTCUTS[event.key]) location.hash = `#/${SHORTCUTS[event.key]}`;
    };
    addEventListener("keydown", pressed);
    return () => removeEventListener("keydown", pressed);
  }, []);
}

/** @param {{whoami: Whoami, leave: () => void, children?: any}} props */
export function Layout({ whoami, leave, children }) {
  const { page, id } = useRoute();
  const theme = useTheme();
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  useShortcuts();
  useEffect(() => {
    if (main.current) main.current.scrollTop = 0;
  }, [page, id]);
  const current = page === "compare" ? "runs" : page;
  const signOut = () => send("DELETE", "session").finally(leave);
  const other = theme === "dark" ? "Light" : "Dark";
  return html`<div class="frame">
    <header class="side">
      <a class="skip" href="#main" onClick=${(/** @type {Event} */ event) => {
        event.preventDefault();
        main.current?.focus();
      }}>Skip to content</a>
      <a class="brand" href="#/runs"><${Logo} />platform</a>
      <nav aria-label="Pages">
        ${NAV_ITEMS.map(([place, name]) => html`<a href="#/${place}" aria-current=${place === current ? "page" : undefined} title=${`${name} (g ${keyOf(place ?? "")})`}>
          <${Icon} name=${place} />${name}</a>`)}
      </nav>
      <div class="foot">
        <button class="side-button" onClick=${switchTheme} aria-label="${other} theme"><${Icon} name="theme" />${other}</button>
        <button class="side-button wide" onClick=${signOut}><${Icon} name="leave" />Sign out</button>
        <div class="who"><div class="cut">${whoami.user}</div><div class="muted cut">${whoami.tenant}</div></div>
      </div>
    </header>
    <main id="main" ref=${main} tabindex="-1">${children}</main>
    <${DialogHost} />
  </div>`;
}

/** @param {{enter: (who: Whoami) => void, error?: any}} props */
export function Login({ enter, error: initialError }) {
  const [error, setError] = useState(initialError);
  const [busy, setBusy] = useState(false);
  // The SSO start URL: undefined while loading, null if no provider is configured.
  const [start, setStart] = useState(/** @type {string | null | undefined} */ (undefined));
  const field = useRef(/** @type {HTMLInputElement | null} */ (null));
  const link = useRef(/** @type {HTMLAnchorElement | null} */ (null));
  useEffect(() => {
    document.title = "Sign in · platform";
    get("sign-on").then((offer) => setStart(offer.start_url ?? null), () => setStart(null));
  }, []);
  useEffect(() => (start ? link : field).current?.focus(), [start]);
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    setBusy(true);
    try {
      enter(await send("POST", "session", { token: field.current?.value.trim() }));
    } catch (problem) {
      setError(problem);
      setBusy(false);
    }
  };
  if (start === undefined) return null;
  return html`<main class="login">
    <h1 class="brand"><${Logo} />platform</h1>
    <form onSubmit=${submit}>
      ${start && html`<a class="button main" ref=${link} href="${start}?${new URLSearchParams({ page: location.hash.slice(1) })}">Continue with your company account</a>
        <p class="hint">or</p>`}
      <input type="password" ref=${field} name="token" aria-label="Access token" placeholder="Access token" autocomplete="current-password" required />
      <button class="button ${start ? "" : "main"}" disabled=${busy}>Sign in</button>
      <${ErrorMessage} error=${error} />
    </form>
    <p class="hint"><code>platform open</code> signs you in without a token.</p>
  </main>`;
}
