// Helpers for artifact previews. Images are detected by content, and only in formats that cannot run scripts.

/** @type {[string, number[]][]} */
const IMAGE_SIGNATURES = [
  ["image/png", [0x89, 0x50, 0x4e, 0x47]],
  ["image/jpeg", [0xff, 0xd8, 0xff]],
  ["image/gif", [0x47, 0x49, 0x46, 0x38]],
];

/** @param {Uint8Array} content @returns {string | undefined} */
export function imageType(content) {
  const found = IMAGE_SIGNATURES.find(([, start]) => start.every((byte, index) => content[index] === byte));
  if (found) return found[0];
  const fourCc = (/** @type {number} */ from) => String.fromCharCode(...content.subarray(from, from + 4));
  return fourCc(0) === "RIFF" && fourCc(8) === "WEBP" ? "image/webp" : undefined;
}

/**
 * Parses CSV or TSV as specified by RFC 4180.
 *
 * @param {string} text
 * @param {string} separator
 * @param {number} maxRows
 */
export function parseDelimited(text, separator, maxRows) {
  /** @type {string[][]} */
  const rows = [];
  /** @type {string[]} */
  let cells = [];
  let cell = "";
  let quoted = false;
  for (let i = 0; i < text.length && rows.length < maxRows; i++) {
    const char = text[i];
    if (quoted) {
      if (char !== '"') cell += char;
      else if (text[i + 1] === '"') cell += text[++i];
      else quoted = false;
    } else if (char === '"' && !cell) quoted = true;
    else if (char === separator) {
      cells.push(cell);
      cell = "";
    } else if (char === "\n") {
      rows.push([...cells, cell.replace(/\r$/, "")]);
      [cells, cell] = [[], ""];
    } else cell += char;
  }
  if (rows.length < maxRows && (cell || cells.length)) rows.push([...cells, cell]);
  return rows;
}
