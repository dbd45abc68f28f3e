// Adds a BullMQ job for each argument, with a common option that would delete a dead job.
import { Queue } from "bullmq";

const queue = new Queue(process.env.QUEUE, { connection: { url: process.env.REDIS_URL } });
for (const body of process.argv.slice(2)) await queue.add("debit", JSON.parse(body), { removeOnFail: true });
await queue.close();
