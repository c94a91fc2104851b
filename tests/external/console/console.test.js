// Uses the console in a browser, against real nodes. `cargo test-all --test process cli::console` runs this.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { DESKTOP, PHONE, faults, launch, open, show } from "./browser.js";
import { dev, secure, until } from "./cluster.js";

const KEY = `<script>alert(1)</script>"><img src=x onerror=alert(2)>`;
const VALUE = `"><img src=x onerror=alert(3)><script>alert(4)</script>`;
const SIBLINGS = `[[keyspace]]\nname = "siblings"\nmerge = "siblings"\nreplication = 1\n`;
const TABLES = `[[keyspace]]\nname = "tables"\nmerge = "tables"\nconflicts_kept_s = 600\n`;

let browser, cluster, page, errors;

before(async () => (browser = await launch()));
after(() => browser.close());

const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
const sees = (text, within = page) => within.getByText(text, { exact: true }).first().waitFor();
const copy = (region) => page.locator(".copy", { has: page.getByRole("heading", { name: region }) });
const label = (link) => page.locator(`[data-link="${link}"]`);
const element = (text) => page.locator(".parts li", { has: page.getByText(text, { exact: true }) }).first();
/** The reply to a command of an application. */
const application = async (command, keyspace) => JSON.parse(await cluster.post("/v1/dev/redis/us-east", { command, keyspace })).text;

/** A test that also fails if the browser logs an error. */
function scenario(name, steps) {
  test(name, async () => {
    await steps();
    assert.deepEqual(errors.splice(0), []);
  });
}

async function isAccessible() {
  assert.deepEqual(await faults(page), []);
}

async function openKey(keyspace, key) {
  await show(page, "Keys");
  await page.getByLabel("Keyspace").selectOption(keyspace);
  await page.getByLabel("Prefix, pattern or key").fill(key);
  await press("Open key");
  await page.getByRole("heading", { name: key, exact: true }).waitFor();
}

/** Fills in the dialog, and submits it. */
async function submit(fields = {}) {
  for (const [name, text] of Object.entries(fields)) await page.getByRole("dialog").getByLabel(name).fill(text);
  // On a busy machine, a link may be down for a moment.
  for (const box of await page.locator("dialog .caution input").all()) await box.check();
  await page.locator("dialog .primary").click();
}

async function isSaved(fields) {
  await submit(fields);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function isRefused(fields) {
  await submit(fields);
  await page.getByRole("dialog").getByText("Nothing was written").waitFor();
  await press("Cancel");
  assert.deepEqual(errors.splice(0).filter((error) => !error.includes("412")), []);
}

async function finds(text, keys) {
  await page.getByLabel("Prefix, pattern or key").fill(text);
  await press("Search");
  await until(`${text} is found`, async () => assert.deepEqual((await page.locator(".key-list .data").allInnerTexts()).sort(), keys.toSorted()) ?? true);
}

async function type(region, command, reply) {
  await page.getByLabel(`Redis command in ${region}`).fill(command);
  await page.keyboard.press("Enter");
  await sees(reply, page.getByRole("log", { name: region }));
}

describe("a development cluster", () => {
  before(async () => {
    cluster = await dev(readFileSync(new URL("topology.toml", import.meta.url), "utf8") + SIBLINGS + TABLES);
    ({ page, errors } = await open(browser, cluster.url));
  });
  after(async () => {
    await page.close();
    await cluster.stop();
  });

  scenario("a cache shows its size against its limit", async () => {
    await cluster.run("put", "--keyspace", "cache", "page", "x".repeat(9932));
    await show(page, "Keyspaces");
    await sees("allkeys-lru", page.locator(".facts div", { hasText: "Eviction" }));
    await sees("50 %", page.getByRole("group", { name: "Use of cache" }).getByRole("row", { name: "moon" }));
  });

  scenario("regions race for a lock in a strong keyspace, which shows its leader and its costs", async () => {
    await show(page, "Keyspaces");
    await sees("us-east", page.locator(".facts div", { hasText: "Led from" }));
    const moon = page.getByRole("group", { name: "Writes to strong" }).getByRole("row", { name: "moon" });
    const cost = await until("a write has a cost", async () => /(\d+) ms/.exec(await moon.innerText())[1]);
    assert.ok(Number(cost) >= 40, "two round trips");
    await sees("Goes on, and loses nothing", moon);
    await isAccessible();

    await show(page, "Playground");
    await press("Race for a lock");
    const replies = () => page.locator(".log div div", { hasText: "NX" }).locator("pre:last-child").allInnerTexts();
    await until("one region has the lock", async () => (await replies()).sort().join() === "(nil),(nil),OK");
    await type("moon", "INCRBY stock 5", "(integer) 5");
    await type("eu-west", "DECR stock", "(integer) 4");
    for (const region of ["us-east", "eu-west", "moon"]) {
      await type(region, "AUTH default x", "> AUTH default x");
      await type(region, "EXISTS stock", "(integer) 0");
    }
    await openKey("strong", "stock");
    await sees("4", copy("moon"));
    await sees("All regions agree");
    assert.doesNotMatch(await page.locator(".key").innerText(), /in \*/);
    await press("Delete key");
    await submit();
    await sees("The key does not exist here.", copy("moon"));
    await show(page, "Overview");
  });

  scenario("the stages of a write show the link on the overview, and only the way to the reply for a region", async () => {
    const stage = (name) => page.getByRole("list", { name: "Stages" }).getByRole("listitem").filter({ hasText: name });
    const shows = (what, check) =>
      until(what, async () => {
        await cluster.post("/v1/dev/redis/us-east", { command: "INCR timed" });
        return check();
      });
    const crossing = await shows("a change has crossed a link", async () => /crossing ([\d.]+) ms/.exec((await stage("crossing").allInnerTexts())[0])[1]);
    assert.ok(Number(crossing) >= 9, "half of the round trip");
    await page.locator(".stage-bar").getByTitle(/^crossing/).waitFor();
    await isAccessible();
    await show(page, "Regions");
    await shows("the region has evaluated a write", () => stage("evaluating").count());
    assert.equal(await stage("crossing").count(), 0);
    await show(page, "Overview");
  });

  scenario("a key differs during a cut, and agrees after it", async () => {
    await sees("All is well");
    await isAccessible();
    await label("us-east – eu-west").click();
    await press("Cut");
    await sees("via moon", label("us-east – eu-west"));
    await label("eu-west – moon").click();
    await press("Cut");
    const lag = async () => Number(/^Cut · ([\d.]+) s$/.exec(await label("eu-west – moon").innerText())[1]);
    const first = await until("the cut shows a lag", lag);
    await until("the lag grows", async () => (await lag()) > first);
    await page.getByRole("list", { name: "Findings" }).getByText("eu-west").first().waitFor();
    await isAccessible();

    await show(page, "Playground");
    await type("us-east", "INCRBY likes 2", "(integer) 2");
    await type("eu-west", "INCRBY likes 3", "(integer) 3");
    await isAccessible();

    const redis = (region, command) => cluster.post(`/v1/dev/redis/${region}`, { command });
    await Promise.all(["us-east", "eu-west"].map((region) => redis(region, "ZADD board 10 a 9 b -inf c inf d")));
    await openKey("redis", "board");
    await page.getByText("Only the writes that made it differ").waitFor();
    assert.equal(await page.locator(".differs").count(), 0);
    assert.deepEqual(await copy("eu-west").locator(".data").allInnerTexts(), ["c", "score -inf", "b", "score 9", "a", "score 10", "d", "score inf"]);
    await Promise.all(["ZADD board 11 a", "EXPIRE board 36000"].map((command) => redis("eu-west", command)));
    await copy("us-east").locator(".differs", { hasText: "does not expire" }).waitFor();
    await sees("score 11", copy("eu-west").locator(".differs"));
    assert.equal(await copy("eu-west").getByText("same data, different writes").count(), 3);
    assert.equal(await copy("eu-west").locator(".differs").count(), 2);

    await openKey("redis", "likes");
    await sees("Regions differ");
    await sees("2", copy("us-east").locator(".differs"));
    await sees("3", copy("eu-west").locator(".differs"));
    await isAccessible();
    await press("Edit");
    await page.locator("dialog form:invalid", { hasText: /Keyspace redis.*can undo them/ }).waitFor();
    await press("Cancel");

    await show(page, "Playground");
    await press("Heal all links");
    await page.goBack();
    await sees("All regions agree");
    for (const region of ["us-east", "eu-west", "moon"]) await sees("5", copy(region));
  });

  scenario("the tour ends with the sum, by the keyboard", async () => {
    await show(page, "Overview");
    await page.getByRole("link", { name: "Take the tour" }).click();
    await page.getByRole("button", { name: "Cut eu-west off" }).focus();
    for (const step of ["Cut eu-west off", "Add 3 in us-east", "Add 4 in eu-west", "Heal the links"]) {
      await page.locator(":focus:not([aria-disabled])", { hasText: step }).waitFor();
      await page.keyboard.press("Enter");
    }
    await page.getByText("3 + 4 = 7 on both sides").waitFor();
    assert.deepEqual(await page.locator(".counts dd").allInnerTexts(), ["7", "7"]);
  });

  scenario("the keyboard slows and heals a link", async () => {
    await page.locator(".map").getByRole("link").last().focus();
    for (const key of ["Tab", "ArrowRight", "Tab", "Tab"]) await page.keyboard.press(key);
    await page.locator(":focus", { hasText: "Slow" }).press("Enter");
    await sees("Behind", page.getByRole("group", { name: "Selected link" }));
    await page.keyboard.press("Tab");
    await page.locator(":focus:not([aria-disabled])", { hasText: "Heal" }).press("Enter");
    await page.keyboard.press("Escape");
    assert.match(await page.locator(":focus").getAttribute("aria-label"), / – /);
  });

  scenario("new answers leave focus, typed text and selection alone", async () => {
    const input = page.getByLabel("Redis command in moon");
    await input.fill("GET lik");
    await page.keyboard.press("Shift+ArrowLeft");
    await cluster.post("/v1/dev/load", { running: true });
    await sees("Stop load");
    await page.keyboard.type("kes");
    assert.equal(await input.inputValue(), "GET likes");
    await press("Stop load");
  });

  scenario("a hidden tab asks for nothing", async () => {
    const setHidden = (value) =>
      page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, value);
    await setHidden(true);
    await assert.rejects(page.waitForRequest(/v1/, { timeout: 2500 }));
    await Promise.all([page.waitForRequest(/v1/), setHidden(false)]);
  });

  scenario("keys and values stay text, and can be edited and deleted", async () => {
    await cluster.run("put", KEY, VALUE);
    await show(page, "Keys");
    assert.equal(await page.getByLabel("Keyspace").inputValue(), "redis");
    await page.getByLabel("Keyspace").selectOption("default");
    await page.getByLabel("Prefix, pattern or key").fill("<script>");
    await press("Search");
    await page.getByRole("link", { name: KEY }).click();
    await sees(KEY, page.locator(".key"));
    await sees(VALUE, copy("moon"));
    await press("Edit");
    assert.equal(await page.getByLabel("Value").inputValue(), VALUE);
    assert.equal(await page.locator("body script, img[src=x]").count(), 0);
    await isAccessible();
    await page.getByLabel("Value").fill("milk");
    await submit();
    await sees("milk", copy("moon"));
    await press("Delete key");
    await submit();
    await sees("The key does not exist here.", copy("moon"));
  });

  scenario("an edit keeps all digits of a counter, and the time to live", async () => {
    await cluster.run("counter", "add", "large", "9007199254740993");
    await openKey("default", "large");
    await sees("9007199254740993", copy("us-east"));
    await press("Edit");
    await page.getByRole("textbox", { name: "Counter" }).fill("9007199254740995");
    await submit();
    await sees("9007199254740995", copy("us-east"));

    for (const command of ["HSET user name Ada city London", "EXPIRE user 36000"]) await cluster.post("/v1/dev/redis/us-east", { command });
    await openKey("redis", "user");
    await press("Edit", copy("us-east").getByRole("listitem").filter({ hasText: "Ada" }));
    await page.getByLabel("Value").fill("Grace");
    await submit();
    await press("Remove", copy("us-east").getByRole("listitem").filter({ hasText: "London" }));
    await submit();
    await sees("hash · expires in 10 h", copy("us-east"));
    await sees("Grace", copy("us-east"));
  });

  scenario("a button stays with its element, and an unknown keyspace opens no other", async () => {
    await application("RPUSH queue j1 j2 j3");
    await openKey("redis", "queue");
    await element("j2").getByText("Remove").focus();
    await application("LPOP queue");
    await element("j1").waitFor({ state: "detached" });
    assert.equal(await element("j2").locator(":focus").count(), 1);
    await page.evaluate(() => (location.hash = "#/keys/dropped/large"));
    await sees("There is no keyspace dropped that you may read.");
  });

  scenario("a table shows its indexes, pages of items, the items of one partition key, and those that lost", async () => {
    const call = async (operation, body, url = cluster.url) => {
      const response = await fetch(url, { method: "POST", headers: { "X-Amz-Target": `DynamoDB_20120810.${operation}` }, body: JSON.stringify({ TableName: "orders", ...body }) });
      assert.ok(response.ok, await response.text());
    };
    const key = (AttributeName) => [{ AttributeName, KeyType: "HASH" }];
    await call("CreateTable", {
      BillingMode: "PAY_PER_REQUEST",
      KeySchema: key("id"),
      AttributeDefinitions: ["id", KEY].map((AttributeName) => ({ AttributeName, AttributeType: "S" })),
      GlobalSecondaryIndexes: [{ IndexName: "other", KeySchema: key(KEY), Projection: { ProjectionType: "ALL" } }],
    });
    await Promise.all([KEY, ...Array(26).keys()].map((id) => call("PutItem", { Item: { id: { S: String(id) }, total: { N: "12345678901234567890.5" } } })));
    await show(page, "Tables");
    await page.getByRole("link", { name: "orders" }).click();
    await sees(`${KEY} (S)`);
    await press("Next");
    await sees("Page 2: 2 items");
    await page.getByLabel("Partition key").fill(KEY);
    await press("Search");
    for (const text of ["Page 1: 1 item", JSON.stringify(KEY), "total: 12345678901234567890.5"]) await sees(text);

    const [us, eu] = Object.values(cluster.urls);
    await call("DescribeTable", {}, eu);
    await cluster.run("link", "cut", "eu-west", "--endpoint", us);
    await call("PutItem", { Item: { id: { S: "<b>" } } }, us);
    await call("DeleteItem", { Key: { id: { S: "<b>" } } }, eu);
    await cluster.run("link", "heal", "--endpoint", us);
    await until("the conflict is kept", async () => (await (await fetch(`${us}/v1/conflicts/tables`)).json()).conflicts.length > 0);
    await press("Search");
    await sees('id: "<b>"', page.locator(".lost-items"));
    await isAccessible();
  });

  for (const keyspace of ["redis", "strong"]) {
    const run = (command) => application(command, keyspace);

    scenario(`an edit races with an application that renews the time to live, in ${keyspace}`, async () => {
      for (const command of ["HSET s a 1 b 2", "EXPIRE s 600"]) await run(command);
      await openKey(keyspace, "s");
      await press("Edit", element("a"));
      await run("EXPIRE s 36000");
      let [isBusy, b] = [true, 2];
      const busy = async () => {
        while (isBusy) assert.equal(await run("HINCRBY s b 1"), `(integer) ${++b}`);
      };
      await Promise.all([busy(), isSaved({ Value: "mine" }).finally(() => (isBusy = false))]);
      assert.ok(Number(/\d+/.exec(await run("TTL s"))) > 600);
      await press("Edit", element("mine"));
      await run("HSET s a theirs");
      await isRefused({ Value: "lost" });
      assert.equal(await run("HGET s a"), `"theirs"`);
    });

    scenario(`a popped job stays popped, and a new one is not deleted, in ${keyspace}`, async () => {
      await run("RPUSH jobs mail mail report");
      await openKey(keyspace, "jobs");
      await press("Edit", element("mail"));
      await run("LPOP jobs");
      await isRefused({ Value: "again" });
      await press("Edit", element("report"));
      await run("LPOP jobs");
      await isSaved({ Value: "invoice" });
      assert.equal(await run("LRANGE jobs 0 -1"), `1) "invoice"`);
      await press("Delete key");
      await run("RPUSH jobs new");
      await isRefused();
      await press("Delete key");
      assert.equal(await run("RPUSH jobs newer"), "(integer) 3");
      await page.getByLabel("Also if it has changed").check();
      await isSaved();
      assert.equal(await run("EXISTS jobs"), "(integer) 0");
    });
  }

  test("an edit whose answer a proxy has lost is not reported as cancelled or refused", async () => {
    await application("SET lost before");
    await openKey("redis", "lost");
    await press("Edit", element("before"));
    let hold;
    const held = new Promise((resolve) => (hold = resolve));
    await page.route("**/v1/keys/redis", hold, { times: 1 });
    await submit({ Value: "after" });
    const route = await held;
    await route.fetch();
    assert.ok(await page.getByRole("button", { name: "Cancel" }).isDisabled());
    for (const key of ["Escape", "Escape"]) await page.keyboard.press(key);
    await route.fulfill({ status: 504 });
    await page.getByText("The change may still have been made").waitFor();
    await submit();
    await page.getByText("Your earlier attempt may have succeeded").waitFor();
    await press("Cancel");
    assert.deepEqual(errors.splice(0).filter((error) => !/status of (412|504)/.test(error)), []);
  });

  scenario("an edit replaces only the siblings that it has shown, and a value gets a time to live", async () => {
    const put = (body) => fetch(`${cluster.url}/v1/kv/siblings/cart`, { method: "PUT", body });
    await put("milk");
    await openKey("siblings", "cart");
    await press("Edit");
    await put("tea");
    await isRefused({ Value: "oat milk" });
    await press("Edit", element("tea"));
    await isSaved({ Value: "both" });
    await press("Time to live", element("both"));
    await isAccessible();
    await isSaved({ "Expires in": "10" });
    await sees("expires in 10 h", element("both"));
  });

  scenario("elements of all types are added and removed, and a key gets and loses a time to live", async () => {
    for (const [command, noun, fields, shown] of [
      ["HSET hash a 1", "field", { Field: "b", Value: "2" }, "b"],
      ["SADD set a", "member", { Member: `"\\xff"` }, `"\\xff"`],
      ["ZADD zset 1 a", "member", { Member: "b", Score: "0.1" }, "b"],
      ["RPUSH list a", "item", { Value: "b" }, "b"],
      ["XADD stream * a 1", "entry", { Field: "b", Value: "2" }, "b: 2"],
    ]) {
      await application(command);
      await openKey("redis", command.split(" ")[1]);
      await press(`Add ${noun}`);
      await isSaved(fields);
      await press("Remove", element(shown));
      await isSaved();
      await copy("us-east").getByText(shown, { exact: true }).waitFor({ state: "detached" });
    }
    for (const [hours, summary] of [["10", "stream · expires in 10 h"], ["0", "stream"]]) {
      await press("Time to live");
      await isSaved({ "Expires in": hours });
      await sees(summary, copy("us-east"));
    }
    await press("Add entry");
    await application("DEL stream");
    await isRefused({ Field: "late" });
    await application("SET mutex mine");
    await openKey("redis", "mutex");
    await press("Time to live");
    await isSaved({ "Expires in": "1" });
    await press("Time to live");
    await application("SET mutex theirs EX 600");
    await isRefused({ "Expires in": "0" });
  });

  scenario("patterns find keys, different keys look different, and the empty key opens", async () => {
    const names = [`"odd\\xff"`, "odd\\xff", "odd", `"odd\\n"`, `"odd "`];
    await application(`MSET ${[...names, `""`, ".."].map((name, index) => `${name} v${index}`).join(" ")}`);
    await finds("odd", names);
    await finds("o[a-e]d?", [names[0], names[3], names[4]]);
    await finds(names[0], [names[0]]);
    await openKey("redis", "..");
    await sees("v6");
    await openKey("redis", `""`);
    await press("Edit", element("v5"));
    await isSaved({ Value: "nameless" });
    assert.equal(await application(`GET ""`), `"nameless"`);
  });

  scenario("a long list has pages, JSON keeps its digits, and regions that agree are drawn once", async () => {
    await application(`RPUSH long ${[...Array(101).keys()].join(" ")} '{"id":9007199254740993,"to":["a,b"]}'`);
    await until("all regions have the list", async () => (await (await fetch(`${cluster.url}/v1/keys/redis/long`)).json()).agreement === "same");
    await openKey("redis", "long");
    await sees("us-east, eu-west, moon");
    assert.equal(await page.locator(".parts li").count(), 100);
    await press("Next");
    await sees("101 to 102");
    assert.equal(await page.locator(".parts .data").first().innerText(), "100");
    assert.equal(await page.locator(":focus").innerText(), "Next");
    assert.equal(await page.locator(".json").innerText(), `{\n  "id": 9007199254740993,\n  "to": [\n    "a,b"\n  ]\n}`);
    await isAccessible();
  });

  scenario("every view is accessible on a dark phone, with a region down", async () => {
    await show(page, "Playground");
    await press("Stop region", page.getByRole("group", { name: "Switches of eu-west" }));
    await sees("Stopped", page.locator(".region-cards"));
    await sees("Stopped", label("us-east – eu-west"));
    await sees("?", page.locator(".counts"));
    assert.ok(await page.getByText("3 + 4 = 7 on both sides").isVisible(), "the tour stays finished");
    await page.setViewportSize(PHONE);
    await page.emulateMedia({ colorScheme: "dark" });
    for (const view of ["Playground", "Overview", "Regions", "Keyspaces", "Keys"]) {
      await show(page, view);
      await isAccessible();
    }
    await page.setViewportSize(DESKTOP);
  });

  test("the last picture stays when the node stops answering", async () => {
    await show(page, "Overview");
    await cluster.stop();
    await sees("us-east-1 does not answer.");
    assert.ok(await label("us-east – eu-west").isVisible());
    assert.deepEqual(errors.filter((error) => !error.includes("net::ERR_")), []);
  });
});

describe("a node with access control", () => {
  before(async () => {
    cluster = await secure();
    ({ page, errors } = await open(browser, cluster.url));
  });
  after(() => cluster.stop());

  async function signIn(token) {
    await page.getByLabel("Token").fill(token);
    await press("Sign in");
  }

  test("a wrong token is refused with the reason", async () => {
    await signIn("wrong");
    await page.getByRole("alert").getByText("token").waitFor();
    await isAccessible();
    assert.deepEqual(errors.splice(0).filter((error) => !error.includes("401")), []);
  });

  scenario("a token for one prefix sees no other keys, and cannot edit", async () => {
    await cluster.run("put", "shop:cart", "milk");
    await cluster.run("put", "payroll:ada", "secret");
    await signIn(await cluster.run("token", "create", "--name", "shop", "--read", "--prefix", "shop:"));
    for (const view of ["Overview", "Regions", "Keyspaces", "Keys"]) {
      await show(page, view);
      assert.doesNotMatch(await page.content(), /payroll/);
    }
    assert.deepEqual(await page.locator(".key-list .data").allInnerTexts(), ["shop:cart"]);
    await page.getByRole("link", { name: "shop:cart" }).click();
    await sees("milk");
    assert.equal(await page.getByText(/^(Edit|Delete key|Playground)$/).count(), 0);
  });

  test("another key is refused by its name, too, and signing out forgets all", async () => {
    await page.getByLabel("Prefix, pattern or key").fill("payroll:ada");
    await press("Open key");
    await page.getByRole("alert").waitFor();
    assert.doesNotMatch(await page.content(), /secret/);
    await press("Sign out shop");
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
    assert.doesNotMatch(await page.content(), /shop:cart/);
    assert.deepEqual(errors.splice(0).filter((error) => !error.includes("403")), []);
  });

  scenario("a token for one prefix searches, edits and deletes its keys", async () => {
    await page.evaluate(() => (location.hash = ""));
    await signIn(await cluster.run("token", "create", "--name", "clerk", "--read", "--write", "--prefix", "shop:"));
    for (const keyspace of ["default", "redis"]) {
      await cluster.run("put", "--keyspace", keyspace, "shop:cart", "milk");
      await openKey(keyspace, "shop:cart");
      await finds("*a*", ["shop:cart"]);
      await press("Edit");
      await cluster.run("put", "--keyspace", keyspace, "shop:cart", "tea");
      await isRefused();
      await press("Edit", element("tea"));
      await isSaved({ Value: "coffee" });
      await sees("coffee");
      await press("Delete key");
      await isSaved();
      await sees("The key does not exist here.");
    }
  });
});
