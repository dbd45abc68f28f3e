// Adds the files to dist that the compiler cannot write. DESIGN.md explains the layout.
//
// The build also runs when npm 11.19 installs the package from Git with install scripts enabled.
// That needs the full commit hash, because npm loses the path when it resolves a branch:
//
//   npm install 'git+https://github.com/kvonce/kvonce.git#COMMIT::path:sdk/typescript'

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";

const manifest = JSON.parse(readFileSync("package.json", "utf8"));

// Without this file, Node.js and TypeScript would treat dist/cjs as ES modules too.
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs", sideEffects: manifest.sideEffects }));

for (const entryPoint of Object.values(manifest.exports)) {
  writeFileSync(entryPoint.types, `export * from "./cjs/${basename(entryPoint.default)}";\n`);
}
