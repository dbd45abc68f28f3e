// Uses a client that is generated from the OpenAPI document. .ci/openapi compiles and runs it.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import createClient from "openapi-fetch";

import type { components, operations, paths } from "./kvonce.js";

const api = createClient<paths>({ baseUrl: process.env.KVONCE_URL, headers: { Accept: "application/json" } });

test("integers have a width", () => {
  const document = readFileSync("openapi.json", "utf8");
  assert.deepEqual(document.match(/"type": "integer"(?!, "format": "int(32|64)").*/g), null);
});

test("a value has a concrete media type, without which a Java client cannot send it", () => {
  const { content } = JSON.parse(readFileSync("openapi.json", "utf8")).paths["/v1/kv/{key}"].put.requestBody;
  assert.equal(Object.keys(content)[0], "application/octet-stream");
});

test("the cluster overview has only documented fields, which strict clients require", async () => {
  const { properties } = JSON.parse(readFileSync("openapi.json", "utf8")).components.schemas.Cluster;
  const { data } = await api.GET("/v1/cluster");
  assert.ok(data);
  assert.deepEqual(Object.keys(data).filter((name) => !(name in properties)), []);
});

test("a transaction needs no optional field, and its type catches mistakes", async () => {
  const body: components["schemas"]["Txn"] = {
    compare: [{ key: "seat", exists: false }],
    then: [{ put: { key: "seat", value: "ada" } }, { increment: { key: "sold" } }, { get: { key: "seat" } }],
  };
  const { data } = await api.POST("/v1/txn", { params: { header: { "Idempotency-Key": "booking" } }, body });
  assert.deepEqual([data?.succeeded, data?.ops[1]?.number, data?.ops[2]?.previous?.value], [true, 1, "ada"]);
  // @ts-expect-error The operation is misspelled.
  const misspelled: components["schemas"]["Txn"] = { then: [{ putt: { key: "seat" } }] };
  assert.equal((await api.POST("/v1/txn", { body: misspelled })).error?.code, "UNKNOWN_COMMAND");
});

test("a message is completed with its fencing token", async () => {
  const params = { path: { consumer: "billing/eu", key: "invoice 1" } };
  const begin = () => api.POST("/v1/inbox/begin/{consumer}/{key}", { params, body: { owner: "worker" } });
  const fence = (await begin()).data?.fence;
  assert.ok(fence);
  await api.POST("/v1/inbox/complete/{consumer}/{key}", { params, body: { fence, result: "paid" } });
  const { data } = await begin();
  assert.deepEqual([data?.action, data?.result], ["ack", "paid"]);
});

test("a sequenced write is resolved by a documented header", async () => {
  const header = { "Kvonce-Secret": randomBytes(16).toString("hex") };
  const { data: client } = await api.POST("/v1/clients/register", { params: { header } });
  assert.ok(client);
  const { cluster_id, client_id } = client;
  const query = { cluster_id, client_id, sequence: 1, first_outstanding: 1, salt: "00".repeat(8), cancel: true };
  const { error, response } = await api.POST("/v1/incr/{key}", { params: { path: { key: "n" }, header, query } });
  const index: operations["increment"]["responses"][409]["headers"]["Kvonce-Index"] = Number(
    response.headers.get("Kvonce-Index"),
  );
  assert.equal(error?.code, "CANCELLED");
  assert.ok(index > 0);
});
