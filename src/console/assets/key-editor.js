// Dialogs that edit and delete. They write lines of the change feed, in the region of the node that served the page.

import { RequestError, request } from "./api.js";
import { asText } from "./bytes.js";
import { h, patch, submitted } from "./dom.js";
import { Action, refresh } from "./live.js";
import { button, failure } from "./widgets.js";

/** @import { Content } from "./dom.js" */
/** @import { Bytes, Keyspace, Part } from "./types.js" */
/** @typedef {{keyspace: Keyspace, database: number, key: Bytes, region: string, onChange: () => void}} Target */

/**
 * A text field would damage binary values, shortened ones, and carriage returns.
 * @param {Part} part
 */
export function canEdit({ value, counter, score, is_cut }) {
  return !is_cut && (counter !== undefined || score !== undefined || (typeof value === "string" && !value.includes("\r")));
}

/**
 * @param {Target} target
 * @param {Part} part
 */
export function editPart(target, part) {
  const { field, member, at, expires, counter, score, value } = part;
  const input = { name: "content", autofocus: true, spellcheck: "false" };
  /** @type {(label: string, control: Content, content: (text: string) => Part) => void} */
  const edit = (label, control, content) =>
    ask(target, { title: "Edit", verb: "Save", body: h("label", null, label, control) }, (text) => [{ field, member, at, expires, ...content(text) }]);
  if (value !== undefined) edit("Value", h("textarea.data", { ...input, rows: 6 }, asText(value)), (text) => ({ value: text }));
  else if (score !== undefined) edit("Score", h("input.data", { ...input, value: score, required: true }), (text) => ({ score: text }));
  else edit("Counter", h("input.data", { ...input, value: counter, required: true, pattern: "-?[0-9]+" }), (text) => ({ counter: BigInt(text) }));
}

/**
 * @param {Target} target
 * @param {Part} part
 */
export function removePart(target, { field, member, at, id, origin, value }) {
  const kind = member !== undefined ? "member" : at !== undefined ? "item" : id !== undefined ? "entry" : "field";
  const deleted = kind !== "field" ? kind : value === undefined ? "counter" : "value";
  const body = h("p", null, `This removes the ${kind} `, h("code", null, asText(field ?? member ?? id ?? value ?? "")), ".");
  ask(target, { title: "Remove from", verb: "Remove", body }, () => [{ field, member, at, id, origin, deleted }]);
}

/** @param {Target} target */
export function deleteKey(target) {
  const kinds = target.keyspace.merge === "redis" ? ["key"] : ["value", "counter", "set", "map"];
  const body = h("p", null, "This deletes the key with all that it holds. It cannot be undone.");
  ask(target, { title: "Delete", verb: "Delete", body }, () => kinds.map((deleted) => ({ deleted })));
}

/**
 * @param {Target} target
 * @param {{title: string, verb: string, body: Content}} words
 * @param {(text: string) => Part[]} lines
 */
function ask(target, { title, verb, body }, lines) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const action = new Action();
  const onsubmit = submitted(async (field) => {
    if (action.isRunning) return;
    await action.run(() => write(target, lines(field("content"))));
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
        h("h2", { id: "dialog-title" }, `${title} `, h("span.data", null, asText(target.key))),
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
 * @param {Part[]} lines
 */
async function write({ keyspace, database, key }, lines) {
  const items = lines.map((line) => ({ key, database: database || undefined, ...line }));
  const answer = /** @type {{results: {status: number, error?: {message: string}}[]}} */ (await request(`/v1/changes/${keyspace.name}`, { items }));
  const failed = answer.results.find((result) => result.error);
  if (failed?.error) throw new RequestError(failed.status, failed.error.message);
}
