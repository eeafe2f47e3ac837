// The page layout with its navigation, and the login page.

import { html, useEffect, useRef, useState } from "../vendor/preact-htm.js";
import { get, send } from "../lib/api.js";
import { canOpen, hasRole } from "../lib/roles.js";
import { rememberPage, useRoute } from "../lib/route.js";
import { switchTheme, useTheme } from "../lib/settings.js";
import { DialogHost, showToast } from "./dialog.js";
import { Command, ErrorMessage } from "./basics.js";
import { Select } from "./controls.js";
import { Icon, Logo } from "./icons.js";

/** @import { Whoami } from "../lib/types.js" */

/**
 * The navigation. `g` and then `key` opens a page. A phone's bar has room only for the `primary` ones.
 *
 * @type {{page: string, name: string, key: string, primary?: boolean, role?: "member" | "auditor"}[]}
 */
const NAV_ITEMS = [
  { page: "runs", name: "Runs", key: "r", primary: true },
  { page: "pipelines", name: "Pipelines", key: "p" },
  { page: "models", name: "Models", key: "m", primary: true },
  { page: "workspaces", name: "Workspaces", key: "w", role: "member" },
  { page: "cluster", name: "Cluster", key: "n", primary: true },
  { page: "costs", name: "Costs", key: "c", primary: true },
  { page: "teams", name: "Teams", key: "t" },
  { page: "adoption", name: "Adoption", key: "a" },
  { page: "audit", name: "Audit log", key: "l", primary: true, role: "auditor" },
];

/** @param {Whoami} whoami */
function navItems(whoami) {
  return NAV_ITEMS.filter(({ page, role }) => {
    if (role === "auditor") return whoami.role === role;
    return canOpen(whoami, page) && (!role || hasRole(whoami, role));
  });
}

/** Lets a person in several tenants choose one. @param {{whoami: Whoami}} props */
function TenantSwitch({ whoami }) {
  // All tabs share the session, so all of them reload.
  useEffect(() => {
    const channel = new BroadcastChannel("tenant");
    channel.onmessage = () => location.reload();
    return () => channel.close();
  }, []);
  const choose = (/** @type {string} */ tenant) => send("POST", "session", { tenant }).then(
    () => new BroadcastChannel("tenant").postMessage(tenant),
    (problem) => showToast(problem.message),
  );

  if (!whoami.memberships) return null;
  const options = whoami.memberships.map(({ tenant }) => [tenant, tenant]);
  return html`<${Select} label="Tenant" value=${whoami.tenant} options=${options} choose=${choose} />`;
}

function useShortcuts() {
  useEffect(() => {
    let prefixPressedAt = -Infinity;
    const pressed = (/** @type {KeyboardEvent} */ event) => {
      const target = /** @type {HTMLElement} */ (event.target);
      if (event.ctrlKey || event.metaKey || event.altKey || target.closest("input, textarea, select, dialog")) return;
      if (event.key === "/") {
        const search = /** @type {HTMLElement | null} */ (document.querySelector("main input[type=search]"));
        if (search) event.preventDefault();
        search?.focus();
      } else if (event.key === "g") prefixPressedAt = event.timeStamp;
      else if (event.timeStamp - prefixPressedAt < 1200) {
        const item = NAV_ITEMS.find(({ key }) => key === event.key);
        if (item) location.hash = `#/${item.page}`;
      }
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
  const [expanded, setExpanded] = useState(false);
  useShortcuts();
  useEffect(() => {
    if (main.current) main.current.scrollTop = 0;
    setExpanded(false);
  }, [page, id]);
  const current = page === "compare" ? "runs" : page;
  const signOut = () => send("DELETE", "session").finally(leave);
  const other = theme === "dark" ? "Light" : "Dark";
  return html`<div class="frame">
    <header class="side ${expanded ? "expanded" : ""}">
      <a class="skip" href="#main" onClick=${(/** @type {Event} */ event) => {
        event.preventDefault();
        main.current?.focus();
      }}>Skip to content</a>
      <a class="brand" href="#/runs"><${Logo} />platform</a>
      <nav aria-label="Pages">
        ${navItems(whoami).map((item) => html`
          <a href="#/${item.page}" class=${item.primary ? "" : "secondary"} aria-current=${item.page === current ? "page" : undefined}
            title="${item.name} (g ${item.key})"><${Icon} name=${item.page} />${item.name}</a>`)}
      </nav>
      <button class="side-button side-toggle" aria-expanded=${String(expanded)} onClick=${() => setExpanded(!expanded)}>
        <${Icon} name=${expanded ? "close" : "menu"} />${expanded ? "Less" : "More"}</button>
      <div class="foot">
        <button class="side-button" onClick=${switchTheme} aria-label="${other} theme"><${Icon} name="theme" />${other}</button>
        <button class="side-button" onClick=${signOut}><${Icon} name="leave" />Sign out</button>
        <${TenantSwitch} whoami=${whoami} />
        <a class="who" ...${canOpen(whoami, "teams") && { href: "#/teams?tab=tokens", title: "Your tokens" }}>
          <div class="cut">${whoami.user}</div><div class="muted cut">${whoami.tenant} · ${whoami.role}</div></a>
      </div>
    </header>
    <main id="main" ref=${main} tabindex="-1">
      ${whoami.sample_data && html`<p class="sample-notice"><strong>Sample data.</strong> This company and its GPUs are simulated.</p>`}
      ${children}
    </main>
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
  // The pattern admits nothing that a shell would interpret inside single quotes.
  if (/^[^']*#[^']*\binvitation=[^']*$/.test(location.href)) {
    return html`<main class="login">
      <h1 class="brand"><${Logo} />platform</h1>
      <p>Accept this invitation in a terminal:</p>
      <${Command}>${`platform login '${location.href}' && platform open`}<//>
    </main>`;
  }
  if (start === undefined) return null;
  return html`<main class="login">
    <h1 class="brand"><${Logo} />platform</h1>
    <form onSubmit=${submit}>
      ${start && html`<a class="button main" ref=${link} onClick=${rememberPage}
        href="${start}?${new URLSearchParams({ page: location.hash.slice(1).replace(/\?.*/s, "") })}">Continue with your company account</a>
        <p class="hint">or</p>`}
      <input type="password" ref=${field} name="token" aria-label="Access token" placeholder="Access token" autocomplete="current-password" required />
      <button class="button ${start ? "" : "main"}" disabled=${busy}>Sign in</button>
      <${ErrorMessage} error=${error} />
    </form>
    <p class="hint"><code>platform open</code> signs you in without a token.</p>
  </main>`;
}
