// Dialogs that change a key. Each sends what it has shown, and the leader refuses the change if that is outdated.

import { RequestError, request } from "./api.js";
import { asName, asText, parseName } from "./bytes.js";
import { h, patch, submitted } from "./dom.js";
import { Action, refresh } from "./live.js";
import { button, failure } from "./widgets.js";

/** @import { Content } from "./dom.js" */
/** @import { Bytes, Keyspace, Part } from "./types.js" */
/** @typedef {{keyspace: Keyspace, database: number, key: Bytes, region: string, parts: Part[], onChange: () => void}} Target */
/** @typedef {{part: string, name?: Bytes, old?: Bytes[], new?: Bytes[], ttl_s?: number}} Edit */

/** @type {Record<string, {part: string, noun: string, name?: string, content?: string} | undefined>} with the labels of their inputs */
export const ELEMENTS = {
  hash: { part: "field", noun: "field", name: "Field", content: "Value" },
  map: { part: "field", noun: "field", name: "Field", content: "Value" },
  set: { part: "member", noun: "member", name: "Member" },
  zset: { part: "score", noun: "member", name: "Member", content: "Score" },
  list: { part: "item", noun: "item", content: "Value" },
  stream: { part: "entry", noun: "entry", name: "Field", content: "Value" },
};
const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86400 };
const CHANGED = "Nothing was written: this has changed or gone since it was shown. Cancel to see what is there now.";
const TAKEN = "Nothing was written: this exists already, or the key has gone. Cancel to see what is there now.";

/**
 * A text field would damage binary values, shortened ones, and carriage returns.
 * @param {Part} part
 */
export function canEdit({ value, counter, score, is_cut }) {
  return !is_cut && (counter !== undefined || score !== undefined || (typeof value === "string" && !value.includes("\r")));
}

/** The value of a key, or its siblings. */
export const valuesOf = (/** @type {Part[]} */ parts) => parts.filter((part) => part.value !== undefined && (part.field ?? part.at) === undefined);

/**
 * @param {Target} target
 * @param {Part} part
 */
export function editPart(target, part) {
  const edit = conditionOf(target, part);
  const label = part.value !== undefined ? "Value" : part.score !== undefined ? "Score" : "Counter";
  const name = part.field ?? part.member;
  const body = [input(label, "content", asText(part.value ?? edit.old[0])), edit.old.length > 1 && h("p", null, "This replaces all siblings.")];
  ask(target, { title: name === undefined ? "Edit" : `Edit ${asName(name)} in`, verb: "Save", body }, (field) => ({ ...edit, new: [field("content")] }));
}

/** @type {(target: Target, element: NonNullable<typeof ELEMENTS[string]>) => void} */
export const addPart = (target, { part, name, content }) =>
  ask(target, { title: part === "item" ? "Append to" : "Add to", verb: "Add", body: [name && input(name, "name"), content && input(content, "content")] }, (field) => {
    const name = parseName(field("name"));
    return part === "entry" ? { part, new: [name, field("content")] } : { part, name, new: [field("content")] };
  });

/**
 * @param {Target} target
 * @param {Part} part
 */
export function removePart(target, part) {
  const body = h("p", null, "This removes ", h("code", null, asName(part.field ?? part.member ?? part.id ?? part.value ?? "")), ".");
  ask(target, { title: "Remove from", verb: "Remove", body }, () => conditionOf(target, part));
}

/** @type {(target: Target, part?: Part) => void} without a part, of a whole Redis key */
export const setTtl = (target, part) => {
  const amount = h("label", null, "Expires in", h("input", { name: "amount", type: "number", min: 1 }));
  const unit = h("label", null, "Unit", h("select", { name: "unit" }, Object.entries(UNITS).map(([name, value]) => h("option", { value, selected: name === "hours" }, name))));
  const edit = part ? conditionOf(target, part) : { part: "key", old: [] };
  const words = { title: edit.name ? `Time to live of ${asName(edit.name)} in` : "Time to live of", verb: "Save", body: [h("div.pair", null, amount, unit), h("p", null, "Leave it empty to remove the time to live.")] };
  ask(target, words, (field) => ({ ...edit, new: edit.old, ttl_s: Number(field("amount")) * Number(field("unit")) }));
};

/**
 * @param {Target} target
 * @param {string} [etag] none if the key is too large to compare
 */
export function deleteKey(target, etag) {
  const force = h("input", { type: "checkbox", name: "force", required: !etag });
  const body = [
    h("p", null, "This deletes the key with all that it holds. It cannot be undone.", !etag && " The key is too large to check for changes."),
    h("label.force", null, force, "Also if it has changed meanwhile"),
  ];
  ask(target, { title: "Delete", verb: "Delete", body }, (field) => (etag && !field("force") ? { part: "key", old: [etag] } : null));
}

/** @type {(target: Target, part: Part) => Edit & {old: Bytes[]}} */
const conditionOf = ({ parts }, { field, member, at, id, value = "", counter, score, entry }) => {
  if (entry) return { part: "entry", name: id, old: entry };
  if (counter !== undefined) return { part: "counter", name: field, old: [String(counter)] };
  if (member !== undefined) return { part: score ? "score" : "member", name: member, old: [score ?? ""] };
  if ((field ?? at) !== undefined) return { part: at ? "item" : "field", name: field ?? at, old: [value] };
  return { part: "value", old: valuesOf(parts).map((part) => part.value ?? "") };
};

/** @type {(label: string, name: string, value?: string) => import("./dom.js").View} */
const input = (label, name, value = "") => {
  const props = { name, spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
  const line = { ...props, value, required: true, pattern: label === "Counter" && "-?[0-9]+" };
  return h("label", null, label, label === "Value" ? h("textarea.data", { ...props, rows: 6 }, value) : h("input.data", line));
};

/**
 * @param {Target} target
 * @param {{title: string, verb: string, body: Content}} words
 * @param {(field: (name: string) => string) => Edit | null} editOf null deletes the key without a condition
 */
function ask(target, { title, verb, body }, editOf) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const action = new Action();
  const onsubmit = submitted(async (field) => {
    if (action.isRunning) return;
    const edit = editOf(field);
    await action.run(() => (edit ? write(target, edit) : forceDelete(target)));
    refresh();
    if (action.error) return draw();
    dialog.close();
    target.onChange();
  });
  const draw = () =>
    patch(
      dialog,
      h(
        "form",
        { onsubmit },
        h("h2", { id: "dialog-title" }, `${title} `, h("span.data", null, asName(target.key))),
        body,
        h("p.muted", null, target.keyspace.strong ? "The change holds in all regions at once." : `The change is made in ${target.region}, and reaches the other regions from there.`),
        failure(action.error),
        h("div.buttons", null, button("Cancel", () => dialog.close()), h("button.primary", null, verb)),
      ),
    );
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.onclose = () => dialog.remove();
  draw();
  dialog.showModal();
}

/**
 * @param {Target} target
 * @param {Edit} edit
 */
function write({ keyspace, database, key }, edit) {
  return request(`/v1/keys/${keyspace.name}`, { key, database, ...edit }).catch((error) => {
    throw error.status === 412 ? new RequestError(412, edit.old ? CHANGED : TAKEN) : error;
  });
}

/** @param {Target} target */
async function forceDelete({ keyspace, database, key }) {
  const items = (keyspace.merge === "redis" ? ["key"] : ["value", "counter", "set", "map"]).map((deleted) => ({ key, database, deleted }));
  const answer = /** @type {{results: {status: number, error?: {message: string}}[]}} */ (await request(`/v1/changes/${keyspace.name}`, { items }));
  const failed = answer.results.find((result) => result.error);
  if (failed?.error) throw new RequestError(failed.status, failed.error.message);
}
