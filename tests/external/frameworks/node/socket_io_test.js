// socket.io with its Redis adapter: two servers, one at each endpoint, send to each other's clients.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { withinASecond } = require("./harness");

async function start(endpoint) {
  const publisher = await createClient({ url: endpoint }).connect();
  const subscriber = await publisher.duplicate().connect();
  const server = new Server(0, { adapter: createAdapter(publisher, subscriber) });
  server.on("connection", (socket) => socket.on("join", (room, done) => done(socket.join(room))));
  const client = io(`http://localhost:${server.httpServer.address().port}`);
  await once(client, "connect");
  const close = () => Promise.all([client.close(), server.close(), publisher.quit(), subscriber.quit()]);
  return { server, client, close };
}

async function main() {
  const here = await start(process.env.ENDPOINT);
  const there = await start(process.env.OTHER_ENDPOINT);
  // Another region must first learn of the subscriptions.
  for (const { server } of [here, there]) {
    await withinASecond(() => server.of("/").adapter.serverCount(), 2);
  }

  const heard = [here, there].map(({ client }) => once(client, "news"));
  here.server.emit("news", "hello", Buffer.from([0, 255]));
  for (const [text, bytes] of await Promise.all(heard)) {
    assert.equal(text, "hello");
    assert.deepEqual([...bytes], [0, 255]);
  }

  await there.client.emitWithAck("join", "room");
  const inRoom = once(there.client, "room news");
  here.server.to("room").emit("room news", 1);
  assert.deepEqual(await inRoom, [1]);

  assert.equal((await here.server.fetchSockets()).length, 2);
  there.server.on("question", (answer) => answer("yes"));
  assert.deepEqual(await here.server.serverSideEmitWithAck("question"), ["yes"]);

  await Promise.all([here.close(), there.close()]);
}

main();
