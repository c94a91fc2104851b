// Runs the program for a test or for screenshots. STERNA is its path; STERNA_PORT_OFFSET moves its ports.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const PROGRAM = process.env.STERNA ?? join(ROOT, "target/debug/sterna");

/** The text of a file in regions/. */
export function topology(name) {
  return readFileSync(join(ROOT, "regions", `${name}.toml`), "utf8");
}

/** Waits until `check` neither throws nor returns something false, and returns that. */
export async function until(what, check, seconds = 60) {
  const deadline = Date.now() + seconds * 1000;
  for (let cause; ; await setTimeout(100)) {
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`waited in vain until ${what}`, { cause });
  }
}

/** `sterna dev` */
export async function dev(text) {
  const cluster = await Cluster.prepare(text, "http");
  await cluster.start(["dev", "--plain"]);
  return cluster;
}

/** One node with TLS and tokens. `run` acts as its administrator. */
export async function secure() {
  const cluster = await Cluster.prepare(topology("single"), "https");
  await cluster.run("cert", "init", "--certs", "certs", "--cluster", "single");
  await cluster.run("cert", "node", "--certs", "certs", "--topology", "topology.toml");
  await cluster.run("cert", "client", "--certs", "certs", "--cluster", "single", "--name", "ada");
  cluster.credentials = { STERNA_CA: "certs/ca.pem", STERNA_CLIENT_CERT: "certs/ada.pem" };
  await cluster.start(["serve", "--secure", "--node", "local-1", "--certs", "certs"]);
  return cluster;
}

class Cluster {
  directory = mkdtempSync(join(tmpdir(), "sterna-console-"));
  credentials = {};

  static async prepare(text, scheme) {
    const cluster = new Cluster();
    const offset = await freeOffset([...text.matchAll(/127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port)));
    const moved = text.replace(/(?<=127\.0\.0\.1:)\d+/g, (port) => Number(port) + offset);
    writeFileSync(join(cluster.directory, "topology.toml"), moved);
    const nodes = [...moved.matchAll(/^id = "(.+)"$[^]*?^http = "(.+)"$/gm)];
    cluster.urls = Object.fromEntries(nodes.map(([, node, address]) => [node, `${scheme}://${address}`]));
    cluster.url = Object.values(cluster.urls)[0];
    return cluster;
  }

  async start(command) {
    // On two cores, all nodes would share one thread, which gets too little time beside the browser.
    const env = { ...process.env, STERNA_TEST_CORES: "8" };
    const options = { cwd: this.directory, env, stdio: ["ignore", "ignore", "pipe"] };
    this.process = spawn(PROGRAM, [...command, "--topology", "topology.toml", "--data", "data"], options);
    this.ended = once(this.process, "close");
    process.once("exit", () => this.process.kill("SIGKILL"));
    let log = "";
    this.process.stderr.on("data", (text) => (log += text));
    for (const [node, url] of Object.entries(this.urls)) {
      await until(`${node} is ready`, async () => this.process.exitCode !== null || (await this.run("status", "--endpoint", url)), 240);
      if (this.process.exitCode !== null) throw new Error(`sterna has ended: ${log}`);
    }
  }

  /** Runs a command of the program, and returns its output. */
  async run(...command) {
    const env = { ...process.env, STERNA_ENDPOINT: this.url, ...this.credentials };
    return (await promisify(execFile)(PROGRAM, command, { cwd: this.directory, env })).stdout.trim();
  }

  async post(path, body, url = this.url) {
    const response = await fetch(url + path, { method: "POST", body: JSON.stringify(body) });
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
    return response.text();
  }

  async stop() {
    this.process.kill("SIGKILL");
    await this.ended;
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** Without a setting, the ports lie above those of the other tests, and below those of outgoing connections. Each file has 400. */
async function freeOffset(ports) {
  const isFree = (port) =>
    new Promise((resolve) => {
      const server = createServer().once("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
  const first = Number(process.env.STERNA_PORT_OFFSET ?? 24000);
  for (let offset = first; offset < first + 140; offset += 13) {
    if ((await Promise.all(ports.map((port) => isFree(port + offset)))).every(Boolean)) return offset;
  }
  throw new Error("there are no free ports: set STERNA_PORT_OFFSET");
}
