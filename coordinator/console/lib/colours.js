// Chart colours. A canvas cannot use CSS variables, so they are resolved here.

const PALETTE_SIZE = 10;

/** @param {string} name  a CSS variable from styles/base.css */
export function resolveColour(name) {
  const probe = document.createElement("i");
  probe.style.color = `var(--${name})`;
  document.body.append(probe);
  const { color } = getComputedStyle(probe);
  probe.remove();
  return color;
}

/** @param {number} index */
export const paletteColour = (index) => `c${index % PALETTE_SIZE}`;

/**
 * When a chart has more curves than colours, the extra curves are dashed, and then dotted.
 *
 * @param {number} index
 */
export const dashPattern = (index) => [[], [7, 4], [2, 3]][Math.floor(index / PALETTE_SIZE) % 3];
