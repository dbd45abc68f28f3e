// The decisions of the Lambda handler. TestPrintedConsumers runs it against an emulator of SQS.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Consumer } from "../dist/consumer/consumer.js";
import { RetryLater } from "../dist/index.js";
import { lambdaHandler } from "../dist/sqs.js";

const QUEUES = "https://sqs.example/1/";

/** A function without a store, whose messages are named by their group's letter and their behavior. */
class LambdaFunction extends Consumer {
  ran = [];
  sent = [];
  deleted = [];
  sendErrors = [];
  remaining = 60_000;

  constructor() {
    const ignore = () => undefined;
    const logger = { info: ignore, warn: ignore, error: ignore };
    super(Buffer.from("debits"), { key: (message) => message.body, handler: ignore, logger }, []);
  }

  async apply({ message }) {
    this.ran.push(message.id);
    if (message.id.includes("slow")) this.remaining = await sleep(200, 1100);
    return message.id.includes("fails") ? ["failed", new Error("no such account")] : ["applied"];
  }

  async sendMessage(request) {
    if (this.sendErrors.length > 0) throw Object.assign(new Error("rejected"), { name: this.sendErrors.pop() });
    this.sent.push(request);
  }

  async deleteMessageBatch({ QueueUrl, Entries }) {
    assert.equal(QueueUrl, `${QUEUES}payments`);
    assert.ok(Entries.length <= 10);
    this.deleted.push(...Entries.map((entry) => entry.ReceiptHandle));
  }

  async invoke(bodies, { suffix = "", report = true, messageAttributes } = {}) {
    const fields = { eventSourceARN: `arn:aws:sqs:region:1:payments${suffix}`, messageAttributes };
    const record = (body) => ({ messageId: body, receiptHandle: body, body, attributes: { MessageGroupId: body[0] } });
    const options = { deadLetterQueueUrl: `${QUEUES}dead${suffix}`, reportBatchItemFailures: report };
    const event = { Records: bodies.map((body) => ({ ...record(body), ...fields })) };
    const context = { getRemainingTimeInMillis: () => this.remaining };
    const response = await lambdaHandler(this, this, options)(event, context);
    return response.batchItemFailures.map((each) => each.itemIdentifier);
  }
}

test("a failure holds back only its FIFO group", async () => {
  const bodies = ["a1", "a-fails", "b1", "a2"];
  assert.deepEqual(await new LambdaFunction().invoke(bodies), ["a-fails"]);
  const fifo = new LambdaFunction();
  assert.deepEqual(await fifo.invoke(bodies, { suffix: ".fifo" }), ["a-fails", "a2"]);
  assert.deepEqual([fifo.ran, fifo.deleted], [["a1", "a-fails", "b1"], []]);
});

test("by default it deletes the finished messages and fails", async () => {
  const lambda = new LambdaFunction();
  const finished = Array.from({ length: 12 }, (_, i) => `a${i}`);
  await assert.rejects(lambda.invoke(["a-fails", ...finished], { report: false }), RetryLater);
  assert.deepEqual(lambda.deleted, finished);
});

test("it starts no record without the time for it, except the first", async () => {
  const lambda = new LambdaFunction();
  assert.deepEqual(await lambda.invoke(["a1", "a-slow", "a2", "b1"]), ["a2", "b1"]);
  lambda.remaining = 500;
  assert.deepEqual(await lambda.invoke(["a2", "b1"]), ["b1"]);
  assert.deepEqual(lambda.ran, ["a1", "a-slow", "a2"]);
});

test("a message remains until its dead letter is sent", async () => {
  const lambda = new LambdaFunction();
  const nine = (value) => Object.fromEntries(Array.from({ length: 9 }, (_, i) => [`n${i}`, value]));
  const messageAttributes = nine({ dataType: "Binary", binaryValue: "/w==" });
  lambda.sendErrors = ["AccessDenied"];
  assert.deepEqual(await lambda.invoke([""]), [""]);
  assert.deepEqual(await lambda.invoke([""], { messageAttributes }), []);
  lambda.sendErrors = ["InvalidParameterValue"];
  assert.deepEqual(await lambda.invoke([""], { messageAttributes }), []);
  const own = nine({ DataType: "Binary", BinaryValue: Buffer.from([0xff]) });
  assert.deepEqual(
    lambda.sent.map((request) => request.MessageAttributes),
    [{ ...own, "kvonce-consumer": { DataType: "String", StringValue: "debits" } }, own],
  );
});
