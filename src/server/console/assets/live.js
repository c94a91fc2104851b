// Keeps the page current. A view names the routes that it shows while it is drawn; only those are polled, and only while the tab
// is visible.

import { RequestError, request } from "./api.js";

/** @import { Access, Change, Cluster, Comparison, Deletions, History, Keyspace, Playground, Settings, Token } from "./types.js" */

/**
 * The last answer stays when a request fails.
 * @template T
 * @typedef {{data?: T, error?: RequestError}} Live
 */

/** @typedef {Live<unknown> & {path: string, everyMs: number, isShown: boolean, requests: number, timer?: number}} Poll */

/** @type {Map<string, Poll>} */
const polls = new Map();
let draw = () => {};
let isDrawDue = false;

export const watchAccess = () => /** @type {Live<Access>} */ (watch("/v1/access", 30000));
export const watchCluster = () => /** @type {Live<Cluster>} */ (watch("/v1/cluster", 2000));
export const watchHistory = () => /** @type {Live<History>} */ (watch("/v1/cluster/history", 5000));
export const watchKeyspaces = () => /** @type {Live<{keyspaces: Keyspace[]}>} */ (watch("/v1/cluster/keyspaces", 5000));
export const watchKeyspaceNames = () => /** @type {Live<{keyspaces: Keyspace[]}>} */ (watch("/v1/cluster/keyspaces", 60000));
export const watchSettings = () => /** @type {Live<{keyspaces: Settings[]}>} */ (watch("/v1/keyspaces", 2000));
export const watchTokens = () => /** @type {Live<{tokens: Record<string, Token>}>} */ (watch("/v1/tokens", 2000));
export const watchChanges = () => /** @type {Live<{history: Change[]}>} */ (watch("/v1/topology", 5000));
export const watchDeletions = () => /** @type {Live<Deletions>} */ (watch("/v1/cluster/deletions", 5000));
export const watchPlayground = () => /** @type {Live<Playground>} */ (watch("/v1/dev/playground", 2000));

/**
 * Every region reads the key to compare it, so a large one is asked for seldom.
 * @param {string} path
 */
export function watchKey(path) {
  const poll = /** @type {Poll & Live<Comparison>} */ (watch(path, 1500));
  const isLarge = poll.data?.regions.some(({ size = 0, parts = [] }) => size > 200 || parts.some((part) => part.is_cut));
  poll.everyMs = !isLarge ? 1500 : poll.data?.agreement === "different" ? 5000 : 30000;
  return poll;
}

/** @param {() => void} drawPage */
export function start(drawPage) {
  draw = drawPage;
  document.addEventListener("visibilitychange", refresh);
  redraw();
}

export function redraw() {
  if (isDrawDue) return;
  isDrawDue = true;
  queueMicrotask(() => {
    isDrawDue = false;
    polls.forEach((poll) => (poll.isShown = false));
    draw();
    for (const [id, poll] of polls) {
      if (!poll.isShown) polls.delete(id);
    }
  });
}

/** Asks for everything on the page at once, as after a change. */
export function refresh() {
  polls.forEach(ask);
}

/**
 * @param {string} path
 * @param {number} everyMs
 */
function watch(path, everyMs) {
  const id = `${everyMs} ${path}`;
  let poll = polls.get(id);
  if (!poll) {
    poll = { path, everyMs, isShown: true, requests: 0 };
    polls.set(id, poll);
    void ask(poll);
  }
  poll.isShown = true;
  return poll;
}

/** @param {Poll} poll */
async function ask(poll) {
  clearTimeout(poll.timer);
  if (document.hidden || !poll.isShown) return;
  const number = ++poll.requests;
  const outcome = await request(poll.path).then(
    (data) => ({ data, error: undefined }),
    (error) => ({ error }),
  );
  if (number !== poll.requests) return;
  Object.assign(poll, outcome);
  // Asking again does not help against a refusal, and would fill the audit log.
  const isRefused = poll.error?.status === 401 || poll.error?.status === 403;
  if (!isRefused) poll.timer = setTimeout(ask, poll.error ? 2000 : poll.everyMs, poll);
  redraw();
}

/** Something that the user has started: whether it still runs, and why it has failed. */
export class Action {
  isRunning = false;
  error = "";

  /**
   * Does nothing while the previous work runs.
   * @param {() => Promise<unknown>} work
   */
  async run(work) {
    if (this.isRunning) return;
    Object.assign(this, { isRunning: true, error: "" });
    redraw();
    try {
      await work();
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      this.error = error.message;
    } finally {
      this.isRunning = false;
      redraw();
    }
  }
}
