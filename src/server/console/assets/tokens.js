// Lists, creates, changes and revokes access tokens. The browser makes the secret, and sends only its hash.

import { RequestError, hasToken, request } from "./api.js";
import { h } from "./dom.js";
import { caution, checkbox, checkboxes, input, openForm, select } from "./form.js";
import { UNKNOWN, rate, relative, throughput } from "./format.js";
import { watchSettings, watchTokens } from "./live.js";
import { showUnconfirmed } from "./unconfirmed.js";
import { badge, button, heading, pending, table } from "./widgets.js";

/** @import { Context, Token } from "./types.js" */

const COLUMNS = ["Token", "Permissions", "Keyspaces", "Key prefix", "Expires", ">Request limit", ">Traffic limit", ">Actions"];
const PERMISSIONS = { read: "Read", "read,write-data": "Read and write data", "write-data": "Write data", "read,write": "Read, write, flush and drop", write: "Write, flush and drop", admin: "Administrator", "": "Status only" };
const LIFETIMES = { never: "Never", "1d": "In a day", "7d": "In a week", "30d": "In 30 days", "90d": "In 90 days", "365d": "In a year" };

const keyspacesOf = (/** @type {Token | undefined} */ token) => (token?.keyspace ? [token.keyspace, ...(token.other_keyspaces ?? [])] : []);

/** @param {Context} context */
export function tokens({ access, cluster }) {
  const live = watchTokens();
  const keyspaces = watchSettings().data?.keyspaces.map(({ name }) => name);
  const isOwn = (/** @type {string} */ name) => hasToken() && name === access.name;
  const rows = Object.entries(live.data?.tokens ?? {}).map(([name, token]) => [
    [name, isOwn(name) && h("small", null, "You are signed in with it")],
    token.permissions.join(", ") || "status only",
    keyspacesOf(token).map((keyspace) => (Object.hasOwn(token.dropped_keyspaces ?? {}, keyspace) ? `${keyspace} (dropped)` : keyspace)).join(", ") || "All",
    token.prefix ? h("code", null, token.prefix) : UNKNOWN,
    token.expires_ms === null ? "Never" : token.expires_ms <= cluster.at_ms ? badge("warning", "Expired") : relative(Number(token.expires_ms), cluster.at_ms),
    rate(token.requests_per_second),
    throughput(token.bytes_per_second),
    h("div.buttons", null, [
      button("Change", !!keyspaces && (() => edit(keyspaces, name, token)), { class: "small", "aria-label": `Change ${name}` }),
      button("Revoke", () => revoke(name, isOwn(name)), { class: "small danger", "aria-label": `Revoke ${name}` }),
    ]),
  ]);
  return [
    heading("Tokens", h("div.buttons", null, button("New token", !!keyspaces && (() => edit(keyspaces)), { class: "primary" }))),
    !access.controlled && h("p.muted", null, "This node does not control access: clients without a token may do everything."),
    h("div.card.listing", null, !live.data ? pending(live) : rows.length > 0 ? table("Tokens", COLUMNS, rows) : h("p.empty", null, "No tokens yet. Give each application its own.")),
  ];
}

/**
 * @param {string[]} keyspaces
 * @param {string} [oldName]
 * @param {Token} [old] absent for a new token
 */
function edit(keyspaces, oldName, old) {
  const permissions = old?.permissions.includes("admin") ? "admin" : (old?.permissions.join() ?? "read");
  const limit = { type: "number", min: 1, max: 2 ** 32 - 1, placeholder: "No limit" };
  const body = (/** @type {FormData | undefined} */ data) => {
    const isNew = !old || data?.has("replace");
    const hasScope = isNew && (data?.get("permissions") ?? permissions) !== "admin";
    return [
      old ? checkbox("Replace the secret and the rights", { name: "replace" }) : input("Name", "name", "", { required: true }),
      isNew && select("Permissions", "permissions", PERMISSIONS, permissions),
      hasScope && checkboxes("Keyspaces (all, if you choose none)", "keyspaces", [...new Set([...keyspacesOf(old), ...keyspaces])], keyspacesOf(old)),
      hasScope && input("Key prefix", "prefix", old?.prefix, { placeholder: "All keys" }),
      select("Expires", "expires", old ? { same: "As before", ...LIFETIMES } : LIFETIMES),
      input("Requests/s at each node", "requests", old?.requests_per_second, limit),
      input("Bytes/s at each node", "bytes", old?.bytes_per_second, limit),
      old && isNew && caution("Clients with the old secret are refused within seconds."),
    ];
  };
  const submit = async (/** @type {FormData} */ data) => {
    const text = (/** @type {string} */ field) => String(data.get(field) ?? "");
    const name = oldName ?? text("name");
    const expires_ms = text("expires") === "same" ? old?.expires_ms : text("expires") === "never" ? null : Date.now() + parseInt(text("expires")) * 864e5;
    const limits = { expires_ms, requests_per_second: Number(text("requests")) || null, bytes_per_second: Number(text("bytes")) || null };
    const save = (/** @type {object} */ rights) => request("/v1/tokens", { name, token: { ...rights, ...limits }, replaces: old });
    if (old && !data.has("replace")) return save(old);
    const { secret, hash } = await newSecret(name);
    const chosen = data.getAll("keyspaces");
    const default_keyspace = chosen.join() === keyspacesOf(old).join() ? old?.default_keyspace : undefined;
    const answer = await save({ hash, permissions: text("permissions").split(",").filter(Boolean), keyspace: chosen[0], other_keyspaces: chosen.slice(1), default_keyspace, prefix: text("prefix") || null });
    const field = h("textarea.data", { "aria-label": "Secret", readonly: true, rows: 3, onfocus: (/** @type {{target: HTMLTextAreaElement}} */ { target }) => target.select() }, secret);
    // The form must close first, so that the focus later returns to the page.
    setTimeout(openForm, 0, { title: `Token ${name}`, verb: "Done", body: () => [h("p", null, "Copy it now. The cluster keeps only its hash, and cannot show it again."), field] });
    showUnconfirmed(answer, "accept the old secret");
  };
  openForm({ title: old ? `Change token ${oldName}` : "New token", verb: old ? "Save" : "Create", body, submit });
}

/** @param {string} name */
async function newSecret(name) {
  if (!isSecureContext) throw new RequestError(0, "The browser makes tokens only over HTTPS or on localhost. Use `sterna token create`.");
  const hex = (/** @type {Uint8Array} */ bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const secret = `sterna.${name}.${hex(crypto.getRandomValues(new Uint8Array(32)))}`;
  return { secret, hash: hex(new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(secret)))) };
}

/**
 * @param {string} name
 * @param {boolean} isOwn
 */
function revoke(name, isOwn) {
  const body = () => [h("p", null, "Its clients are refused within seconds. This cannot be undone."), isOwn && caution("You are signed in with this token, and will be signed out.")];
  openForm({ title: `Revoke token ${name}?`, verb: "Revoke", isDestructive: true, body, submit: async () => showUnconfirmed(await request(`/v1/tokens/${name}`, undefined, "DELETE"), "accept the token") });
}
