// The replication by link and keyspace: lag, backlog, scans, and the time left to catch up.

import { h } from "./dom.js";
import { bytes, count, duration, throughput } from "./format.js";
import { badge, card, table } from "./widgets.js";

/** @import { Flow, Link, Progress } from "./types.js" */
/** @typedef {{from: string, to: string, flow: Flow}} Direction */

const COLUMNS = ["Link", "Keyspace", ">Lag", ">Changes", ">Backlog", ">Sending", ">Scans", "Time left"];

/**
 * The links on which a backlog is more than what is in flight. Nothing if all regions keep up.
 * @param {Link[]} links
 */
export function catchingUp(links) {
  const behind = directions(links).filter(({ flow }) => flow.scans || (flow.trend && flow.trend !== "caught_up"));
  return flowCard("Catching up", behind);
}

/**
 * Both directions of all links of a region.
 * @param {Link[]} links
 * @param {string} region
 */
export function replicationOf(links, region) {
  return flowCard("Replication", directions(links.filter(({ a, b }) => a === region || b === region)));
}

/** @param {Link[]} links */
function directions(links) {
  return links
    .filter((link) => link.replicates)
    .flatMap(({ a, b, a_to_b, b_to_a }) => [
      { from: a, to: b, flow: a_to_b },
      { from: b, to: a, flow: b_to_a },
    ]);
}

/**
 * @param {string} title
 * @param {Direction[]} shown
 */
function flowCard(title, shown) {
  return shown.length > 0 && card(title, h("p.muted", null, "Bytes count before compression"), table(title, COLUMNS, shown.flatMap(rows)));
}

/** @param {Direction} direction */
function rows({ from, to, flow }) {
  const link = `${from} → ${to}`;
  const total = [link, flow.cap_mbit ? `All (cap ${flow.cap_mbit} Mbit/s)` : "All", ...figures(flow)];
  const keyspaces = flow.keyspaces.map((keyspace) => {
    const { name, priority } = keyspace;
    return [h("span.muted", null, link), priority === "normal" ? name : `${name} (${priority} priority)`, ...figures(keyspace)];
  });
  return [total, ...keyspaces];
}

/** @param {Progress} progress */
function figures(progress) {
  const { lag_ms, backlog, backlog_bytes, record_bytes_per_second, scans } = progress;
  return [duration(lag_ms), count(backlog), bytes(backlog_bytes), throughput(record_bytes_per_second), count(scans), timeLeft(progress)];
}

/** @param {Progress} progress */
function timeLeft({ trend, catch_up_ms }) {
  if (trend === "not_shrinking") return badge("warning", "Not shrinking");
  return trend === "caught_up" ? "Caught up" : duration(catch_up_ms);
}
