// One key, side by side in all regions.

import { stringify } from "./api.js";
import { asText } from "./bytes.js";
import { h } from "./dom.js";
import { bytes, count, relative } from "./format.js";
import { canEdit, deleteKey, editPart, removePart } from "./key-editor.js";
import { watchKey } from "./live.js";
import { badge, button, failure, pending, prose } from "./widgets.js";

/** @import { Target } from "./key-editor.js" */
/** @import { Bytes, Comparison, Context, Copy, Keyspace, Part } from "./types.js" */

/** @type {Record<Comparison["agreement"], [import("./widgets.js").Tone, string]>} */
export const AGREEMENTS = {
  same: ["ok", "All regions agree"],
  different: ["warning", "Regions differ"],
  unknown: ["unknown", "Cannot compare all regions"],
};

/** @type {Record<string, string>} */
const PARTS = { map: "fields", hash: "fields", set: "members", zset: "members", list: "items", stream: "entries" };

/** The origin of all writes in a strong keyspace. */
const ALL_REGIONS = "*";
const BEHIND = "A replica is behind its leader. This keyspace is strong: only an eventual read can see the older version.";

/** A value with more characters scrolls in its box. */
const LONG_TEXT = 200;

/**
 * @param {Context} context
 * @param {{keyspace: Keyspace, database: number, key: string}} place `key` is percent-encoded
 * @param {() => void} onChange
 */
export function keyCard({ access, cluster }, { keyspace, database, key }, onChange) {
  if (/^(\.|%2e){1,2}$/i.test(key)) return h("div.card", null, failure("A browser cannot ask for the keys `.` and `..`: use `sterna get`."));
  const live = watchKey(`/v1/keys/${keyspace.name}/${key}${database ? `?database=${database}` : ""}`);
  const comparison = live.data;
  if (!comparison) return h("div.card", null, pending(live));
  const target = { keyspace, database, key: comparison.key, region: cluster.region, onChange };
  const answers = comparison.regions.filter((copy) => copy.state === "answered");
  const local = access.write ? (answers.find((copy) => copy.region === cluster.region) ?? (keyspace.strong ? answers[0] : undefined)) : undefined;
  const isDifferent = comparison.agreement === "different";
  const differs = lackedBySome(isDifferent ? answers : [], dataOf);
  const writeDiffers = lackedBySome(isDifferent ? answers : [], stringify);
  const expiryDiffers = isDifferent && new Set(answers.filter((copy) => copy.type).map((copy) => copy.expires)).size > 1;
  const isMarked = expiryDiffers || answers.some((copy) => copy.parts?.some(differs));
  const copies = comparison.regions.map((copy) =>
    copyView(copy, { isDifferent, differs, writeDiffers, expiryDiffers, nowMs: cluster.at_ms, target: copy === local ? target : undefined }),
  );
  return h(
    "section.card.key",
    { key },
    h(
      "div.card-head",
      null,
      h("h2.data", null, asText(comparison.key)),
      h("span", { role: "status" }, badge(...AGREEMENTS[comparison.agreement])),
      local && (local.type ? button("Delete key", () => deleteKey(target), { class: "small danger" }) : button("Write a value", () => editPart(target, { value: "" }), { class: "small" })),
    ),
    failure(live.error?.message),
    isDifferent && (keyspace.strong || !isMarked) && h("p.explanation", null, keyspace.strong ? BEHIND : unmarkedDifference(answers)),
    h("div.copies", null, copies),
  );
}

/**
 * @param {Copy[]} copies
 * @param {(part: Part) => string} identity
 * @returns {(part: Part) => boolean}
 */
function lackedBySome(copies, identity) {
  const contents = copies.map((copy) => new Set(copy.parts?.map(identity)));
  return (part) => contents.some((content) => !content.has(identity(part)));
}

/**
 * A part without the writes that made it.
 * @param {Part} part
 */
function dataOf(part) {
  return stringify({ ...part, region: undefined, written: undefined, shares: undefined });
}

/** @param {Copy[]} copies that differ, but show the same data */
function unmarkedDifference(copies) {
  const isAllShown = copies.every(({ size = 0, parts = [] }) => size <= parts.filter((part) => part.group === undefined).length && !parts.some((part) => part.is_cut));
  return isAllShown
    ? "The data is the same. Only the writes that made it differ, and the regions have yet to merge them."
    : "The difference is not among the shown elements. It lies in what is left out here, or only in the writes.";
}

/**
 * @typedef {object} Options
 * @property {boolean} isDifferent whether the regions differ
 * @property {(part: Part) => boolean} differs whether some region lacks this data
 * @property {(part: Part) => boolean} writeDiffers whether some region lacks this write
 * @property {boolean} expiryDiffers
 * @property {number} nowMs
 * @property {Target} [target] where changes go, if this copy may be changed
 */

/**
 * @param {Copy} copy
 * @param {Options} options
 */
function copyView(copy, options) {
  const { region, state, variant, type, size = 0, parts = [], conflicts = [] } = copy;
  const version = options.isDifferent && variant !== undefined && h("span.variant", { class: `variant-${variant % 4}` }, `Version ${String.fromCharCode(65 + (variant % 26))}`);
  const head = h("div.copy-head", null, h("h3", null, region), state === "no_answer" ? badge("critical", "No answer") : version);
  if (state !== "answered") return h("div.copy.silent", { key: region }, head, h("p.muted", null, prose(copy.message ?? "")));
  if (!type && conflicts.length === 0) return h("div.copy", { key: region }, head, h("p.muted", null, "This region does not have the key."));
  const siblings = parts.filter((part) => part.value !== undefined && part.field === undefined && part.at === undefined).length;
  const lifetime = copy.expires && expiry(copy.expires, options.nowMs);
  const summary = [
    type ?? "deleted",
    siblings > 1 ? `${siblings} siblings` : size > 1 && `${copy.is_whole ? "" : "at least "}${count(size)} ${PARTS[type ?? ""] ?? "parts"}`,
    !options.expiryDiffers && lifetime,
  ];
  return h(
    "div.copy",
    { key: region },
    head,
    h("p.muted", null, summary.filter(Boolean).join(" · ")),
    options.expiryDiffers && h("ul.parts", null, h("li.differs", null, mark(), lifetime ?? "does not expire")),
    h("ul.parts", null, parts.toSorted(type === "zset" ? byScore : byField).map((part) => partView(part, options, copy.expires))),
    size > parts.length && h("p.muted", null, `and ${count(size - parts.length)} more${type === "zset" ? ", which may have any score" : ""}`),
    conflicts.length > 0 && [
      h("h4", null, "Lost to a concurrent write"),
      h("ul.parts.lost", null, conflicts.map((part) => partView(part, { ...options, differs: () => false, writeDiffers: () => false, target: undefined }))),
    ],
  );
}

/**
 * Regions may have the fields of a hash in different orders. Other parts keep theirs.
 * @param {Part} a
 * @param {Part} b
 */
function byField(a, b) {
  return asText(a.field ?? "").localeCompare(asText(b.field ?? ""), "en");
}

/**
 * Members with equal scores keep their order, which is that of their names.
 * @param {Part} a
 * @param {Part} b
 */
function byScore(a, b) {
  const number = (/** @type {Part} */ { score = "" }) => Number(score.replace("inf", "Infinity"));
  return number(a) - number(b) || 0;
}

function mark() {
  return h("span.mark", { role: "img", "aria-label": "differs", title: "Not in all regions" }, "≠");
}

/**
 * @param {Part} part
 * @param {Options} options
 * @param {string} [keyExpires] of a Redis key, which an edit must keep
 */
function partView(part, { differs, writeDiffers, nowMs, target }, keyExpires) {
  const ofGroup = part.group === undefined ? undefined : `group ${asText(part.group)}: ${asText(part.part ?? "")}`;
  const name = ofGroup ?? part.field ?? part.id ?? (part.score === undefined ? undefined : part.member);
  const content = part.entry ?? part.state ?? [part.value ?? part.counter?.toString() ?? part.score ?? part.member ?? ""];
  const notes = [
    part.written && h("time", { datetime: part.written, title: part.written }, `written ${part.region && part.region !== ALL_REGIONS ? `in ${part.region} ` : ""}${relative(Date.parse(part.written), nowMs)}`),
    part.shares?.filter(({ region }) => region !== ALL_REGIONS).map(({ region, sum }) => `${sum < 0 ? "" : "+"}${sum} in ${region}`).join(", "),
    part.expires && expiry(part.expires, nowMs),
    writeDiffers(part) && !differs(part) && `same ${part.is_cut ? "beginning" : "data"}, different writes`,
    content.some((bytes) => typeof bytes !== "string") && "binary",
  ].filter((note) => !!note);
  const text = contentText(content);
  const isLong = text.length > LONG_TEXT;
  const isElement = (part.field ?? part.member ?? part.at ?? part.id) !== undefined;
  return h(
    "li",
    { class: differs(part) && "differs" },
    differs(part) && mark(),
    name !== undefined && h("p.data.name", null, asText(name)),
    part.is_cut && h("small", null, `The beginning of ${bytes(part.bytes)}`),
    part.deleted
      ? h("p.muted", null, "a delete")
      : h("p.data", { class: isLong && "long", tabindex: isLong && 0 }, part.score !== undefined && h("span.muted", null, "score "), text || h("em.muted", null, "empty")),
    target &&
      h(
        "div.buttons",
        null,
        canEdit(part) && button("Edit", () => editPart(target, { expires: keyExpires, ...part }), { class: "small" }),
        isElement && !part.is_cut && button("Remove", () => removePart(target, part), { class: "small" }),
      ),
    notes.map((note) => h("small", null, note)),
  );
}

/** @param {Bytes[]} content a value, or the fields and values of a stream's entry */
function contentText(content) {
  return content.map((bytes, index) => (index === 0 ? "" : index % 2 ? ": " : "\n") + asText(bytes)).join("");
}

/**
 * @param {string} time
 * @param {number} nowMs
 */
function expiry(time, nowMs) {
  const atMs = Date.parse(time);
  return `expires ${Number.isNaN(atMs) ? time : relative(atMs, nowMs)}`;
}
