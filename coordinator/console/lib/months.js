// Monthly cost tables and their spreadsheet export. Pure functions.

/** @import { CostReport, TimeZone } from "./types.js" */

/**
 * Returns the last `count` months in the platform's time zone, which budgets also use. The UTC offsets come from the
 * server, because the browser's time zone database may differ.
 *
 * @param {number} count
 * @param {TimeZone["offsets"]} offsets
 * @param {number} [now]  in milliseconds
 * @returns {{name: string, since_us: number, until_us: number}[]}
 */
export function months(count, offsets, now = Date.now()) {
  const spans = (offsets.length ? offsets : [{ from_us: 0, seconds: 0 }])
    .map(({ from_us, seconds }, index) => ({ from: from_us / 1000, until: (offsets[index + 1]?.from_us ?? Infinity) / 1000, ahead: seconds * 1000 }));
  // Converts a local time to UTC: the first instant at which the zone's clocks show `local` or later.
  const toUtc = (/** @type {number} */ local) => Math.min(...spans.filter(({ until, ahead }) => local - ahead < until)
    .map(({ from, ahead }) => Math.max(from, local - ahead)));
  const date = new Date(now + (spans.find(({ until }) => now < until)?.ahead ?? 0));
  return Array.from({ length: count }, (_, index) => {
    const from = Date.UTC(date.getUTCFullYear(), date.getUTCMonth() - count + 1 + index, 1);
    const next = Date.UTC(date.getUTCFullYear(), date.getUTCMonth() - count + 2 + index, 1);
    return { name: new Date(from).toISOString().slice(0, 7), since_us: toUtc(from) * 1000, until_us: Math.min(toUtc(next), now) * 1000 };
  });
}

/**
 * One row for each group, one column for each month, most expensive first. Months before the first cost are left out.
 *
 * @param {string[]} names
 * @param {Pick<CostReport, "rows">[]} reports
 */
export function costsByMonth(names, reports) {
  const first = reports.findIndex((report) => report.rows.some((row) => row.cost_micro > 0));
  const from = first < 0 ? reports.length - 1 : first;
  /** @type {Map<string, {key: string, costs: number[], total: number, gpuUs: number, runs: number}>} */
  const rows = new Map();
  reports.slice(from).forEach((report, index) => {
    for (const { key, cost_micro, gpu_us, runs } of report.rows) {
      const row = rows.get(key) ?? { key, costs: Array(reports.length - from).fill(0), total: 0, gpuUs: 0, runs: 0 };
      row.costs[index] = cost_micro;
      row.total += cost_micro;
      row.gpuUs += gpu_us;
      row.runs += runs;
      rows.set(key, row);
    }
  });
  return { months: names.slice(from), rows: [...rows.values()].sort((a, b) => b.total - a.total) };
}

/**
 * Encodes rows in the locale-independent format of `platform cost --format spreadsheet`: UTF-16 with tabs, and
 * divisions instead of decimal separators. Text is escaped against formula injection.
 *
 * @param {(string | number)[][]} rows
 */
export function spreadsheet(rows) {
  const cell = (/** @type {string | number} */ value) => {
    if (typeof value === "number") return Number.isInteger(value) ? String(value) : `=${Math.round(value * 1e6)}/1000000`;
    if (/^\d[\w./:-]*$/.test(value)) return `="${value}"`;
    return `"${/^\s*[=+\-@]/.test(value) ? "'" : ""}${value.replaceAll('"', '""')}"`;
  };
  const text = `\ufeff${rows.map((row) => `${row.map(cell).join("\t")}\r\n`).join("")}`;
  return Uint16Array.from({ length: text.length }, (_, index) => text.charCodeAt(index));
}
