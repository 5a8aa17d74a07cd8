// Checks all pages for the oldest browsers that docs/operators/web-chat.md names. Paths start at the repository's root.
//
// These browsers have everything in Baseline 2022 (https://web.dev/baseline). Before allowing a later feature, look up its
// versions on MDN. tsc limits the built-ins to ES2023 too.

import css from "@eslint/css";
import parser from "@typescript-eslint/parser";
import baseline from "eslint-plugin-baseline-js";
import es from "eslint-plugin-es-x";

const TYPED_SCRIPTS = ["server/web/{lib,page}/*.js"];
const SCRIPTS = [...TYPED_SCRIPTS, "server/web/althing.js", "server/console/assets/*.js"];

const SUPPORTED_APIS = ["abortsignal-timeout", "array-by-copy", "autonomous-custom-elements", "keyboard-events", "offscreen-canvas"];
/** The code tests for these before it uses them. */
const OPTIONAL_APIS = ["notifications", "push"];
/** Older browsers ignore these. */
const HINTS = ["canvas-2d-willreadfrequently"];

const SUPPORTED_PROPERTIES = ["container-type", "outline", "user-select"];
/** A page is usable without these. */
const OPTIONAL_PROPERTIES = ["accent-color", "overflow-anchor", "overscroll-behavior", "resize", "scrollbar-width", "text-wrap"];

const allowApis = (...more) => ({
  "baseline/use-baseline": ["error", {
    available: 2022,
    includeWebApis: { preset: "auto" },
    includeJsBuiltins: { preset: "auto" },
    ignoreFeatures: [...SUPPORTED_APIS, ...OPTIONAL_APIS, ...HINTS, ...more],
  }],
});

export default [
  { ignores: ["**/vendor"] },
  // Baseline's rule misses the syntax of regular expressions.
  { ...es.configs["flat/restrict-to-es2023"], files: SCRIPTS },
  { files: SCRIPTS, plugins: { baseline }, rules: allowApis() },
  // Methods can be recognized only with types.
  { files: TYPED_SCRIPTS, languageOptions: { parser, parserOptions: { projectService: true } } },
  // Safari fails only if several modules of a page import the one that waits.
  { files: ["server/web/page/settings.js"], rules: allowApis("top-level-await") },
  {
    files: ["**/*.css"],
    language: "css/css",
    plugins: { css },
    rules: {
      "css/use-baseline": ["error", {
        available: 2022,
        allowAtRules: ["container"],
        allowFunctions: ["color-mix", "oklch"],
        allowProperties: [...SUPPORTED_PROPERTIES, ...OPTIONAL_PROPERTIES],
        allowPropertyValues: { float: ["inline-end"], "font-family": ["ui-monospace"] },
        allowSelectors: ["dir", "has"],
      }],
      // The rule above does not look into custom properties.
      "no-restricted-syntax": ["error", {
        selector: "Raw[value=/light-dark/]:not(Atrule[name=supports] *)",
        message: "Safari lacks light-dark() before 17.5. Use --if-light and --if-dark.",
      }],
    },
  },
];
