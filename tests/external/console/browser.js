// Headless Chromium. CHROMIUM is its path, if it is not on PATH. With FROM_DISK=1, pages get the console's files from the
// source tree, so that a change needs no build.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { ROOT } from "./cluster.js";

export const DESKTOP = { width: 1440, height: 900 };
export const PHONE = { width: 390, height: 844 };

export function launch() {
  const candidates = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  if (!executablePath) throw new Error("there is no program chromium: install it, or set CHROMIUM");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/** A page with the console. `errors` gets what the browser logs, and every request to another host. */
export async function open(browser, url, options) {
  const page = await browser.newPage({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...options });
  // This only ends a test that hangs. On a busy machine, a click has taken longer than the default of 30 seconds.
  page.setDefaultTimeout(120_000);
  const errors = [];
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && errors.push(`${message.text()} (${message.location().url})`));
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("request", (request) => request.url().startsWith(url) || errors.push(`request to ${request.url()}`));
  if (process.env.FROM_DISK) {
    await page.route(/\/ui\/[^/]+$/, (route) => route.fulfill({ path: join(ROOT, "src/server/console/assets", route.request().url().split("/").at(-1)) }));
  }
  await page.goto(url);
  return { page, errors };
}

/** Goes to a view by its tab. */
export async function show(page, view) {
  await page.getByRole("navigation", { name: "Views" }).getByRole("link", { name: view, exact: true }).click();
  await page.locator("header [aria-current]", { hasText: new RegExp(`^${view}$`) }).waitFor();
  await page.getByText(/^(Loading|Searching)…$/).first().waitFor({ state: "hidden" });
}

/** What axe-core finds, and whether the page is wider than the window. */
export async function faults(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  return page.evaluate(async () => {
    const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
    const found = violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
    return document.documentElement.scrollWidth > innerWidth ? [...found, "the page scrolls sideways"] : found;
  });
}
