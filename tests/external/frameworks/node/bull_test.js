// Bull: results, a delayed job, retries, a failure.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const Queue = require("bull");

async function main() {
  const queue = new Queue(`queue-${randomUUID()}`, process.env.ENDPOINT);
  queue.process("add", 2, async (job) => job.data.x + job.data.y);
  queue.process("third try", async (job) => {
    if (job.attemptsMade < 2) throw new Error("try again");
    return job.attemptsMade;
  });

  assert.equal(await (await queue.add("add", { x: 4, y: 4 })).finished(), 8);

  const start = Date.now();
  assert.equal(await (await queue.add("add", { x: 1, y: 1 }, { delay: 1000 })).finished(), 2);
  assert(Date.now() - start >= 1000);

  assert.equal(await (await queue.add("third try", {}, { attempts: 3, backoff: 100 })).finished(), 2);
  await assert.rejects((await queue.add("third try")).finished(), /try again/);
  const counts = await queue.getJobCounts();
  assert.deepEqual([counts.completed, counts.failed, counts.waiting], [3, 1, 0]);

  await queue.obliterate({ force: true });
  await queue.close();
}

main();
