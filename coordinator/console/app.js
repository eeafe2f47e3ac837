// Entry point of the console: authenticates the user and renders the page for the current URL.

import { Component, html, render, useCallback, useEffect, useRef, useState } from "./vendor/preact-htm.js";
import { ApiError, get, send, onSignedOut } from "./lib/api.js";
import { canOpen, hasRole } from "./lib/roles.js";
import { restorePage, useRoute } from "./lib/route.js";
import { Empty, Page, ErrorMessage } from "./parts/basics.js";
import { CalendarNotice } from "./parts/calendar-notice.js";
import { Layout, Login } from "./parts/shell.js";

/** @import { Whoami } from "./lib/types.js" */

/** Page modules, loaded on first use. @type {Record<string, () => Promise<{default: any}>>} */
const PAGES = {
  runs: () => import("./pages/runs.js"),
  run: () => import("./pages/run.js"),
  experiments: () => import("./pages/experiments.js"),
  compare: () => import("./pages/compare.js"),
  cluster: () => import("./pages/cluster.js"),
  node: () => import("./pages/node.js"),
  models: () => import("./pages/models.js"),
  model: () => import("./pages/model.js"),
  pipelines: () => import("./pages/pipelines.js"),
  pipeline: () => import("./pages/pipeline.js"),
  workspaces: () => import("./pages/workspaces.js"),
  adoption: () => import("./pages/adoption.js"),
  team: () => import("./pages/team.js"),
  costs: () => import("./pages/costs.js"),
  audit: () => import("./pages/audit.js"),
  teams: () => import("./pages/teams.js"),
};
/** The detail page of each list page. @type {Record<string, string>} */
const DETAIL_PAGES = { runs: "run", cluster: "node", models: "model", pipelines: "pipeline", teams: "team" };

/** Keeps the navigation usable when a page throws. */
class ErrorBoundary extends Component {
  /** @param {unknown} error */
  componentDidCatch(error) {
    console.error(error);
    this.setState({ error });
  }
  /** @param {any} props @param {any} state */
  render({ children }, { error }) {
    if (!error) return children;
    return html`<${Page} title="Failed to show this page"><${ErrorMessage} error=${{ message: String(error), hint: "reload the page" }} /><//>`;
  }
}

/** @param {{whoami: Whoami}} props */
function CurrentPage({ whoami }) {
  const { page, id, query } = useRoute();
  const exists = Object.hasOwn(PAGES, page) && (id || !Object.values(DETAIL_PAGES).includes(page));
  const name = exists ? (id && DETAIL_PAGES[page]) || page : "";
  const [loaded, setLoaded] = useState(/** @type {{name: string, View?: any, error?: unknown}} */ ({ name: "" }));
  const shown = useRef({ id, query });
  useEffect(() => {
    let active = true;
    const load = PAGES[name];
    if (!load) return undefined;
    load().then(
      (module) => active && setLoaded({ name, View: module.default }),
      () => active && setLoaded({ name, error: new ApiError(0, { message: "the page could not be loaded", hint: "reload it" }) }),
    );
    return () => {
      active = false;
    };
  }, [name]);
  if (!PAGES[name]) {
    return html`<${Page} title="Not found"><${Empty} title="Page not found"><a href="#/runs">Go to Runs</a><//><//>`;
  }
  if (loaded.error) return html`<${Page} title=""><${ErrorMessage} error=${loaded.error} /><//>`;
  // Keep the previous page until the next one has loaded, to avoid flicker.
  if (loaded.name === name) shown.current = { id, query };
  if (!loaded.View) return null;
  const { View } = loaded;
  const { id: shownId, query: shownQuery } = shown.current;
  return html`<${ErrorBoundary} key=${loaded.name + (shownId ?? "")}><${View} id=${shownId} query=${shownQuery} whoami=${whoami} /><//>`;
}

/** Keeps an auditor from pages that the server would reject. @param {{whoami: Whoami}} props */
function PermittedPage({ whoami }) {
  const { page, id } = useRoute();
  const isPermitted = canOpen(whoami, page);
  const isStartPage = page === "runs" && !id;
  useEffect(() => {
    if (!isPermitted && isStartPage) location.replace("#/costs");
  }, [isPermitted, isStartPage]);

  if (isPermitted) return html`<${CurrentPage} whoami=${whoami} />`;
  if (isStartPage) return null;
  return html`<${Page} title="No access">
    <${Empty} title="Auditors see only costs and the audit log"><a href="#/costs">Go to Costs</a><//>
  <//>`;
}

/** Returns the one-time code of a `platform open` link, and removes it from the URL and the history. */
function takeLoginCode() {
  const params = new URLSearchParams(location.hash.replace(/^#\/?/, ""));
  const code = params.get("code");
  if (code) history.replaceState(null, "", `#${params.get("page") ?? "/runs"}`);
  return code;
}

function App() {
  const [whoami, setWhoami] = useState(/** @type {Whoami | null | undefined} */ (undefined));
  const [error, setError] = useState(/** @type {any} */ (undefined));
  const enter = useCallback((/** @type {Whoami} */ identity) => {
    restorePage();
    setError(undefined);
    setWhoami(identity);
  }, []);
  useEffect(() => {
    onSignedOut(() => setWhoami(null));
    const authenticate = (/** @type {string | null} */ code) => {
      const first = code ? send("POST", "session", { code }) : get("whoami");
      first.then(enter, (problem) => {
        if (code || problem.status !== 401) setError(problem);
        setWhoami(null);
      });
    };
    authenticate(takeLoginCode());
    // If the link is opened in a tab that already shows the console, only the URL fragment changes.
    const onHashChange = () => {
      const code = takeLoginCode();
      if (code) authenticate(code);
    };
    addEventListener("hashchange", onHashChange);
    return () => removeEventListener("hashchange", onHashChange);
  }, []);
  if (whoami === undefined) return null;
  if (whoami === null) return html`<${Login} key=${error?.message} enter=${enter} error=${error} />`;
  return html`<${Layout} whoami=${whoami} leave=${() => setWhoami(null)}>
    ${hasRole(whoami, "viewer") && html`<${CalendarNotice} />`}<${PermittedPage} whoami=${whoami} />
  <//>`;
}

render(html`<${App} />`, /** @type {Element} */ (document.getElementById("app")));
