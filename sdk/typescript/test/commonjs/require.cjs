// Loads the installed package with require. TestCommonJS in sdk/conformance runs this file with and
// without Node's support for requiring an ES module.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { readFileSync } = require("node:fs");
const { dirname } = require("node:path");
const { test } = require("node:test");

const manifestPath = require.resolve("kvonce").replace(/dist\/(cjs\/)?index\.js$/, "package.json");
const manifest = JSON.parse(readFileSync(manifestPath, "utf8"));
const specifiers = Object.keys(manifest.exports).map((entryPoint) => entryPoint.replace(".", "kvonce"));

// Confluent's client needs a native build, so its adapter is only resolved.
for (const specifier of specifiers.filter((name) => name !== "kvonce/confluent-kafka")) {
  test(`${specifier} has the same exports with require and import`, async () => {
    const required = require(specifier);
    const imported = await import(specifier);
    assert.deepEqual(Object.keys(required).sort(), Object.keys(imported));
  });
}

test("require and import share their classes if Node.js can require an ES module", async () => {
  const { GiveUp } = require("kvonce");
  const imported = await import("kvonce");
  assert.equal(new GiveUp() instanceof imported.GiveUp, process.features.require_module);
});

test("a loader that ignores exports, such as Jest 27, gets the CommonJS build", () => {
  const packageDirectory = dirname(manifestPath); // Node.js ignores exports for a path.
  assert.match(require.resolve(packageDirectory), /dist\/cjs\/index\.js$/);
});

/** Returns the file to which require resolves each entry point, relative to the package's dist. */
function resolveAll(...flags) {
  const script = `JSON.stringify(${JSON.stringify(specifiers)}.map((name) => require.resolve(name)))`;
  const paths = JSON.parse(execFileSync(process.execPath, [...flags, "--print", script], { encoding: "utf8" }));
  return paths.map((path) => path.split("/dist/").at(-1));
}

test("require gets the CommonJS build only where it cannot load the ES modules", () => {
  const modules = specifiers.map((name) => `${name.split("/")[1] ?? "index"}.js`);
  assert.deepEqual(resolveAll("--no-experimental-require-module"), modules.map((file) => `cjs/${file}`));
  assert.deepEqual(resolveAll("--experimental-require-module"), modules);
  // These flags leave the conditions that all bundlers set.
  assert.deepEqual(resolveAll("--no-experimental-require-module", "--no-addons"), modules);
});
