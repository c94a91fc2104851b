// One region: its nodes, its replication, the stages of its writes, and its history.

import { h } from "./dom.js";
import { UNKNOWN, bytes, count, duration, rate, relative, sum } from "./format.js";
import { regionHistory } from "./history.js";
import { redisClients } from "./redis-clients.js";
import { replicationOf } from "./replication.js";
import { missingReplicas, placementBadges } from "./spares.js";
import { writeStages } from "./stages.js";
import { REGION_STATES, badge, card, findingList, heading, icon, readyNodes, stats, table } from "./widgets.js";

/** @import { ClusterNode, Context } from "./types.js" */

/** @type {Record<ClusterNode["state"], [import("./widgets.js").Tone, string]>} */
const NODE_STATES = {
  ready: ["ok", "Ready"],
  not_ready: ["warning", "Not ready"],
  unreachable: ["critical", "Unreachable"],
};

const COLUMNS = ["Node", "State", "Zone", "Version", ">Uptime", ">Leaders", ">Data", ">Free disk", ">CPU", ">Memory", ">Certificate expires"];

/** @param {Context} context */
export function region({ cluster, path }) {
  const name = path[0] || cluster.region;
  const shown = cluster.regions.find((region) => region.name === name);
  const tabs = cluster.regions.map((region) =>
    h("a", { href: `#/region/${region.name}`, "aria-current": region === shown ? "page" : null }, icon(REGION_STATES[region.state][0]), region.name),
  );
  const choice = tabs.length > 1 && h("nav.chips", { "aria-label": "Regions" }, tabs);
  if (!shown) return [heading("No such region"), choice];
  // If the region of the serving node is cut off, that is why it cannot reach this one.
  const findings = cluster.findings.filter(({ kind, regions }) => regions.includes(name) || (kind === "cut_off" && shown.state === "unreachable"));
  const reports = shown.nodes.map((node) => (node.state === "unreachable" ? null : node.report));
  return [
    heading(name, badge(...REGION_STATES[shown.state])),
    choice,
    stats([
      ["Nodes ready", [readyNodes(shown), h("small", null, `of ${shown.nodes.length}`)]],
      ["Requests", rate(shown.requests_per_second)],
      ["Errors", rate(shown.errors_per_second)],
      ["Greatest lag", duration(shown.lag_ms)],
      ["Connections", count(sum(reports.map((report) => report?.connections)))],
      ["Data on disk", bytes(sum(reports.map((report) => report?.store_bytes)))],
    ]),
    findings.length > 0 && card("Needs attention", null, findingList(findings)),
    missingReplicas(cluster, name),
    card("Nodes", null, table(`Nodes of ${name}`, COLUMNS, shown.nodes.map((node) => nodeRow(node, cluster.at_ms)))),
    replicationOf(cluster.links, name),
    redisClients([shown]),
    writeStages([shown]),
    regionHistory(name),
  ];
}

/**
 * @param {ClusterNode} node
 * @param {number} nowMs
 */
function nodeRow({ name, http, redis, state, health, via, zone, report, report_age_ms }, nowMs) {
  const note = state === "unreachable" ? report_age_ms && `last seen ${relative(nowMs - report_age_ms, nowMs)}` : via && `through ${via}`;
  return [
    [name, h("small", null, `HTTP ${http}`), redis && h("small", null, `Redis ${redis}`)],
    [h("div.states", null, badge(...NODE_STATES[state]), placementBadges(health)), !!note && h("small", null, note)],
    zone,
    report?.version ?? UNKNOWN,
    duration(report?.uptime_ms),
    count(report?.leading),
    bytes(report?.store_bytes),
    bytes(report?.disk_free_bytes),
    typeof report?.cpu_cores === "number" ? [`${Math.round(100 * report.cpu_cores)} %`, h("small", null, "of one core")] : UNKNOWN,
    bytes(report?.memory_bytes),
    report?.certificate_expires_at_ms ? relative(report.certificate_expires_at_ms, nowMs) : UNKNOWN,
  ];
}
