// Does each line as a write with ioredis: as a cluster client, or an ordinary one.
const { Cluster, Redis } = require("ioredis");
const { doLines } = require("./harness.js");

const [mode, ...addresses] = process.argv.slice(2);
const urls = addresses.map((address) => `redis://${address}`);
const client = mode === "cluster" ? new Cluster(urls) : new Redis(urls[0]);
client.on("error", (error) => console.error(String(error)));
doLines((name, key, item) => (name === "INCR" ? client.incr(key) : client.rpush(key, item)));
