// Draws plan.json; see docs/reference/lab-files.md.

import { STAGES, add, circumstances, data, main, section, short, table, unique } from "./elements.js";

/**
 * @typedef {Record<"region" | "operation" | "level" | "other", string> & {samples: number, limit_ms: number,
 *   median_ms: number | null, p90_ms: number | null, p99_ms: number | null, blame: [string, number] | null}} Figure
 */
/**
 * @type {Parameters<typeof circumstances>[0] & {regions: string[], figures: Figure[], warnings: string[], topology: string,
 *   protocol: keyof typeof PROTOCOLS, p99_samples_min: number,
 *   value_bytes: number, rate: number, round_trips: {a: string, b: string, ms: number, source: keyof typeof SOURCES}[],
 *   traffic: {summary: string, lines: ({between: string} & Record<"idle_gb" | "total_gb" | "price" | "cost", number>)[]} | null,
 *   advice: {leader: string, sentences: string[], command: string} | null}}
 */
const plan = data;
const longest = Math.max(...plan.figures.map(figure => Math.max(figure.median_ms ?? 0, figure.limit_ms)));

const SOURCES = { given: "given with --rtt", aws: "measured between the AWS regions there", distance: "estimated from the distance" };
const PROTOCOLS = {
  http: {
    clients: "HTTP clients",
    levels: "The default level is regional; eventual writes are the same. At all_regions, the limit is a round trip to the farthest region.",
  },
  redis: {
    clients: "Redis clients",
    levels: "A read is GET, and a write is SET. At all_regions, STERNA.WAIT follows it, and the limit is a round trip to the farthest region.",
  },
  dynamodb: { clients: "DynamoDB clients", levels: "A read is a consistent GetItem, and a write is PutItem. Both stay in their region." },
};
/** @type {Record<string, string>} */
const MEANINGS = {
  ...Object.fromEntries(STAGES.map(stage => [stage.name, stage.meaning])),
  asking: "the region waits until it knows which changes of the others it needs, and has them",
  acknowledging: "the other regions merge the write, and report that they have it",
  serving: "the way between client and node",
  reading: "finding the value; unless the read is eventual, the leader first confirms that it leads",
};

/** @type {(ms: number) => string} */
const rounded = ms => ms.toFixed(ms && ms < 10 ? 1 : 0);

/** @type {(figure: Figure | undefined) => Node | string} */
const cell = figure => {
  if (!figure) return "";
  if (figure.median_ms === null) return "failed";
  const box = document.createElement("div");
  box.title = `90 % of ${figure.samples} samples took at most ${short(figure.p90_ms)} ms`;
  add(box, "b", `${rounded(figure.median_ms)} ms`);
  if (figure.p99_ms !== null) add(box, "span", ` p99\u00a0${rounded(figure.p99_ms)}`);
  add(box, "span", ` limit\u00a0${rounded(figure.limit_ms)}`, "soft");
  const bar = add(box, "div", undefined, "wait");
  add(bar, "i", undefined, "limit").style.width = `${100 * figure.limit_ms / longest}%`;
  add(bar, "i", undefined, "extra").style.width = `${100 * Math.max(0, figure.median_ms - figure.limit_ms) / longest}%`;
  if (figure.blame) add(box, "div", `${figure.blame[0]} adds ${figure.blame[1].toFixed(0)} ms`, "blame");
  return box;
};

/** A table with a column for each region. `rowOf` names a figure's row, if it has one. @type {(rowOf: (figure: Figure) => string | false) => void} */
const figureTable = rowOf => {
  const figures = plan.regions.flatMap(other => plan.figures.filter(figure => figure.other === other && rowOf(figure)));
  table(["users in", ...plan.regions], [...Map.groupBy(figures, rowOf)].map(([name, row]) =>
    [`${name}`, ...plan.regions.map(region => cell(row.find(figure => figure.region === region)))]), "data waits");
  for (const stage of unique(figures.flatMap(figure => figure.blame?.[0] ?? []))) add(main, "p", `${stage}: ${MEANINGS[stage]}.`, "soft");
};

add(main, "h1", `What users wait for in ${new Intl.ListFormat("en-GB").format(plan.regions)}`);
const legend = add(main, "p", "Bold figures and bars are medians: ");
add(legend, "i", undefined, "key limit").after(" the physical limit, which the links alone take, and ");
add(legend, "i", undefined, "key extra").after(" what Sterna adds on this machine.");
plan.warnings.forEach(warning => add(main, "div", warning, "warning"));

section("Reads and writes", PROTOCOLS[plan.protocol].levels);
figureTable(({ level, operation, region, other }) => level !== "strong" && region === other && `${level} ${operation}`);

section("Locks: a strong keyspace, by its leader", "The limit is a round trip to the leader, and one from there to the nearest majority.");
for (const wanted of ["write", "read"]) {
  figureTable(({ level, operation, other }) => level === "strong" && operation === wanted
    && `${operation}, ${other} leads${wanted === "write" && other === plan.advice?.leader ? " (best)" : ""}`);
}

section("Replication lag", "From the reply to a write until a read elsewhere finds it, polling about every 2 ms. The limit is one way.");
figureTable(({ operation, other }) => operation === "lag" && `written in ${other}`);

if (plan.figures.some(figure => figure.operation === "session")) {
  section("A session that moves", "The worst case: a read with the token of a write that another region has just answered. The limit is one way.");
  figureTable(({ operation, other }) => operation === "session" && `coming from ${other}`);
}

if (plan.traffic) {
  section("Traffic of a month", plan.traffic.summary + (plan.protocol === "http" ? "" : " This load was sent over HTTP."));
  const rows = plan.traffic.lines.map(line => [line.between, line.idle_gb.toFixed(0), line.total_gb.toFixed(0), `${line.price}`, line.cost.toFixed(2)]);
  table(["between", "GB when idle", "GB in all", "price of a GB", "cost"], rows);

  const cost = plan.traffic.lines.reduce((sum, line) => sum + line.cost, 0);
  add(main, "p", `Together, that costs ${cost.toFixed(2)} a month. Give your own load with --writes, --reads and --value-size.`);
}

if (plan.advice) {
  section("Advice");
  plan.advice.sentences.forEach(sentence => add(main, "p", sentence));
  add(main, "pre", plan.advice.command);
}

section("What was measured");
const fewest = Math.min(...plan.figures.map(figure => figure.samples));
add(main, "p", `For the waits, ${PROTOCOLS[plan.protocol].clients} sent about ${plan.rate} requests a second in all, with values of ${plan.value_bytes} bytes, `
  + `to three nodes in each region. Each figure has at least ${fewest} samples. A p99 needs ${plan.p99_samples_min}`
  + `${fewest < plan.p99_samples_min ? ": ask for them with --samples" : ""}. Where a median exceeds its limit by over `
  + "10 % and over 5 ms, the stage that adds most is named. Add the way from your users to their region, and a few milliseconds between zones.");
table(["link", "round trip", "source"], plan.round_trips.map(({ a, b, ms, source }) => [`${a} – ${b}`, `${ms} ms`, SOURCES[source]]));
add(main, "p", "The AWS pings are from 5 June 2020, by vitorenesduarte/fantoch (MIT or Apache-2.0). Estimates differ from them by 12 % in the "
  + "median, and by up to 42 %. Give your own with --rtt.", "soft");
add(main, "p", circumstances(plan), "soft");
section("Topology", "It lies beside this page: sterna dev --topology topology.toml starts it.");
add(main, "pre", plan.topology);
