// BullMQ: a worker in each of two regions takes jobs from one queue. Each job must run exactly once.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { Queue, Worker } = require("bullmq");
const IORedis = require("ioredis");

const JOBS = 500;
const CONCURRENCY = 16; // of each worker
const name = `queue-${randomUUID()}`;

async function main() {
  const endpoints = [process.env.ENDPOINT, process.env.OTHER_ENDPOINT];
  const connections = endpoints.map((url) => new IORedis(url, { maxRetriesPerRequest: null }));
  const queue = new Queue(name, { connection: connections[0] });
  const numbers = [...Array(JOBS).keys()];
  await queue.addBulk(numbers.map((number) => ({ name: "note", data: { number } })));

  const runs = connections.map(() => []);
  const workers = connections.map((connection, region) => {
    const note = async (job) => void runs[region].push(job.data.number);
    return new Worker(name, note, { connection, concurrency: CONCURRENCY, autorun: false });
  });
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  const start = performance.now();
  await new Promise((resolve, reject) => {
    let completed = 0;
    for (const worker of workers) {
      worker.on("completed", () => ++completed === JOBS && resolve());
      worker.on("error", reject);
      worker.run().catch(reject);
    }
  });
  const seconds = (performance.now() - start) / 1000;
  await Promise.all(workers.map((worker) => worker.close()));

  assert.deepEqual(runs.flat().sort((a, b) => a - b), numbers, "each job runs exactly once");
  assert(runs.every((run) => run.length > 0), "each region gets jobs");
  assert.equal(await queue.getCompletedCount(), JOBS);
  await queue.obliterate();
  await queue.close();
  await Promise.all(connections.map((connection) => connection.quit()));
  const shares = runs.map((run) => run.length).join(" + ");
  console.log(`${(JOBS / seconds).toFixed(1)} jobs a second; ${shares} jobs by 2 workers with ${CONCURRENCY} slots, each once`);
}

main();
