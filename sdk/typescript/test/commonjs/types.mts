// An ES module that takes objects from a CommonJS module. Classes with private members are
// compatible only if both modules get the same declaration.

import type { SqlInbox } from "kvonce";
import type { KafkaSource } from "kvonce/kafka";

import { inbox, sourceClass } from "./types.cjs";

export const sameInbox: SqlInbox = inbox;
export const sameSourceClass: typeof KafkaSource = sourceClass;

// @ts-expect-error The ES module has no default export, unlike an imported CommonJS module.
export { default } from "kvonce";
