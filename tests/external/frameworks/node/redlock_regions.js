// Redlock: clients in two regions compete for one lock. Its holder counts with a read and a write, which only the lock keeps apart.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const IORedis = require("ioredis");
const { default: Redlock } = require("redlock");

const CLIENTS = 2; // in each region
const TURNS = 10; // of each client
const name = `lock-${randomUUID()}`;
let holders = 0;

async function takeTurns(redis) {
  const redlock = new Redlock([redis], { retryCount: -1, retryDelay: 20, retryJitter: 20 });
  for (let turn = 0; turn < TURNS; turn++) {
    const lock = await redlock.acquire([name], 30_000);
    assert.equal(++holders, 1, "the lock is held twice");
    await redis.set(`${name}:count`, Number(await redis.get(`${name}:count`)) + 1);
    holders--;
    await lock.release();
  }
}

async function main() {
  const endpoints = [process.env.ENDPOINT, process.env.OTHER_ENDPOINT];
  const clients = endpoints.flatMap((url) => Array.from({ length: CLIENTS }, () => new IORedis(url)));
  await Promise.all(clients.map((redis) => redis.ping()));
  const start = performance.now();
  await Promise.all(clients.map(takeTurns));
  const seconds = (performance.now() - start) / 1000;

  const turns = clients.length * TURNS;
  for (const redis of clients) assert.equal(Number(await redis.get(`${name}:count`)), turns);
  await clients[0].del(`${name}:count`);
  await Promise.all(clients.map((redis) => redis.quit()));
  console.log(`${(turns / seconds).toFixed(1)} locks a second; ${turns} by ${clients.length} clients, never held twice`);
}

main();
