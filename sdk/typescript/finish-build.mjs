// Adds the files to dist that the compiler cannot write. DESIGN.md explains the layout.

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";

const manifest = JSON.parse(readFileSync("package.json", "utf8"));

// Without this file, Node.js and TypeScript would treat dist/cjs as ES modules too.
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs", sideEffects: manifest.sideEffects }));

for (const entryPoint of Object.values(manifest.exports)) {
  writeFileSync(entryPoint.types, `export * from "./cjs/${basename(entryPoint.default)}";\n`);
}
