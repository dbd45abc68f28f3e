// Imports the installed package in Jest's ESM mode. TestCommonJS in sdk/conformance runs this file.

import { expect, test } from "@jest/globals";
import * as kvonce from "kvonce";

test("import loads the ES modules", () => {
  expect(() => new kvonce.SqlInbox("postgres", "")).toThrow(kvonce.KvonceError);
  expect(kvonce).not.toHaveProperty("default"); // Jest would add it to a CommonJS module.
});
