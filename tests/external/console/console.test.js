// Uses the console in a browser, against real nodes. `cargo test --test process cli::console` runs this.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { DESKTOP, PHONE, faults, launch, open, show } from "./browser.js";
import { dev, secure, until } from "./cluster.js";

const KEY = `<script>alert(1)</script>"><img src=x onerror=alert(2)>`;
const VALUE = `"><img src=x onerror=alert(3)><script>alert(4)</script>`;

let browser, cluster, page, errors;

before(async () => (browser = await launch()));
after(() => browser.close());

const press = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
const sees = (text, within = page) => within.getByText(text, { exact: true }).first().waitFor();
const copy = (region) => page.locator(".copy", { has: page.getByRole("heading", { name: region }) });
const label = (link) => page.locator(`[data-link="${link}"]`);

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
  await page.getByLabel("Prefix or key").fill(key);
  await press("Open key");
  await page.getByRole("heading", { name: key, exact: true }).waitFor();
}

async function type(region, command, reply) {
  await page.getByLabel(`Redis command in ${region}`).fill(command);
  await page.keyboard.press("Enter");
  await sees(reply, page.getByRole("log", { name: region }));
}

describe("a development cluster", () => {
  before(async () => {
    cluster = await dev(readFileSync(new URL("topology.toml", import.meta.url), "utf8"));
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
    await press("Delete");
    await sees("This region does not have the key.", copy("moon"));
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
    await page.getByLabel("Prefix or key").fill("<script>");
    await press("Search");
    await page.getByRole("link", { name: KEY }).click();
    await sees(KEY, page.locator(".key"));
    await sees(VALUE, copy("moon"));
    await press("Edit");
    assert.equal(await page.getByLabel("Value").inputValue(), VALUE);
    assert.equal(await page.locator("body script, img[src=x]").count(), 0);
    await isAccessible();
    await page.getByLabel("Value").fill("milk");
    await press("Save");
    await sees("milk", copy("moon"));
    await press("Delete key");
    await press("Delete");
    await sees("This region does not have the key.", copy("moon"));
  });

  scenario("an edit keeps all digits of a counter, and the time to live", async () => {
    await cluster.run("counter", "add", "large", "9007199254740993");
    await openKey("default", "large");
    await sees("9007199254740993", copy("us-east"));
    await press("Edit");
    await page.getByRole("textbox", { name: "Counter" }).fill("9007199254740995");
    await press("Save");
    await sees("9007199254740995", copy("us-east"));

    for (const command of ["HSET user name Ada city London", "EXPIRE user 36000"]) await cluster.post("/v1/dev/redis/us-east", { command });
    await openKey("redis", "user");
    await press("Edit", copy("us-east").getByRole("listitem").filter({ hasText: "Ada" }));
    await page.getByLabel("Value").fill("Grace");
    await press("Save");
    await press("Remove", copy("us-east").getByRole("listitem").filter({ hasText: "London" }));
    await press("Remove", page.getByRole("dialog"));
    await sees("hash · expires in 10 h", copy("us-east"));
    await sees("Grace", copy("us-east"));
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
    await page.getByLabel("Prefix or key").fill("payroll:ada");
    await press("Open key");
    await page.getByRole("alert").waitFor();
    assert.doesNotMatch(await page.content(), /secret/);
    await press("Sign out shop");
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
    assert.doesNotMatch(await page.content(), /shop:cart/);
    assert.deepEqual(errors.filter((error) => !error.includes("403")), []);
  });
});
