// Runs the lab, and opens its pages.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { PHONE, faults, launch, open } from "./browser.js";

const cwd = mkdtempSync(join(tmpdir(), "sterna-lab-"));
const browser = await launch();
after(async () => {
  await browser.close();
  rmSync(cwd, { recursive: true });
});

async function lab(line, directory, file) {
  execFileSync(process.env.STERNA, `lab ${line} --port-offset 25000`.split(" "), { cwd, encoding: "utf8" });
  const { page, errors } = await open(browser, `file://${cwd}/lab/${directory}/report.html`, { viewport: PHONE });
  const text = await page.locator("main").innerText();
  assert.deepEqual(errors, []);
  return { page, text, data: JSON.parse(readFileSync(join(cwd, "lab", directory, file))) };
}

test("a plan sets each figure beside its limit, and lets no remote region lead", async () => {
  writeFileSync(join(cwd, "pings.csv"), "from,to,rtt_ms\nisland,london,200\nisland,paris,200\n");
  const { page, text, data } = await lab("plan island london paris --rtt pings.csv --seconds 1", "plan-1", "plan.json");
  assert.equal(data.figures.length, 3 * 16);
  for (const figure of data.figures) {
    // A change may be on its way before a busy client has the reply.
    if (["read", "write"].includes(figure.operation)) assert.ok(figure.median_ms >= figure.limit_ms, JSON.stringify(figure));
    assert.equal(figure.blame !== null, figure.median_ms - figure.limit_ms > Math.max(0.1 * figure.limit_ms, 5));
  }
  assert.match(text, /Let (london|paris) lead.*200 ms\sgiven with --rtt.*7 ms\sestimated.*cluster = "plan"/s);
  assert.equal(await page.locator(".wait").count(), data.figures.length);

  // Each of 100 writes a second goes to two other regions, and to two followers in each of three. Some are still on their way.
  const [zones, regions] = data.traffic.lines;
  const copyGb = 100 * 1024 * 30 * 86_400 / 1e9;
  assert.ok(zones.total_gb > 3 * copyGb && regions.total_gb > copyGb && regions.idle_gb > 0, JSON.stringify(data.traffic));
  assert.match(text, new RegExp(`Traffic of a month.*${zones.cost.toFixed(2)}`, "s"));
  assert.deepEqual(await faults(page), []);
});

test("a repeated experiment shows what ran, what was done, and its spread", async () => {
  const region = (name, hundred) => `[[region]]\nname = "${name}"\nnode = [{ id = "${name}-1", zone = "a", `
    + `http = "127.0.0.1:${hundred}01", peer = "127.0.0.1:${hundred}51", redis = "127.0.0.1:${hundred}11" }]\n`;
  writeFileSync(join(cwd, "two.toml"), `cluster = "two"\npartitions = 1
    keyspace = [{ name = "default", merge = "lww" }, { name = "redis", merge = "redis" }]\n${region("us", 71)}${region("eu", 72)}`);
  writeFileSync(join(cwd, "mine.toml"), `title = "<b>Mine"\ntopology = "two.toml"\nwarmup_s = 1\nduration_s = 4
    event = [{ at_s = 2, heal = ["us"] }]
    load = [
      { workload = "write", consistency = "all_regions", rate = 50, concurrency = 1 },
      { workload = "mixed:0.5", protocol = "redis", keys = 2, rate = 20, concurrency = 1, value_bytes = 70000 },
    ]`);
  const { page, text, data } = await lab("run mine.toml --rtt us,eu=100 --repeat 2", "mine-2", "result.json");
  // 50 writes are due in each second, but each takes a round trip.
  const writes = data.series.filter((point) => point.kind === "all_regions write");
  assert.ok(writes.length > 0 && writes.every((point) => point.ok <= 10), JSON.stringify(writes));
  const reads = data.operations.find((line) => line.kind === "Redis read");
  assert.ok(reads.ok > reads.absent && reads.tail.length > 0, JSON.stringify(reads));
  assert.match(text, /^<b>Mine.*1024 bytes.*all_regions.*50 requests a second.*Redis GET and SET.*medians of 2 runs.* s, after heal us/s);
  assert.ok((await page.locator(".edge").count()) > 0);
});

test("a region that joins after a burst shows its lag, and its useful bytes beside the limit of its link", async () => {
  writeFileSync(join(cwd, "join.toml"), `title = "Join"\ntopology = "near-and-far"\nwarmup_s = 0\nduration_s = 12
    catch_up = { region = "eu-central", since_s = 2 }
    event = [{ at_s = 1, rate = 1 }, { at_s = 2, join = "eu-central" }]
    load = [{ workload = "write", regions = ["eu-west"], rate = 20, value_bytes = 20000 }]`);
  const rtt = "--rtt ap-northeast,eu-west=20 --rtt ap-northeast,eu-central=30";
  const { text, data } = await lab(`run join.toml ${rtt}`, "join-1", "result.json");

  const { points, lag_max_s: lag, bytes_for_one: cost } = data.catch_up;
  const last = points.at(-1);
  assert.equal(points[0].visible_bytes, 0);
  assert.ok(lag > 1, `${lag}`);
  // 20 writes are due in the first second, and one in each of the others.
  assert.ok(last.visible_bytes > 0 && last.visible_bytes <= last.written_bytes && last.written_bytes <= 32 * 20000, JSON.stringify(last));
  // Random values do not compress.
  assert.ok(cost > 0.9, `${cost}`);
  assert.ok(points.some((point) => point.links["eu-west"].limit_mbit === 100));
  assert.match(text, /time to level.*bytes sent for one.*eu-central.*limit from eu-west.*on the link from eu-west.*useful/s);
});
