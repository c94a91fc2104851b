"use strict";
// Draws the results of one or two runs. The data is that of result.json, see docs/reference/lab-files.md.

const runs = JSON.parse(document.getElementById("data").textContent);
const main = document.querySelector("main");
const css = name => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
// Distinguishable for colour-blind readers (Okabe and Ito), lighter on a dark page.
const COLOURS = isDark
  ? ["#56b4e9", "#e69f00", "#2fd19c", "#f0e442", "#ff8a5c", "#d9a0c9", "#9ecae1", "#c7a26a", "#b5e48c", "#cfd3d8"]
  : ["#0072b2", "#d55e00", "#009e73", "#b8860b", "#cc79a7", "#56b4e9", "#7a5195", "#8c564b", "#4d7c0f", "#555b63"];

const add = (parent, tag, text, className) => {
  const element = document.createElement(tag);
  if (text !== undefined) element.textContent = text;
  if (className) element.className = className;
  parent.append(element);
  return element;
};
const short = number => {
  if (number === null || number === undefined) return "–";
  const digits = Math.abs(number) >= 100 ? 0 : Math.abs(number) >= 10 ? 1 : 2;
  return number.toLocaleString("en", { maximumFractionDigits: digits });
};
const median = numbers => numbers.length ? numbers.slice().sort((a, b) => a - b)[numbers.length >> 1] : null;
const unique = items => [...new Set(items)];
const runName = index => runs.length > 1 ? `${"AB"[index]}: ` : "";

const table = (headers, rows) => {
  const body = add(add(main, "div", undefined, "scroll"), "table", undefined, "data");
  const head = add(body, "tr");
  headers.forEach(header => add(head, "th", header));
  for (const row of rows) {
    const line = add(body, "tr");
    row.forEach(cell => add(line, "td", typeof cell === "number" ? short(cell) : cell));
  }
};

const section = (title, text) => {
  add(main, "h2", title);
  if (text) add(main, "p", text, "soft");
};

// Marks the events of the first run as vertical lines.
const eventLines = plot => {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.strokeStyle = ctx.fillStyle = css("--event");
  ctx.font = `${11 * devicePixelRatio}px system-ui`;
  ctx.setLineDash([4, 4]);
  runs[0].events.forEach((event, index) => {
    const x = plot.valToPos(event.second, "x", true);
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    const isLate = x > bbox.left + bbox.width * 0.75;
    ctx.textAlign = isLate ? "right" : "left";
    ctx.fillText(event.what.slice(0, 28), x + (isLate ? -5 : 5), bbox.top + (12 + 13 * (index % 4)) * devicePixelRatio);
  });
  ctx.restore();
};

// `lines` are {label, points: [[x, y]…], colour, isDashed}.
const plot = (lines, { unit, x = "s", isLog = false, hasEvents = false, from = 0 }) => {
  lines = lines.filter(line => line.points.length > 0);
  if (!lines.length) {
    add(main, "p", "There is no data.", "soft");
    return;
  }
  const place = add(main, "div", undefined, "plot");
  const xs = unique(lines.flatMap(line => line.points.map(point => point[0]))).sort((a, b) => a - b);
  const columns = lines.map(line => {
    const values = new Map(line.points);
    return xs.map(value => values.has(value) ? values.get(value) : null);
  });
  const axis = { stroke: css("--soft"), grid: { stroke: css("--line"), width: 1 }, ticks: { stroke: css("--line") } };
  const width = () => place.clientWidth - 8;
  const chart = new uPlot({
    width: width(),
    height: 260,
    scales: { x: { time: false }, y: isLog ? { distr: 3 } : { range: (_, low, high) => [Math.min(from, low), (high || 1) * 1.05] } },
    axes: [
      { ...axis, values: (_, ticks) => ticks.map(tick => `${short(tick)} ${x}`) },
      { ...axis, size: 70, values: (_, ticks) => ticks.map(tick => tick === null ? "" : short(tick)) },
    ],
    series: [
      { label: x === "s" ? "second" : x },
      ...lines.map(line => ({
        label: line.label,
        stroke: line.colour,
        width: 1.6,
        dash: line.isDashed ? [6, 4] : undefined,
        spanGaps: true,
        points: { show: false },
        value: (_, value) => value === null ? "–" : `${short(value)} ${unit}`,
      })),
    ],
    hooks: hasEvents ? { draw: [eventLines] } : {},
  }, [xs, ...columns], place);
  addEventListener("resize", () => chart.setSize({ width: width(), height: 260 }));
};

// One line for each run and name. `points` gets a run and a name.
const byName = (names, points, label = name => name) => runs.flatMap((run, index) => names.map((name, at) => ({
  label: runName(index) + label(name),
  points: points(run, name),
  colour: COLOURS[at % COLOURS.length],
  isDashed: index > 0,
})));

const regions = unique(runs.flatMap(run => run.regions));
const kinds = unique(runs.flatMap(run => run.operations.map(line => line.kind)));

add(main, "h1", runs.map((run, index) => `${runName(index)}${run.title}`).join(" / "));
runs.forEach((run, index) => {
  const machine = run.machine;
  add(main, "p", `${runName(index)}${run.name}, ${run.began}, Sterna ${run.version}. ${machine.processors} processors `
    + `(${machine.processor}), ${short(machine.memory_bytes / 2 ** 30)} GiB, Linux ${machine.kernel}. Processors busy: `
    + `${short(machine.busy * 100)} %, of which the load generator ${short(machine.generator * 100)} %.`, "soft");
  run.warnings.forEach(warning => add(main, "div", runName(index) + warning, "warning"));
});
if (runs.length > 1) add(main, "p", "Solid lines are run A, dashed lines run B.");

section("Summary");
table(["", "operations/s", "p50 ms", "p99 ms", "p99.9 ms", "longest ms", "errors"], runs.flatMap((run, index) =>
  run.operations.map(line => [
    `${runName(index)}${line.region} ${line.kind}`, line.ops_per_second, line.latency_micros.p50 / 1e3,
    line.latency_micros.p99 / 1e3, line.latency_micros.p999 / 1e3, line.latency_micros.max / 1e3, line.failed + line.unknown,
  ])));

if (runs.some(run => run.trends.length)) {
  table(["median", "second sixth", "last sixth", "level"], runs.flatMap((run, index) => run.trends.map(trend =>
    [runName(index) + trend.what, trend.early ?? "–", trend.late ?? "–", trend.is_level ? "yes" : "no"])));
}

// Each stage has a number, so that the bars do not depend on colour. A client waits for the first six.
const STAGES = [
  ["waiting", "for its turn, behind other work", "#d5d9df"],
  ["forwarding", "to the leader and back", "#f3e97a"],
  ["evaluating", "Redis commands", "#e6b3d2"],
  ["syncing", "the leader's disk", "#f5b94f"],
  ["committing", "until a majority has it on disk", "#f2a07b"],
  ["applying", "to the leader's store", "#7fd6b8"],
  ["sending", "until it leaves for another region", "#c9bdf2"],
  ["crossing", "the link", "#8ccbf0"],
  ["merging", "until the other region shows it", "#c3e08a"],
].map(([name, meaning, colour], index) => ({ name, meaning, colour, number: index + 1 }));
const BEFORE_REPLY = STAGES.slice(0, 6);

// In milliseconds. Null if no write has passed the stage.
const meanOf = (points, stage) => {
  const sum = field => points.reduce((sum, point) => sum + (point.totals[stage.name]?.[field] ?? 0), 0);
  return sum("count") ? sum("micros") / sum("count") / 1e3 : null;
};

const stageBar = (title, points, stages) => {
  const parts = stages.map(stage => ({ ...stage, ms: meanOf(points, stage) })).filter(part => part.ms > 0);
  if (!parts.length) return;
  const total = parts.reduce((sum, part) => sum + part.ms, 0);
  add(add(main, "p", `${title}: `), "b", `${short(total)} ms`);
  const bar = add(main, "div", undefined, "stage-bar");
  for (const { name, number, colour, ms } of parts) {
    const part = add(bar, "div");
    part.title = `${name}: ${short(ms)} ms`;
    Object.assign(part.style, { flexGrow: 100 * ms / total, background: colour });
    add(part, "b", number);
    add(part, "span", ` ${name}`);
  }
};

if (runs.some(run => run.stages.length)) {
  section("Where the time of a write goes", "Means, as the nodes have measured them: without the way between client and node.");
  runs.forEach((run, index) => stageBar(`${runName(index)}Until the reply`, run.stages, BEFORE_REPLY));
  runs.forEach((run, index) => {
    if (run.stages.some(point => point.totals.merging)) stageBar(`${runName(index)}Until another region has it`, run.stages, STAGES);
  });
  const columns = runs.flatMap((run, index) => [
    [`${runName(index)}all`, run.stages],
    ...(run.regions.length > 1 ? run.regions : []).map(region => [runName(index) + region, run.stages.filter(point => point.region === region)]),
  ]);
  table(["ms, by the region in which it is counted", ...columns.map(([name]) => name)], STAGES.map(stage =>
    [`${stage.number} ${stage.name}: ${stage.meaning}`, ...columns.map(([, points]) => meanOf(points, stage) ?? "–")]));
  for (const [title, stages] of [["before the reply", BEFORE_REPLY], ["between regions", STAGES.slice(BEFORE_REPLY.length)]]) {
    const lines = byName(stages, (run, stage) => {
      const seconds = [];
      run.stages.forEach(point => (seconds[point.second] ??= []).push(point));
      return seconds.map((points, second) => [second, meanOf(points, stage)]).filter(([, ms]) => ms > 0);
    }, stage => `${stage.number} ${stage.name}`).filter(line => line.points.length);
    if (!lines.length) continue;
    section(`Stages ${title}`, "Milliseconds; mean of each second.");
    plot(lines, { unit: "ms", isLog: true, hasEvents: true });
  }
}

// A kind is `write`, or `strong write` for the keyspace `strong`.
const keyspaceOf = kind => kind.includes(" ") ? kind.split(" ")[0] : "default";
const keyspaces = unique(kinds.map(keyspaceOf));
for (const keyspace of keyspaces) {
  section(keyspaces.length > 1 ? `Throughput of keyspace ${keyspace}` : "Throughput", "Successful operations in each second.");
  plot(byName(regions, (run, region) => {
    const seconds = new Map();
    for (const point of run.series.filter(point => point.region === region && keyspaceOf(point.kind) === keyspace)) {
      seconds.set(point.second, (seconds.get(point.second) || 0) + point.ok);
    }
    return [...seconds].sort((a, b) => a[0] - b[0]);
  }), { unit: "/s", hasEvents: true });
}

for (const kind of kinds) {
  for (const [quantile, words] of [["p50", "median"], ["p99", "99th percentile"]]) {
    section(`Latency of a ${kind}: ${words}`, "Milliseconds since the request was due, so a stall is not hidden.");
    plot(byName(regions, (run, region) => run.series
      .filter(point => point.region === region && point.kind === kind && point.ok > 0)
      .map(point => [point.second, point[quantile] / 1e3])), { unit: "ms", isLog: true, hasEvents: true });
  }
  section(`Latency of a ${kind}: distribution`, "At 90 %, nine of ten operations were at least as fast.");
  plot(byName(regions, (run, region) => {
    const line = run.operations.find(line => line.region === region && line.kind === kind);
    return line && line.ok > 0 ? line.distribution.map((micros, percent) => [percent, micros / 1e3]) : [];
  }), { unit: "ms", x: "%", isLog: true });
}

const pairs = unique(runs.flatMap(run => run.lags.map(lag => `${lag.from} → ${lag.to}`)));
const lagOf = (run, pair) => run.lags.find(lag => `${lag.from} → ${lag.to}` === pair);
if (pairs.length) {
  section("Replication lag", "From the acknowledgement of a write until a read in the other region finds it; median of each second.");
  plot(byName(pairs, (run, pair) => {
    const seconds = new Map();
    for (const [second, micros] of lagOf(run, pair)?.each || []) {
      const at = Math.floor(second);
      if (!seconds.has(at)) seconds.set(at, []);
      seconds.get(at).push(micros / 1e3);
    }
    return [...seconds].sort((a, b) => a[0] - b[0]).map(([second, all]) => [second, median(all)]);
  }), { unit: "ms", isLog: true, hasEvents: true });
  table(["", "samples", "one way ms", "p50 ms", "beyond one way ms", "p99 ms"], runs.flatMap((run, index) =>
    run.lags.map(lag => [
      `${runName(index)}${lag.from} → ${lag.to}`, lag.samples, lag.one_way_micros === null ? "–" : lag.one_way_micros / 1e3,
      lag.since_acked_micros.p50 / 1e3, lag.acked_beyond_micros ? lag.acked_beyond_micros.p50 / 1e3 : "–",
      lag.since_acked_micros.p99 / 1e3,
    ])));
  section("Staleness", "How likely an eventual read in the second region still misses a write of the first, so many milliseconds after its acknowledgement.");
  plot(byName(pairs, (run, pair) => {
    const all = (lagOf(run, pair)?.each || []).map(sample => sample[1] / 1e3).sort((a, b) => a - b);
    if (!all.length) return [];
    const last = all[Math.floor(all.length * 0.9)] * 3;
    return Array.from({ length: 120 }, (_, step) => {
      const after = Math.round(step * last / 119 * 10) / 10;
      return [after, 100 * all.filter(lag => lag > after).length / all.length];
    });
  }), { unit: "%", x: "ms" });

  section("Links", "Bytes that the regions send to each other, after compression.");
  plot(byName(pairs, (run, pair) => run.links
    .filter(point => `${point.from} → ${point.to}` === pair)
    .map(point => [point.second, point.bytes / 1e3])), { unit: "kB/s", hasEvents: true });
  table(["", "sent MB", "written MB", "sent per written byte and other region"], runs.map((run, index) => {
    const sent = run.links.reduce((sum, point) => sum + point.bytes, 0);
    const copies = Math.max(1, run.regions.length - 1);
    return [`${runName(index)}all links`, sent / 1e6, run.written_bytes / 1e6, run.written_bytes ? sent / run.written_bytes / copies : "–"];
  }));
  table(["round trips", "as configured ms", "as measured ms"], runs.flatMap((run, index) =>
    run.round_trips.map(link => [`${runName(index)}${link.a} – ${link.b}`, link.wanted_ms, link.measured_ms])));
  runs.forEach((run, index) => add(main, "p", `${runName(index)}${run.conflicts} versions lost to a concurrent write.`));
}

if (runs.some(run => run.events.length)) {
  section("Recovery", "Throughput of all regions in the five seconds before each event, the lowest after it, and when 90 % was reached again for good, until the next event.");
  table(["event", "at s", "before /s", "lowest /s", "recovered after s"], runs.flatMap((run, index) => run.events.map((event, at) => {
    const next = run.events.slice(at + 1).find(other => other.second > event.second + 1);
    const end = next ? next.second : run.seconds;
    const total = second => run.series.filter(point => point.second === second).reduce((sum, point) => sum + point.ok, 0);
    const start = Math.floor(event.second);
    const before = [1, 2, 3, 4, 5].map(back => total(start - back)).reduce((a, b) => a + b) / 5;
    const after = [];
    for (let second = start; second < Math.floor(end) - 1; second++) after.push(total(second));
    const bad = after.findLastIndex(count => count < before * 0.9);
    const recovered = bad === after.length - 1 ? "not" : bad + 1;
    return [runName(index) + event.what, event.second, before, Math.min(...after), recovered];
  })));
}

const nodes = unique(runs.flatMap(run => run.nodes.map(point => point.node)));
section("Processors", "How many processors each node uses.");
plot(byName(nodes, (run, node) => run.nodes.filter(point => point.node === node)
  .map(point => [point.second, point.processors])), { unit: "", hasEvents: true });
section("Memory", "Resident memory of each node.");
plot(byName(nodes, (run, node) => run.nodes.filter(point => point.node === node)
  .map(point => [point.second, point.memory_bytes / 2 ** 20])), { unit: "MiB", hasEvents: true });
section("Disk", "The space that the files of each node take.");
plot(byName(nodes, (run, node) => run.nodes.filter(point => point.node === node)
  .map(point => [point.second, point.disk_bytes / 2 ** 20])), { unit: "MiB", hasEvents: true });
