// `npm run lint` runs ESLint from the repository root, so that it also covers the Express receiver.

import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import tseslint from "typescript-eslint";

// A part of src may import only the parts before it, so that the directories form no cycle.
const PARTS = ["core", "store", "inbox", "client", "sql", "outbox", "consumer", "brokers", "middleware"];

function restrictImports(part, index) {
  const [files, toSrc] = part === "client" ? ["client.ts", "[.]/"] : [`${part}/*.ts`, "[.][.]/"];
  const allowed = ["version", ...PARTS.slice(0, index)];
  const pattern = {
    regex: `^${toSrc}(?!(${allowed.join("|")})[/.])`,
    message: `${part} may import only ${allowed.join(", ")}; see DESIGN.md.`,
  };
  return { files: [`**/src/${files}`], rules: { "no-restricted-imports": ["error", { patterns: [pattern] }] } };
}

export default defineConfig(
  { ignores: ["**/dist/", "broker/kvsmq/testdata/sdks/"] }, // The latter has its own configuration.
  js.configs.recommended,
  tseslint.configs.strict,
  { languageOptions: { globals: Object.fromEntries(Object.getOwnPropertyNames(globalThis).map((n) => [n, false])) } },
  {
    files: ["**/src/**/*.ts", "**/receiver.mjs"],
    extends: [tseslint.configs.strictTypeChecked, tseslint.configs.stylisticTypeChecked],
    languageOptions: { parserOptions: { project: "tsconfig.lint.json", tsconfigRootDir: import.meta.dirname } },
    rules: { "@typescript-eslint/restrict-template-expressions": ["error", { allowNumber: true }] },
  },
  {
    files: ["**/*.cjs"],
    languageOptions: { sourceType: "commonjs" },
    rules: { "@typescript-eslint/no-require-imports": "off" },
  },
  PARTS.map(restrictImports),
);
