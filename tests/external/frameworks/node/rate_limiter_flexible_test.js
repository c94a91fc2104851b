// rate-limiter-flexible: three requests pass, the fourth is refused; penalty, reward, block, delete.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const IORedis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");

async function main() {
  const storeClient = new IORedis(process.env.ENDPOINT, { enableOfflineQueue: false });
  await new Promise((resolve) => storeClient.once("ready", resolve));
  const limiter = new RateLimiterRedis({ storeClient, keyPrefix: randomUUID(), points: 3, duration: 60 });

  for (const remaining of [2, 1, 0]) {
    assert.equal((await limiter.consume("ada")).remainingPoints, remaining);
  }
  const refused = await limiter.consume("ada").catch((reason) => reason);
  assert.equal(refused.consumedPoints, 4);
  assert(refused.msBeforeNext > 0 && refused.msBeforeNext <= 60_000);

  await limiter.reward("ada", 2);
  assert.equal((await limiter.get("ada")).consumedPoints, 2);
  await limiter.penalty("ada", 1);
  assert.equal((await limiter.get("ada")).consumedPoints, 3);
  assert(await limiter.delete("ada"));
  assert.equal(await limiter.get("ada"), null);
  await limiter.block("bob", 60);
  const blocked = await limiter.consume("bob").catch((reason) => reason);
  assert(blocked.msBeforeNext > 50_000);
  await storeClient.quit();
}

main();
