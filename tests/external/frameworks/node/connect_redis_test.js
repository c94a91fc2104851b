// connect-redis: log in at one endpoint, be known at the other, log out.
const assert = require("node:assert/strict");
const { once } = require("node:events");
// By its folder, because its name is only for `import`, which ignores NODE_PATH.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis`);
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");
const { withinASecond } = require("./harness");

async function application(endpoint) {
  const client = await createClient({ url: endpoint }).connect();
  const app = express();
  app.use(session({ store: new RedisStore({ client }), secret: "secret", resave: false, saveUninitialized: false }));
  app.post("/login/:name", (request, response) => {
    request.session.name = request.params.name;
    response.send("welcome");
  });
  app.get("/", (request, response) => response.send(request.session.name ?? "nobody"));
  app.post("/logout", (request, response) => request.session.destroy(() => response.send("bye")));
  const server = app.listen(0, "localhost");
  await once(server, "listening");
  return { client, server, url: `http://localhost:${server.address().port}` };
}

async function main() {
  const here = await application(process.env.ENDPOINT);
  const there = await application(process.env.OTHER_ENDPOINT);
  const login = await fetch(`${here.url}/login/ada`, { method: "POST" });
  const headers = { cookie: login.headers.get("set-cookie").split(";")[0] };
  const name = async ({ url }) => (await fetch(url, { headers })).text();

  assert.equal(await name(here), "ada");
  await withinASecond(() => name(there), "ada");
  await fetch(`${here.url}/logout`, { method: "POST", headers });
  assert.equal(await name(here), "nobody");

  for (const { client, server } of [here, there]) {
    server.close();
    server.closeAllConnections();
    await client.quit();
  }
}

main();
