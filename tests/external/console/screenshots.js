// `npm run picture` makes docs/console.png. `npm run screenshots [single] [local] [global]` puts every view into screenshots/: in both
// schemes, on a desktop and a phone, healthy and with a region down. It prints what axe-core and the browser's log say.

import { join } from "node:path";
import { DESKTOP, PHONE, faults, launch, open, show } from "./browser.js";
import { ROOT, dev, topology } from "./cluster.js";

const LOOKS = [
  ["desktop", DESKTOP, "light"],
  ["desktop", DESKTOP, "dark"],
  ["phone", PHONE, "light"],
  ["phone", PHONE, "dark"],
];

const browser = await launch();
const names = process.argv.slice(2);
if (names[0] === "--picture") await withCluster("local", picture);
else for (const name of names.length > 0 ? names : ["single", "local", "global"]) await withCluster(name, screenshots);
await browser.close();

async function withCluster(name, work) {
  const cluster = await dev(topology(name));
  try {
    await cluster.post("/v1/dev/load", { running: true });
    await work(cluster, name);
  } finally {
    await cluster.stop();
  }
}

async function picture(cluster) {
  const { page } = await open(browser, cluster.url, { viewport: { width: 1280, height: 900 } });
  await page.getByText("All is well").waitFor();
  await cluster.run("link", "cut", "eu-west");
  await page.locator(".map-label.critical", { hasText: /Cut · [1-9]\d s/ }).first().waitFor({ timeout: 60000 });
  const { y, height } = await page.locator(".beside-map").boundingBox();
  await page.screenshot({ path: join(ROOT, "docs/console.png"), clip: { x: 0, y: 0, width: 1280, height: y + height + 15 } });
}

async function screenshots(cluster, name) {
  const { regions } = await (await fetch(`${cluster.url}/v1/cluster`)).json();
  const redis = (region, command) => cluster.post(`/v1/dev/redis/${region.name}`, { command });
  await redis(regions[0], "HSET user:1 name Ada city London visits 3");
  await redis(regions[0], "EXPIRE user:1 86400");
  const { page, errors } = await open(browser, cluster.url);
  page.setDefaultTimeout(120000);
  await page.getByText("All is well").waitFor();
  await everyView(page, `${name}-healthy`, regions.at(-1).name);
  if (regions.length > 1) {
    await cluster.post(`/v1/dev/regions/${regions.at(-1).name}`, { running: false });
    await cluster.run("link", "cut", regions[0].name, regions[1].name);
    await redis(regions[1], "HINCRBY user:1 visits 1");
    await show(page, "Overview");
    await page.locator(".stats > :last-child .critical").waitFor();
    await everyView(page, `${name}-down`, regions.at(-1).name);
  }
  errors.forEach((error) => console.log(`${name}: ${error}`));
  await page.close();
}

async function everyView(page, prefix, region) {
  const within = { Regions: `#/region/${region}`, Keys: "#/keys/redis/user%3A1" };
  for (const view of ["Overview", "Regions", "Keyspaces", "Keys", "Playground"]) {
    await show(page, view);
    if (within[view]) await page.evaluate((hash) => (location.hash = hash), within[view]);
    if (view === "Keys") await page.locator(".copy").first().waitFor();
    for (const [device, viewport, colorScheme] of LOOKS) {
      const file = `${prefix}-${view.toLowerCase()}-${device}-${colorScheme}.png`;
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      (await faults(page)).forEach((fault) => console.log(`${file}: ${fault}`));
      await page.screenshot({ path: join(ROOT, "tests/external/console/screenshots", file), fullPage: true });
    }
  }
}
