// The lint rules for JavaScript. scripts/check runs ESLint from the repository's root, so paths start there.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  // Browser tests also have functions that run in the page.
  { files: ["coordinator/console/**", "tests/console/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["coordinator/console/**"], languageOptions: { globals: globals.node } },
];
