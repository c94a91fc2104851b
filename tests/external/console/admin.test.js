// Uses the console as an administrator, and below the path of a proxy. `cargo test-all --test process cli::console` runs this.
// With SHOTS=FOLDER, it also checks each view on a desktop and saves its pictures.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { connect } from "node:tls";
import { DESKTOP, PHONE, faults, launch, open, show } from "./browser.js";
import { dev, secure, until } from "./cluster.js";

// console.test.js may look for ports at the same time.
process.env.STERNA_PORT_OFFSET = String(Number(process.env.STERNA_PORT_OFFSET ?? 24000) + 400);

let browser, cluster, page, errors, server, base;

before(async () => (browser = await launch()));
after(() => browser.close());

const press = (name) => page.getByRole("button", { name, exact: true }).click();
const sees = (text, within = page) => within.getByText(text, { exact: true }).first().waitFor();
const field = (label) => page.getByRole("dialog").getByLabel(label);
const row = (table, name) => page.getByRole("group", { name: table, exact: true }).getByRole("row", { name });
const isBlocked = async () => assert.equal(await page.locator("dialog form:invalid").count(), 1);

async function confirm(verb) {
  await press(verb);
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** A test that also fails if the browser logs any error but the expected one, or leaves the path of the proxy. */
function scenario(name, steps, expected) {
  test(name, async () => {
    await steps();
    assert.deepEqual(errors.splice(0).filter((error) => !error.startsWith(`request to ${base}/`) && !expected?.test(error)), []);
  });
}

async function isAccessible(name) {
  const { SHOTS } = process.env;
  for (const size of SHOTS ? [DESKTOP, PHONE] : [PHONE]) {
    await page.setViewportSize(size);
    if (SHOTS) await page.screenshot({ path: join(SHOTS, `admin-${name}-${size.width}.png`) });
    assert.deepEqual(await faults(page), []);
  }
}

/** Starts a web server, and returns its address. */
async function serve(handler) {
  server = createServer(handler).listen(Number(new URL(cluster.url).port) + 1, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

async function stop() {
  await page?.close();
  server?.close();
  await cluster.stop();
}

describe("a development cluster below the path of a proxy", () => {
  const redis = (command, keyspace) => cluster.post("/v1/dev/redis/moon", { command, keyspace });
  const settings = async (name) => JSON.parse(await cluster.run("keyspace", "list", "--json")).keyspaces.find((it) => it.name === name);

  before(async () => {
    cluster = await dev(readFileSync(new URL("topology.toml", import.meta.url), "utf8"));
    const origin = await serve((incoming, response) => {
      const { url, method, headers } = incoming;
      if (!url.startsWith("/ui/db/")) return response.writeHead(404).end();
      const forwarded = request(cluster.url + url.slice("/ui/db".length), { method, headers }, (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
      incoming.pipe(forwarded).on("error", () => response.destroy());
    });
    base = `${origin}/ui/db`;
    ({ page, errors } = await open(browser, `${base}/ui`));
  });
  after(stop);

  scenario("the page works with and without a trailing slash", async () => {
    for (const path of ["/", "/ui/", "/ui"]) {
      await page.goto(base + path);
      await page.getByRole("heading", { name: "Overview" }).waitFor();
      await page.locator(".brand img").evaluate((image) => image.decode());
    }
  });

  scenario("a new keyspace appears in the summary, and a mistake stays in the form", async () => {
    await show(page, "Keyspaces");
    await press("New keyspace");
    await field("Name").fill("jobs");
    await field("Size limit").fill("much");
    await press("Create");
    await page.getByRole("alert").getByText("is not a size").waitFor();
    await isAccessible("new-keyspace");
    await field("Size limit").fill("20kB");
    await confirm("Create");
    await row("Summary", /jobs.*20 kB/).waitFor();
    assert.deepEqual(await page.locator(".card").first().locator("tbody th").allTextContents(), ["default", "redis", "cache", "strong", "jobs"]);
  }, /status of 400/);

  scenario("a region with a full keyspace is not healthy, and its nodes show their processor use", async () => {
    await until("the keyspace is full", async () => (await redis(`SETRANGE ${Math.random()} 7000 x`, "jobs")).includes("OOM"));
    await assert.rejects(cluster.post("/v1/keys/jobs", { key: "k", part: "value", new: ["v"] }), /"unavailable"/);
    await sees("Full", row("Summary", "jobs"));
    await isAccessible("keyspaces");
    await show(page, "Regions");
    await sees("Keyspace full", page.locator(".heading"));
    if (process.platform === "linux") await page.locator("[data-label=CPU]", { hasText: /^\d+ %/ }).waitFor();
    await show(page, "Overview");
    assert.equal(await page.getByText("Healthy").count(), 0);
  });

  scenario("a change asks before it evicts, and keeps that of a colleague", async () => {
    await show(page, "Keyspaces");
    await press("Change jobs");
    await cluster.post("/v1/keyspaces/jobs", { ttl_s: 3600 });
    await field("When full").selectOption("allkeys-lru");
    await isBlocked();
    await isAccessible("change-keyspace");
    await field("I understand").check();
    await confirm("Save");
    await sees("allkeys-lru", row("Summary", "jobs"));
    const { max_bytes, ttl_s } = await settings("jobs");
    assert.deepEqual([max_bytes, ttl_s], [20000, 3600]);
  });

  scenario("a keyspace gets a priority, and a region shows the cap of its link", async () => {
    await cluster.run("cap", "set", "us-east", "moon", "--mbit", "50");
    await show(page, "Regions");
    await row("Replication", /us-east → moon.*cap 50 Mbit/).waitFor();
    await isAccessible("replication");

    await show(page, "Keyspaces");
    await press("Change jobs");
    await field("Priority").selectOption("high");
    await confirm("Save");
    assert.equal((await settings("jobs")).priority, "high");
  });

  scenario("a strong keyspace is led from the chosen region", async () => {
    await press("New keyspace");
    await field("Name").fill("locks");
    await field("Kind").selectOption("lww");
    await field("Strong").check();
    await field("Led from").selectOption("moon");
    await confirm("Create");
    await sees("Strong, HTTP", row("Summary", "locks"));
    assert.deepEqual((await settings("locks")).regions, ["moon", "us-east", "eu-west"]);
  });

  scenario("a node outside says where a confined keyspace can be seen", async () => {
    const hidden = "Keyspace patients is confined. Its data can be seen only in eu-west, moon: open the console of a node there.";
    await press("New keyspace");
    await field("Name").fill("patients");
    await field("us-east").uncheck();
    await confirm("Create");
    await sees("confined", row("Summary", "patients"));
    await sees(hidden);
    await isAccessible("confined");

    await page.getByRole("link", { name: "Browse keys of patients" }).click();
    await page.getByRole("heading", { name: "Keys", exact: true }).waitFor();
    await sees(hidden);
    await show(page, "Activity");
    await sees(hidden);

    await show(page, "Keyspaces");
    await press("Change patients");
    await field("Confined").uncheck();
    await isBlocked();
    await field("I understand").check();
    await confirm("Save");
    assert.equal((await settings("patients")).confined, false);
  });

  scenario("a drop needs the name of the keyspace", async () => {
    await cluster.run("token", "create", "--name", "worker", "--read", "--keyspace", "jobs", "--keyspace", "cache");
    await press("Drop jobs");
    await field("Type its name").fill("job");
    await isBlocked();
    await isAccessible("drop-keyspace");
    await field("Type its name").fill("jobs");
    await confirm("Drop");
    await row("Summary", "jobs").waitFor({ state: "detached" });
  });

  test("a token with a dropped keyspace still gets other limits and a new secret", async () => {
    const { worker } = (await (await fetch(`${cluster.url}/v1/tokens`)).json()).tokens;
    const limited = { ...worker, requests_per_second: 5 };
    const rotated = { ...limited, hash: "new" };
    await cluster.post("/v1/tokens", { name: "worker", replaces: worker, token: limited });
    await cluster.post("/v1/tokens", { name: "worker", replaces: limited, token: rotated });
    // This fails if the token has been led to its other keyspace.
    await cluster.post("/v1/tokens", { name: "worker", replaces: rotated, token: rotated });
  });

  scenario("a change of regions does not undo that of a colleague", async () => {
    await press("Change locks");
    await until("the colleague's change is taken", () => cluster.post("/v1/keyspaces/locks", { regions: ["eu-west", "moon", "us-east"] }));
    await until("the node has it", async () => (await settings("locks")).regions[0] === "eu-west");
    await field("Led from").selectOption("us-east");
    await press("Save");
    await page.getByText("Its regions have changed meanwhile").waitFor();
    await confirm("Cancel");
  });

  scenario("the activity has the changes, and the flushes and slow commands of another region", async () => {
    await redis("CONFIG SET slowlog-log-slower-than 0");
    await redis("SET page <b>slow</b>", "cache");
    for (const command of ["SET gone 1", "FLUSHDB"]) await cluster.post("/v1/dev/redis/moon", { command, keyspace: "cache", database: 9 });
    await show(page, "Activity");
    await row("Flushes and deleted tables", /cache.*FLUSHDB of database 9 in moon/).waitFor();
    await row("Changes", /(drop|remove) keyspace jobs/).waitFor();
    assert.equal(await row("Changes", /complete|command/).count(), 0);
    await row("Slow commands", /moon-1.*cache.*SET page <b>slow<\/b>/).waitFor();
    await isAccessible("activity");
  });

  scenario("a revocation and a confinement during a cut name the region that lacks them", async () => {
    await cluster.run("token", "create", "--name", "leaked", "--read");
    await cluster.run("keyspace", "create", "people", "--regions", "us-east", "--confined=false");
    await cluster.run("link", "cut", "moon");

    await show(page, "Tokens");
    await press("Revoke leaked");
    await press("Revoke");
    await sees("Region moon: moon-1");
    await isAccessible("unconfirmed");
    await confirm("Close");

    await show(page, "Keyspaces");
    await press("Change people");
    await field("Confined").check();
    await field("I understand").check();
    await press("Save");
    await sees("Region moon: moon-1");
    await confirm("Close");

    await show(page, "Overview");
    await page.getByText("Region moon has not confirmed change").waitFor();
    await cluster.run("link", "heal");
  });
});

describe("a node with TLS and tokens", () => {
  let admin, secret;
  const call = (token, path, data) => page.request.fetch(cluster.url + path, { method: data ? "POST" : "GET", data, headers: { Authorization: `Bearer ${token}` } });
  const status = async (...args) => (await call(...args)).status();
  const stored = async () => (await (await call(admin, "/v1/tokens")).json()).tokens;

  async function signIn(token) {
    await page.getByLabel("Token", { exact: true }).fill(token);
    await press("Sign in");
  }

  before(async () => {
    cluster = await secure();
    admin = await cluster.run("token", "create", "--name", "grace", "--admin", "--expires", "12h");
    ({ page, errors } = await open(browser, cluster.url, { colorScheme: "dark" }));
  });
  after(stop);

  scenario("an administrator signs in, and creates a token that is shown once", async () => {
    await sees("--admin");
    await signIn(admin);
    await show(page, "Tokens");
    await press("New token");
    await field("Name").fill("shop");
    await field("Permissions").selectOption("Read and write data");
    await field("default").check();
    await field("redis").check();
    await field("Key prefix").fill("shop:");
    await isAccessible("new-token");
    await press("Create");
    secret = await page.getByRole("textbox", { name: "Secret" }).inputValue();
    await isAccessible("secret");
    await confirm("Done");
    await sees("default, redis", row("Tokens", "shop"));
    assert.ok(!(await page.content()).includes(secret));
    assert.deepEqual([await status(secret, "/v1/kv/default/shop:a"), await status(secret, "/v1/kv/default/a")], [404, 403]);
  });

  scenario("other limits keep the secret, and other rights need a new one", async () => {
    const first = (await stored()).shop;
    await press("Change shop");
    await field("Expires").selectOption("In 30 days");
    await field("Requests/s").fill("500");
    await confirm("Save");
    await row("Tokens", /in 30 d.*500/).waitFor();
    await isAccessible("tokens");
    assert.equal(await status(secret, "/v1/kv/default/shop:a"), 404);

    const second = (await stored()).shop;
    const refusal = async (replaces, token) => (await call(admin, "/v1/tokens", { name: "shop", replaces, token })).text();
    assert.match(await refusal(first, first), /changed or revoked meanwhile/);
    assert.match(await refusal(second, { ...second, prefix: "x" }), /needs a new secret/);

    await press("Change shop");
    await field("Replace the secret").check();
    await field("Key prefix").fill("");
    await isBlocked();
    await field("I understand").check();
    await isAccessible("change-token");
    await press("Save");
    const old = secret;
    secret = await page.getByRole("textbox", { name: "Secret" }).inputValue();
    await confirm("Done");
    await show(page, "Activity");
    await row("Changes", /grace.*replace token shop/).waitFor();
    assert.deepEqual([await status(old, "/v1/kv/default/a"), await status(secret, "/v1/kv/default/a")], [401, 404]);
    assert.deepEqual({ ...(await stored()).shop, hash: "" }, { ...second, hash: "", prefix: null });
  });

  scenario("other users get none of the administrators' data", async () => {
    const ca = readFileSync(join(cluster.directory, "certs/ca.pem"));
    const client = connect({ host: "127.0.0.1", port: Number(new URL(cluster.url).port) + 10, ca }).resume();
    client.write(`AUTH ${admin}\r\nCONFIG SET slowlog-log-slower-than 0\r\nSET a payroll\r\nQUIT\r\n`);
    const seesCommand = async (token) => (await (await call(token, "/v1/cluster/keyspaces")).text()).includes("payroll");
    await until("the command is in the slow log", () => seesCommand(admin));
    assert.equal(await seesCommand(secret), false);

    await press("Sign out grace");
    await signIn(secret);
    await show(page, "Keyspaces");
    await row("Summary", "default").waitFor();
    assert.equal(await page.getByText(/^(Tokens|Activity|New keyspace|Change|Drop)$/).count(), 0);
    for (const path of ["/v1/tokens", "/v1/topology", "/v1/keyspaces"]) assert.equal(await status(secret, path), 403);
    await press("Sign out shop");
  });

  scenario("a token is revoked only after a question", async () => {
    await signIn(admin);
    await show(page, "Tokens");
    await press("Revoke shop");
    await confirm("Cancel");
    assert.equal(await status(secret, "/v1/cluster"), 200);
    await press("Revoke shop");
    await confirm("Revoke");
    await row("Tokens", "shop").waitFor({ state: "detached" });
    assert.equal(await status(secret, "/v1/cluster"), 401);
  });

  test("a foreign page can use neither the token nor the certificate in a browser", async () => {
    const foreign = await serve((_, response) => response.setHeader("content-type", "text/html").end());
    const path = join(cluster.directory, "certs/ada");
    const certified = await open(browser, cluster.url, { clientCertificates: [{ origin: cluster.url, certPath: `${path}.pem`, keyPath: `${path}.key` }] });
    for (const [tab, refusal] of [[page, 401], [certified.page, 403]]) {
      await show(tab, "Tokens");
      await tab.goto(foreign);
      const url = `${cluster.url}/v1/tokens`;
      const body = JSON.stringify({ name: "foreign", token: { hash: "", permissions: [] } });
      const send = ([url, body]) => void fetch(url, { method: "POST", body, mode: "no-cors", credentials: "include" });
      const [response] = await Promise.all([tab.waitForResponse(url), tab.evaluate(send, [url, body])]);
      assert.equal(response.status(), refusal);
    }
    await certified.page.close();
    assert.deepEqual(Object.keys(await stored()), ["grace"]);
  });
});
