// The settings of the adapter for Confluent's client. These tests do not need its native build.

import assert from "node:assert/strict";
import { test } from "node:test";

import { checkConfig, memberSettings, publisherSettings, replaySettings } from "../dist/brokers/confluent-settings.js";

const lastOf = (settings, pattern) => Object.entries(settings).findLast(([name]) => pattern.test(name))[1];

test("an alias overrides a default, but not a forced setting", () => {
  const settings = publisherSettings({ acks: 1, "request.required.acks": 0, "message.timeout.ms": 5, debug: undefined });
  assert.deepEqual([lastOf(settings, /acks$/), lastOf(settings, /(message|delivery)\.timeout/)], ["all", 5]);
  assert.ok(!("debug" in settings));
});

test("settings that the adapter cannot honor are rejected", () => {
  assert.throws(() => checkConfig({ brokers: ["a"] }), /bootstrap\.servers/);
  assert.throws(() => checkConfig({ "bootstrap.servers": "a", kafkaJS: { ssl: true } }), /kafkaJS/);
  assert.throws(() => checkConfig({ "bootstrap.servers": "a", "transactional.id": "t" }), /transactional\.id/);
  assert.throws(() => memberSettings({ "group.id": "other" }, { groupId: "g" }), /groupId/);
  assert.throws(() => memberSettings({ "auto.offset.reset": "latest" }, { groupId: "g" }), /fromBeginning/);
});

test("a replay starts at the earliest dead letter, without the worker's identity", () => {
  const member = memberSettings({ "group.instance.id": "i" }, { groupId: "g", fromBeginning: false });
  const read = (settings) => ["group.id", "group.instance.id", "auto.offset.reset"].map((name) => settings[name]);
  assert.deepEqual(read(member), ["g", "i", "latest"]);
  assert.deepEqual(read(replaySettings(member, "r")), ["r", undefined, "earliest"]);
});
