// Dialogs that create, change and drop a keyspace.

import { RequestError, request } from "./api.js";
import { h } from "./dom.js";
import { caution, checkbox, checkboxes, input, openForm, select } from "./form.js";
import { showUnconfirmed } from "./unconfirmed.js";

/** @import { Cluster, Figure, Settings } from "./types.js" */

export const POLICIES = { redis: "Redis types", lww: "Last writer wins", siblings: "Keeps siblings", tables: "Tables" };
const EVICTIONS = { noeviction: "Refuse writes", "allkeys-lru": "Evict any keys", "volatile-lru": "Evict keys that expire" };
const TABLE_LEVELS = { eventual: "eventual", regional: "regional" };
const LEVELS = { ...TABLE_LEVELS, all_regions: "all_regions" };
const PRIORITIES = { low: "Low", normal: "Normal", high: "High" };
const SIZES = { GB: 1e9, GiB: 2 ** 30, MB: 1e6, MiB: 2 ** 20, kB: 1e3, B: 1 };
const TIMES = { d: 86400, h: 3600, m: 60, s: 1 };

/**
 * Sends only the options that the user has changed, so that the others keep their defaults, and a colleague's changes.
 * @param {Cluster} cluster
 * @param {Settings} [old] absent for a new keyspace
 */
export function editKeyspace(cluster, old) {
  const all = [...new Set([...(old?.regions ?? []), ...cluster.regions.map(({ name }) => name)])];
  const regions = old?.regions ?? all;
  const shown = {
    max_bytes: withUnit(old?.max_bytes, SIZES),
    eviction: old?.eviction ?? "noeviction",
    ttl_s: withUnit(old?.ttl_s, TIMES),
    consistency: old?.consistency ?? "regional",
    replication: String(old?.replication ?? ""),
    priority: old?.priority ?? "normal",
    partitions: "",
  };
  // A keyspace that gets only some of the regions for the first time is confined, unless the user says otherwise.
  const isNarrowed = (/** @type {unknown[]} */ chosen) => !old?.confined && regions.length === all.length && chosen.length < all.length;
  const changes = (/** @type {FormData} */ data) => {
    /** @type {Record<string, unknown>} */
    const options = old ? {} : { name: data.get("name"), merge: data.get("merge"), strong: data.has("strong") || undefined };
    for (const [name, before] of Object.entries(shown)) {
      const text = String(data.get(name) ?? before).trim();
      if (text !== before) options[name] = /^\d+$/.test(text) ? BigInt(text) : text || null;
    }
    const chosen = data.getAll("regions").sort((a, b) => Number(b === data.get("leader")) - Number(a === data.get("leader")));
    const isConfined = isNarrowed(chosen) ? !data.has("unconfined") : data.has("confined");
    // `regions` would confine it by default.
    const namesRegions = isNarrowed(chosen) || (!old && chosen.join() !== regions.join());
    if (isConfined !== !!old?.confined || namesRegions) options.confined = isConfined;
    // A confined keyspace must name its regions, even if it has all.
    if (chosen.join() !== regions.join() || options.confined) options.regions = chosen;
    return options;
  };
  const body = (/** @type {FormData | undefined} */ data) => {
    const merge = old?.merge ?? data?.get("merge") ?? "redis";
    const isStrong = old?.strong ?? (merge !== "siblings" && data?.has("strong"));
    const chosen = data?.getAll("regions").map(String) ?? regions;
    const leaving = regions.filter((region) => !chosen.includes(region));
    const joining = chosen.filter((region) => !regions.includes(region));
    const changed = old && data ? changes(data) : {};
    const hasLimit = merge === "redis" && !!(data?.get("max_bytes") ?? shown.max_bytes);
    const mayEvict = hasLimit && (data?.get("eviction") ?? shown.eviction) !== "noeviction";
    return [
      !old && input("Name", "name", "", { required: true }),
      !old && select("Kind", "merge", POLICIES),
      !old && merge !== "siblings" && checkbox("Strong: the regions agree on each write", { name: "strong" }),
      checkboxes("Regions", "regions", all, regions),
      isNarrowed(chosen) && checkbox("Not confined: its data may reach the nodes of other regions", { name: "unconfined" }),
      !isNarrowed(chosen) && (all.length > 1 || !!old?.confined) && checkbox("Confined: its data never reaches other regions", { name: "confined", checked: !!old?.confined }),
      isStrong && select("Led from", "leader", Object.fromEntries(chosen.map((name) => [name, name]))),
      !old && input("Partitions", "partitions", "", { type: "number", min: 1, placeholder: "Default" }),
      input("Replicas in a region", "replication", shown.replication, { type: "number", min: 1, placeholder: "Default" }),
      merge !== "tables" && input("Default time to live", "ttl_s", shown.ttl_s, { placeholder: "None (e.g. 30d)" }),
      merge !== "redis" && !isStrong && select("Consistency", "consistency", merge === "tables" ? TABLE_LEVELS : LEVELS, shown.consistency),
      !isStrong && all.length > 1 && select("Priority on a full link", "priority", PRIORITIES, shown.priority),
      merge === "redis" && input("Size limit", "max_bytes", shown.max_bytes, { placeholder: "None (e.g. 10GB)" }),
      hasLimit && select("When full", "eviction", EVICTIONS, shown.eviction),
      !old && h("p.muted", null, "Name, Kind and Strong cannot change later, and Partitions can only grow.", merge === "redis" && !cluster.regions.some(({ nodes }) => nodes.some((node) => node.redis)) && " No node serves Redis clients yet."),
      !!(changed.max_bytes || changed.eviction) && caution(`If the keyspace is above this limit, ${mayEvict ? "keys are deleted" : "writes are refused"} at once, in all regions.`),
      !!changed.ttl_s && caution("Keys that are written without a time to live will be deleted after this time."),
      changed.confined === true && caution("Nodes of other regions will refuse all requests for its data at once."),
      changed.confined === false && caution("Its names and values may then reach the nodes of all regions."),
      !!old?.confined && joining.length > 0 && caution(`The confined data will be copied to ${joining.join(", ")}.`),
      old && leaving.length > 0 && caution(`The keyspace will no longer be stored in ${leaving.join(", ")}.${isStrong ? "" : " Writes there are refused at once."}`),
    ];
  };
  const submit = async (/** @type {FormData} */ data) => {
    const options = changes(data);
    const now = old && options.regions ? /** @type {{keyspaces: Settings[]}} */ (await request("/v1/keyspaces")).keyspaces.find(({ name }) => name === old.name) : old;
    if (now?.regions.join() !== old?.regions.join()) throw new RequestError(409, "Its regions have changed meanwhile. Cancel, and look at them again.");
    const answer = await request(old ? `/v1/keyspaces/${old.name}` : "/v1/keyspaces", options);
    if (old && !old.confined && options.confined) showUnconfirmed(answer, "show or pass on the keyspace's data outside its regions");
  };
  openForm({ title: old ? `Change keyspace ${old.name}` : "New keyspace", verb: old ? "Save" : "Create", body, submit });
}

/** @param {Settings} keyspace */
export function dropKeyspace({ name, tokens, default: isDefault }) {
  const body = () => [
    h("p", null, "Clients in all regions lose its keys at once. The data is deleted after an hour.", isDefault && " This is the default keyspace of Redis clients."),
    tokens.length > 0 && h("p", null, `These tokens lead to it, and a later keyspace of that name needs new ones: ${tokens.join(", ")}.`),
    input("Type its name to confirm", "name", "", { required: true, pattern: name, title: name }),
  ];
  openForm({ title: `Drop keyspace ${name}?`, verb: "Drop", isDestructive: true, body, submit: () => request(`/v1/keyspaces/${name}`, undefined, "DELETE") });
}

/** @type {(amount: Figure | undefined, units: Record<string, number>) => string} in the first unit that needs no rounding */
function withUnit(amount, units) {
  const unit = Object.keys(units).find((name) => Number(amount) % units[name] === 0);
  return amount && unit ? Number(amount) / units[unit] + unit : "";
}
