// The run page: a summary, the reason why the run waits or has failed, and a tab for each kind of record.

import { html, useMemo } from "../vendor/preact-htm.js";
import { money, shortId } from "../lib/format.js";
import { Loading, Notice, Page, ErrorMessage, Time } from "../parts/basics.js";
import { CopyLink } from "../parts/copy-link.js";
import { Curves } from "../parts/curves.js";
import { Status } from "../parts/icons.js";
import { Tabs, currentTab } from "../parts/tabs.js";
import { Actions } from "./run/actions.js";
import { Details } from "./run/details.js";
import { Files } from "./run/files.js";
import { imageSeries, selectImages } from "./run/image-series.js";
import { Images } from "./run/images.js";
import { Log } from "./run/log.js";
import { Ranks, selectAttempt } from "./run/ranks.js";
import { Failure, Summary } from "./run/summary.js";
import { Tables } from "./run/tables.js";
import { Timeline } from "./run/timeline.js";
import { useRun } from "./run/use-run.js";
import { WaitReason } from "./run/wait-reason.js";

/** @import { Whoami } from "../lib/types.js" */

const CRUMB = { href: "#/runs", text: "Runs" };

/** @param {{id: string, query: URLSearchParams, whoami: Whoami}} props */
export default function Run({ id, query, whoami }) {
  const { run, tracked, provenance, metrics, progress, error } = useRun(id);
  const files = tracked?.artifacts ?? [];
  const series = useMemo(() => imageSeries(files), [tracked]);
  const state = run?.state ?? tracked?.status;
  if (!state) return html`<${Page} title=${shortId(id)} crumb=${CRUMB}><${Loading} error=${error} /><//>`;
  const path = `runs/${encodeURIComponent(id)}`;
  const name = run?.spec.name ?? tracked?.name;
  const note = tracked?.note ?? run?.note;
  const live = run ? !run.ended_us : state === "running";
  const waits = state === "queued" || state === "held";
  const nodes = run?.spec.nodes ?? 1;
  const tabs = [
    { key: "", text: "Metrics" },
    { key: "images", text: "Images", count: series.length },
    { key: "tables", text: "Tables" },
    ...(run ? [{ key: "log", text: "Log" }] : []),
    ...(nodes > 1 ? [{ key: "ranks", text: "Ranks", count: nodes }] : []),
    { key: "timeline", text: "Timeline" },
    { key: "files", text: "Files", count: files.length },
    { key: "details", text: "Details" },
  ];
  const tab = currentTab(tabs, query);
  const content = () => {
    // These tabs are useful even while the tracking store is down.
    if (tab === "log") return html`<${Log} run=${run} query=${query} />`;
    if (tab === "ranks") return html`<${Ranks} run=${run} tracked=${tracked} metrics=${metrics} query=${query} />`;
    if (tab === "details") return html`<${Details} run=${run} tracked=${tracked} provenance=${provenance} />`;
    if (!provenance) return !error && html`<${Loading} />`;
    if (tab === "images") return html`<${Images} path=${path} series=${series} query=${query} />`;
    if (tab === "tables") return html`<${Tables} files=${files} query=${query} />`;
    if (tab === "timeline") return html`<${Timeline} run=${run} tracked=${tracked} provenance=${provenance} />`;
    if (tab === "files") return html`<${Files} files=${files} query=${query} />`;
    return html`<${Curves} run=${id} metrics=${metrics} live=${live} waits=${waits} />`;
  };
  const attempt = run && (tab === "log" || tab === "ranks") ? selectAttempt(run, query) : undefined;
  const pin = tab === "images" && tracked ? selectImages(series, query).pin : { attempt: attempt?.number.toString() };
  const title = html`<span class="title">${name}<span class="muted" title=${id}>${shortId(id)}</span><${Status} state=${state} /></span>`;
  const actions = html`<${CopyLink} pin=${pin} />
    ${run && html`<${Actions} run=${run} whoami=${whoami} pipeline=${provenance?.pipeline} />`}`;
  return html`<${Page} title=${title} name=${name} crumb=${CRUMB} actions=${actions}>
    <${Summary} run=${run} tracked=${tracked} progress=${progress} waits=${waits} pipeline=${provenance?.pipeline} />
    ${note && html`<p class="run-note">${note}</p>`}
    <${ErrorMessage} error=${error} />
    ${waits && html`<${WaitReason} key=${run?.hold?.at_us ?? 0} id=${id} />`}
    ${!waits && (live || run?.element?.stopped_early) && run?.detail && html`<${Notice}>${run.detail}<//>`}
    ${run?.idle && html`<${Notice} kind="warning">
      This run's GPUs became idle <${Time} us=${run.idle.since_us} />, which has cost ${money(run.idle.cost_micro, run.currency)}.
      ${run.idle.stop_at_us && html` It will be stopped <${Time} us=${run.idle.stop_at_us} />.`}<//>`}
    ${state === "failed" && html`<${Failure} run=${run} tracked=${tracked} isBrief=${tab === "log"} />`}
    <${Tabs} label="Run sections" path=${path} tabs=${tabs} current=${tab} />
    <div class="tab">${content()}</div>
  <//>`;
}
