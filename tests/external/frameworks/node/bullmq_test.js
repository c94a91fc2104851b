// BullMQ: results, progress, a delayed job, retries, a failure, a job with children, priorities, a repeated job.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { randomUUID } = require("node:crypto");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const IORedis = require("ioredis");

const name = `queue-${randomUUID()}`;
const connection = new IORedis(process.env.ENDPOINT, { maxRetriesPerRequest: null });

async function work(job) {
  switch (job.name) {
    case "add":
      await job.updateProgress(50);
      return job.data.x + job.data.y;
    case "third try":
      if (job.attemptsMade < 2) throw new Error("try again");
      return job.attemptsMade;
    case "total":
      return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value, 0);
    default:
      throw new Error(`no work for ${job.name}`);
  }
}

async function main() {
  const queue = new Queue(name, { connection });
  const events = new QueueEvents(name, { connection });
  await events.waitUntilReady();
  const worker = new Worker(name, work, { connection, concurrency: 2 });
  const result = (job) => job.waitUntilFinished(events, 30_000);

  const progress = once(events, "progress");
  assert.equal(await result(await queue.add("add", { x: 4, y: 4 })), 8);
  assert.equal((await progress)[0].data, 50);

  const many = await queue.addBulk([1, 2, 3].map((x) => ({ name: "add", data: { x, y: x }, opts: { priority: x } })));
  assert.deepEqual(await Promise.all(many.map(result)), [2, 4, 6]);

  const start = Date.now();
  assert.equal(await result(await queue.add("add", { x: 1, y: 1 }, { delay: 1000 })), 2);
  assert(Date.now() - start >= 1000);

  const retried = await queue.add("third try", {}, { attempts: 3, backoff: { type: "fixed", delay: 100 } });
  assert.equal(await result(retried), 2);
  await assert.rejects(result(await queue.add("unknown")), /no work for unknown/);
  assert.equal((await queue.getJobCounts("failed")).failed, 1);

  const children = [1, 2].map((x) => ({ name: "add", queueName: name, data: { x, y: x } }));
  const flow = new FlowProducer({ connection });
  const { job } = await flow.add({ name: "total", queueName: name, children });
  assert.equal(await result(job), 6);

  const runs = new Promise((resolve) => {
    let count = 0;
    worker.on("completed", (job) => job.repeatJobKey && ++count === 2 && resolve());
  });
  await queue.upsertJobScheduler("often", { every: 200 }, { name: "add", data: { x: 1, y: 1 } });
  await runs;
  await queue.removeJobScheduler("often");

  await worker.close();
  await queue.obliterate({ force: true });
  await Promise.all([events.close(), queue.close(), flow.close()]);
  await connection.quit();
}

main();
