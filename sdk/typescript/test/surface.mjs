// Prints the public API of the installed package, one fact per line. sdk/conformance/README.md
// describes the argument and the output.

import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import * as kvonce from "kvonce";
import ts from "typescript";

const dist = dirname(fileURLToPath(import.meta.resolve("kvonce")));
const manifest = JSON.parse(readFileSync(join(dist, "../package.json"), "utf8"));
const entryPoints = Object.keys(manifest.exports);
const typesOf = (entryPoint) => join(dist, "..", manifest.exports[entryPoint].types);
// Types are compared by their spelling, so the standard library is not needed.
const program = ts.createProgram(entryPoints.map(typesOf), { module: ts.ModuleKind.NodeNext, noLib: true, types: [] });
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });
const described = new Set();

const spell = (node) =>
  node ? printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile()).replace(/\s+/g, " ") : "";

/** Splits a union, so that a later version may accept more. */
const alternatives = (type) => (type && ts.isUnionTypeNode(type) ? type.types : [type]).map(spell);

const isOptional = (node) => Boolean(node.questionToken ?? node.dotDotDotToken);

function isPublic(member) {
  const hidden = ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Private;
  return !hidden && !(member.name && ts.isPrivateIdentifier(member.name));
}

/** Describes a declaration, and then those that it refers to, even if they are not exported. */
function describeSymbol(reference) {
  const symbol = reference.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(reference) : reference;
  if (described.has(symbol) || symbol.flags & ts.SymbolFlags.TypeParameter) return;
  described.add(symbol);
  for (const declaration of symbol.declarations ?? []) {
    describeDeclaration(symbol.name, declaration);
    followReferences(declaration);
  }
}

function followReferences(node) {
  if (ts.isTypeReferenceNode(node) || ts.isExpressionWithTypeArguments(node)) {
    const symbol = checker.getSymbolAtLocation(node.typeName ?? node.expression);
    if (symbol) describeSymbol(symbol);
  }
  ts.forEachChild(node, followReferences);
}

function describeDeclaration(name, node) {
  if (ts.isFunctionLike(node)) return describeFunction(name, node);
  if (!node.members) return alternatives(node.type).forEach((type) => console.log(`${name} includes ${type}`));
  for (const base of node.heritageClauses?.flatMap((clause) => clause.types) ?? []) {
    console.log(`${name} extends ${spell(base)}`);
  }
  const members = [...node.members, ...inheritedMembers(node)].filter(isPublic);
  // Users write these objects, so a new required member would break them.
  if (/Options$|^(BatchItem|NewOutboxEvent)$/.test(name)) {
    const required = members.filter((member) => !isOptional(member)).map((member) => spell(member.name));
    console.log(`${name} requires [${required.sort()}]`);
  }
  for (const member of members) {
    const isStatic = ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Static;
    describeMember(`${isStatic ? "static " : ""}${name}.${spell(member.name) || "constructor"}`, member);
  }
}

/** A member may move to an interface's base. */
function inheritedMembers(node) {
  if (!ts.isInterfaceDeclaration(node)) return [];
  const all = checker.getTypeAtLocation(node).getProperties().flatMap((property) => property.declarations ?? []);
  return all.filter((member) => member.parent !== node);
}

function describeMember(name, member) {
  if (ts.isFunctionLike(member) && !ts.isAccessor(member)) describeFunction(name, member);
  else if (isOptional(member)) alternatives(member.type).forEach((type) => console.log(`${name} may be ${type}`));
  else console.log(`${name} is ${spell(member.type ?? member.initializer)}`);
}

function describeFunction(name, { parameters, typeParameters = [], type }) {
  // The result tells overloads apart.
  const signature = `${name}<${typeParameters.map(spell)}>: ${spell(type)}`;
  console.log(`${signature} requires ${parameters.filter((p) => !isOptional(p)).length} arguments`);
  for (const [position, parameter] of parameters.entries()) {
    for (const type of alternatives(parameter.type)) console.log(`${signature} takes ${type} at position ${position}`);
  }
}

/** Reports the classes of what a write throws when a node responds with this code. */
async function describeError(code, status) {
  const fetch = async () => Response.json({ code, outcome: "not_applied" }, { status });
  const error = await new kvonce.Client({ endpoints: "http://127.0.0.1:1", fetch }).put("key", "value").catch((e) => e);
  for (let kind = error.constructor; kind !== Error; kind = Object.getPrototypeOf(kind)) {
    console.log(`${code} raises ${kind.name} with ${error.code}, ${error.outcome}, ${error.status}`);
  }
}

/** Lists the codes in the source, which include those that the client reports itself. */
function describeCodes() {
  for (const file of readdirSync(dist, { recursive: true }).filter((name) => name.endsWith(".js"))) {
    const source = readFileSync(join(dist, file), "utf8");
    for (const [, code] of source.matchAll(/"([A-Z][A-Z_]{4,})"/g)) console.log(`code ${code}`);
  }
}

/** Confluent's client needs a native build, so the adapter's exports are read without loading it. */
async function exportedValues(specifier) {
  if (specifier !== "kvonce/confluent-kafka") return Object.keys(await import(specifier));
  const source = readFileSync(fileURLToPath(import.meta.resolve(specifier)), "utf8");
  return Array.from(source.matchAll(/^export (?:class|const|function) (\w+)/gm), ([, name]) => name);
}

async function describeExports(entryPoint) {
  const specifier = entryPoint.replace(".", "kvonce");
  for (const name of await exportedValues(specifier)) console.log(`${name} is a value in ${specifier}`);
  const file = program.getSourceFile(typesOf(entryPoint));
  for (const symbol of checker.getExportsOfModule(checker.getSymbolAtLocation(file))) {
    console.log(`${symbol.name} is exported by ${specifier}`);
    describeSymbol(symbol);
  }
}

for (const entryPoint of entryPoints) await describeExports(entryPoint);
for (const [code, status] of Object.entries(JSON.parse(process.argv.at(-1)))) await describeError(code, status);
describeCodes();
