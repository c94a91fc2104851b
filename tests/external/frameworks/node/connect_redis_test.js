// connect-redis: log in at one endpoint, be known at the other, log out.
const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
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
  app.post("/visit", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    response.send(request.session.name);
  });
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

  const { CUT, HEAL } = process.env;
  if (CUT) execSync(CUT);
  await fetch(`${here.url}/logout`, { method: "POST", headers });
  assert.equal(await name(here), "nobody");

  if (CUT) {
    for (let visit = 0; visit < 3; visit++) {
      const response = await fetch(`${there.url}/visit`, { method: "POST", headers });
      assert.equal(await response.text(), "ada");
    }
    execSync(HEAL);
    assert.deepEqual([await name(here), await name(there)], ["nobody", "nobody"]);
  }

  for (const { client, server } of [here, there]) {
    server.close();
    server.closeAllConnections();
    await client.quit();
  }
}

main();
