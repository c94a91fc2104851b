const assert = require("node:assert/strict");
const { createInterface } = require("node:readline");
const { setTimeout } = require("node:timers/promises");

/** Reads at the other endpoint until the write has arrived there. */
exports.withinASecond = async (read, expected) => {
  const deadline = Date.now() + 1000;
  while ((await read()) !== expected) {
    assert(Date.now() < deadline, `after one second not ${expected}, but ${await read()}`);
    await setTimeout(20);
  }
};

/**
 * Has each line of the input done as a command, and prints `ok` or the error.
 * @param {(name: string, key: string, item: string | undefined) => Promise<unknown>} send
 */
exports.doLines = async (send) => {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, key, item] = line.split(" ");
    console.log(await send(name, key, item).then(() => "ok", (error) => String(error).split("\n")[0]));
  }
  process.exit();
};
