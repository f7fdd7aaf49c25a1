// @ts-check
// Paths are relative to the root of the repository, where `.ci/explain-page` runs ESLint.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "no-eval": "error", "no-var": "error" } },
  { files: [".ci/player/*.js"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  {
    // The page's scripts are concatenated and share one scope. ESLint sees one at a time, but `tsc` sees all.
    files: ["scenarios/cli/explain/page/**/*.js"],
    languageOptions: { sourceType: "script" },
    rules: { "no-undef": "off", "no-unused-vars": ["error", { vars: "local" }] },
  },
];
