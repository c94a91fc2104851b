// Does each line as a write with the cluster client of node-redis.
const { createCluster } = require("redis");
const { doLines } = require("./harness.js");

const rootNodes = process.argv.slice(3).map((address) => ({ url: `redis://${address}` }));
const client = createCluster({ rootNodes });
client.on("error", (error) => console.error(String(error)));
client.connect().then(() => doLines((name, key, item) => (name === "INCR" ? client.incr(key) : client.rPush(key, item))));
