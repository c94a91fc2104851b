// Runs the shop, and drives its page as a shopper does.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { ROOT, until } from "../console/cluster.js";

export const RUN = join(ROOT, "examples/shop/run");

/** Returns when the shop listens. */
export async function startShop(endpoint) {
  const child = spawn(RUN, ["--endpoint", endpoint, "--port", "0"], { stdio: ["ignore", "pipe", "inherit"] });
  const ended = once(child, "exit");
  const kill = () => {
    child.kill("SIGKILL");
    return ended;
  };
  process.once("exit", kill);

  for await (const line of createInterface(child.stdout)) {
    const url = line.match(/open at (\S+)/)?.[1];
    if (url) return { url, kill };
  }
  throw new Error("the shop has ended before it opened");
}

export class Shopper {
  /** Each shopper has separate cookies. */
  static async enter(browser, url, region) {
    const shopper = new Shopper();
    shopper.page = await browser.newPage({ baseURL: url, viewport: { width: 1000, height: 640 } });
    // This only ends a test that hangs. The default of 30 seconds is too short for a busy machine.
    shopper.page.setDefaultTimeout(120_000);
    await shopper.visit(region);
    return shopper;
  }

  /** Returns when the region serves its own storefront. */
  async visit(region) {
    await until(`${region} serves`, async () => {
      const response = await this.page.goto(`/${region}/`);
      return response.ok() && !(await this.alerts()).includes("is serving you");
    });
  }

  section(name) {
    return this.page.getByRole("region", { name, exact: true });
  }

  async alerts() {
    return (await this.page.getByRole("alert").allTextContents()).join("\n");
  }

  rows(section) {
    return this.section(section).locator("li > span").allTextContents();
  }

  /** After an error page, which an election on a busy machine can cause, this sends the form again as the page advises. */
  async press(name, within = this.page) {
    await Promise.all([this.page.waitForEvent("load"), within.getByRole("button", { name }).first().click()]);
    await this.eventually(async () => assert.doesNotMatch(await this.alerts(), /no answer/));
  }

  add(product) {
    return this.press("Add to cart", this.section(product));
  }

  async post(text) {
    await this.page.getByLabel("Your post").fill(text);
    await this.press("Post");
  }

  async checkOut() {
    await this.press("Check out");
    return this.page.getByRole("status").last().textContent();
  }

  /** Checks out until the answer is final, and returns whether the items were sold. */
  async buy() {
    const answer = await until("the checkout has an outcome", async () => {
      // A worker has finished an attempt whose outcome was unknown.
      if ((await this.rows("Cart")).length === 0) return "Thank you";
      return (await this.checkOut()).match(/Thank you|not have enough/)?.[0];
    });
    return answer === "Thank you";
  }

  /** Reloads the page until the assertions pass. */
  async eventually(assertions) {
    let attempts = 0;
    await until("the page is as expected", async () => {
      if (attempts++ > 0) await this.page.reload();
      await assertions();
      return true;
    });
  }

  sees(section, pattern) {
    return this.eventually(async () => assert.match((await this.section(section).allTextContents()).join(), pattern));
  }
}
