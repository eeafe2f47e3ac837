// Starts the console: who is signed in, and which page the address names.

import { Component, html, render, useCallback, useEffect, useRef, useState } from "./vendor/preact-htm.js";
import { ApiError, get, send, whenSignedOut } from "./lib/api.js";
import { useRoute } from "./lib/route.js";
import { Empty, Page, Problem } from "./parts/basics.js";
import { Notice } from "./parts/notice.js";
import { Frame, Login } from "./parts/shell.js";

/** @import { Whoami } from "./lib/types.js" */

/** Pages are fetched when they are first opened. @type {Record<string, () => Promise<{default: any}>>} */
const PAGES = {
  runs: () => import("./pages/runs.js"),
  run: () => import("./pages/run.js"),
  compare: () => import("./pages/compare.js"),
  cluster: () => import("./pages/cluster.js"),
  node: () => import("./pages/node.js"),
  models: () => import("./pages/models.js"),
  model: () => import("./pages/model.js"),
  costs: () => import("./pages/costs.js"),
  teams: () => import("./pages/teams.js"),
};
/** Pages of one thing, below the page of all of them. @type {Record<string, string>} */
const ONE = { runs: "run", cluster: "node", models: "model" };

/** An error in one page must not take the navigation with it. */
class Guard extends Component {
  /** @param {unknown} error */
  componentDidCatch(error) {
    console.error(error);
    this.setState({ error });
  }
  /** @param {any} props @param {any} state */
  render({ children }, { error }) {
    if (!error) return children;
    return html`<${Page} title="This page has failed"><${Problem} error=${{ message: String(error), hint: "reload the page" }} /><//>`;
  }
}

/** @param {{whoami: Whoami}} props */
function Current({ whoami }) {
  const { page, id, query } = useRoute();
  const name = (id && ONE[page]) || page;
  const [loaded, setLoaded] = useState(/** @type {{name: string, View?: any, error?: unknown}} */ ({ name: "" }));
  const shown = useRef({ id, query });
  useEffect(() => {
    let wanted = true;
    const load = PAGES[name];
    if (!load) return undefined;
    load().then(
      (module) => wanted && setLoaded({ name, View: module.default }),
      () => wanted && setLoaded({ name, error: new ApiError(0, { message: "the page could not be loaded", hint: "reload it" }) }),
    );
    return () => {
      wanted = false;
    };
  }, [name]);
  if (!PAGES[name]) {
    return html`<${Page} title="Not found"><${Empty} title="There is no such page"><a href="#/runs">Show the runs</a><//><//>`;
  }
  if (loaded.error) return html`<${Page} title=""><${Problem} error=${loaded.error} /><//>`;
  // The old page stays as it was until the new one is there, so that nothing flashes.
  if (loaded.name === name) shown.current = { id, query };
  if (!loaded.View) return null;
  const { View } = loaded;
  const { id: of, query: asked } = shown.current;
  return html`<${Guard} key=${loaded.name + (of ?? "")}><${View} id=${of} query=${asked} whoami=${whoami} /><//>`;
}

/** `platform open` prints a link with a code that signs in once. It must not stay in the address or the history. */
function codeOfLink() {
  const said = new URLSearchParams(location.hash.replace(/^#\/?/, ""));
  const code = said.get("code");
  if (code) history.replaceState(null, "", `#${said.get("page") ?? "/runs"}`);
  return code;
}

function App() {
  const [whoami, setWhoami] = useState(/** @type {Whoami | null | undefined} */ (undefined));
  const [error, setError] = useState(/** @type {any} */ (undefined));
  const enter = useCallback((/** @type {Whoami} */ who) => {
    setError(undefined);
    setWhoami(who);
  }, []);
  useEffect(() => {
    whenSignedOut(() => setWhoami(null));
    const begin = (/** @type {string | null} */ code) => {
      const first = code ? send("POST", "session", { code }) : get("whoami");
      first.then(enter, (problem) => {
        if (code || problem.status !== 401) setError(problem);
        setWhoami(null);
      });
    };
    begin(codeOfLink());
    // The link may be opened where the console is open already. Only the part behind `#` changes then.
    const changed = () => {
      const code = codeOfLink();
      if (code) begin(code);
    };
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  if (whoami === undefined) return null;
  if (whoami === null) return html`<${Login} key=${error?.message} enter=${enter} error=${error} />`;
  return html`<${Frame} whoami=${whoami} leave=${() => setWhoami(null)}><${Notice} /><${Current} whoami=${whoami} /><//>`;
}

render(html`<${App} />`, /** @type {Element} */ (document.getElementById("app")));
