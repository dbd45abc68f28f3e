// Uses the installed package in Jest's default configuration, which loads it as CommonJS.
// TestCommonJS in sdk/conformance starts PostgreSQL, and runs this file.

const { afterAll, beforeAll, expect, test } = require("@jest/globals");
const { GiveUp, KvonceError, SqlConsumer, SqlInbox } = require("kvonce");
const { Pool } = require("pg");

const pool = new Pool();
const inbox = new SqlInbox("postgres", "jest");
beforeAll(() => inbox.createSchema(pool));
afterAll(() => pool.end());

function newConsumer(handler) {
  const logger = { warn() {}, error() {} };
  return new SqlConsumer(inbox, pool, { key: (message) => message.json().id, handler, logger });
}

test("a consumer applies a message once", async () => {
  const consumer = newConsumer((client) => client.query("CREATE TABLE created_once ()"));
  const message = { body: Buffer.from('{"id": "repeated"}') };
  expect((await consumer.attempt(message)).status).toBe("applied");
  expect((await consumer.attempt(message)).status).toBe("duplicate");
});

test("a consumer recognizes GiveUp, and reports a KvonceError", async () => {
  const consumer = newConsumer(() => Promise.reject(new GiveUp("unknown account")));
  const decision = await consumer.attempt({ body: '{"id": "rejected"}' });
  expect(decision.status).toBe("dead_letter");
  expect(decision.error).toBeInstanceOf(KvonceError);
});
