// User preferences, stored in `localStorage`.

import { useCallback, useEffect, useState } from "../vendor/preact-htm.js";

/** @param {string} key @returns {any} */
export function read(key) {
  try {
    return JSON.parse(localStorage.getItem(key) ?? "null");
  } catch {
    return null;
  }
}

/** @param {string} key @param {unknown} value */
export function write(key, value) {
  try {
    localStorage.setItem(key, JSON.stringify(value));
  } catch {
    // If storage is full or disabled, the setting lasts only until the page is closed.
  }
}

/**
 * @template T
 * @param {string} key
 * @param {T} initial
 * @returns {[T, (next: T) => void]}
 */
export function useSetting(key, initial) {
  const [value, setValue] = useState(/** @type {() => T} */ (() => read(key) ?? initial));
  const set = useCallback((/** @type {T} */ next) => {
    setValue(next);
    write(key, next);
  }, [key]);
  return [value, set];
}

const dark = matchMedia("(prefers-color-scheme: dark)");

/** @returns {"light" | "dark"} */
export function theme() {
  const chosen = document.documentElement.dataset.theme;
  return chosen === "light" || chosen === "dark" ? chosen : dark.matches ? "dark" : "light";
}

export function switchTheme() {
  const next = theme() === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = next;
  try {
    localStorage.setItem("theme", next);
  } catch {
    // Without storage, the theme lasts until the page is closed.
  }
  dispatchEvent(new Event("theme"));
}

/** Returns the current theme. Canvas charts must be redrawn when it changes. */
export function useTheme() {
  const [now, setNow] = useState(theme);
  useEffect(() => {
    const changed = () => setNow(theme());
    addEventListener("theme", changed);
    dark.addEventListener("change", changed);
    return () => {
      removeEventListener("theme", changed);
      dark.removeEventListener("change", changed);
    };
  }, []);
  return now;
}
