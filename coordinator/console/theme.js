// Applies the chosen theme before anything is painted, so that a dark page does not flash white. A classic script,
// because modules run only after the page has been read.
(() => {
  try {
    const theme = localStorage.getItem("theme");
    if (theme) document.documentElement.dataset.theme = theme;
  } catch {
    // If `localStorage` is disabled, use the system's theme.
  }
})();
