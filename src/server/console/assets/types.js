// The answers of the routes that the console uses. /openapi.json describes their fields.

/**
 * @typedef {number | null} Figure null if it is not known
 * @typedef {string | {b64: string}} Bytes
 *
 * @typedef {object} Access
 * @property {boolean} controlled
 * @property {boolean} authenticated
 * @property {string | null} name
 * @property {boolean} read
 * @property {boolean} write
 * @property {boolean} admin
 * @property {string | null} keyspace
 * @property {Bytes | null} prefix
 * @property {boolean} dev
 *
 * @typedef {object} Cluster
 * @property {string} cluster
 * @property {string | null} cluster_id
 * @property {string} node
 * @property {string} region
 * @property {number} at_ms
 * @property {Region[]} regions
 * @property {Link[]} links
 * @property {Finding[]} findings
 * @property {Figure} out_after_s
 * @property {Spares[]} spares
 * @property {{complete_at_ms: Figure} | null} last_backup
 * @property {{epoch: number, unsettled: Record<string, number>, waiting_for: string[], progress: Figure} | null} change
 * @property {{level: number, level_known: number, nodes: number, nodes_upgraded: number} | null} upgrade
 *
 * @typedef {{region: string, keyspace: string, spare: number, partitions: number, lacking: number, without_spare: number}} Spares
 * @typedef {{name: string, up: boolean, out: boolean, down_for_s: Figure, held_for_s: Figure, outlook: string | null}} Health
 *
 * @typedef {object} Region
 * @property {string} name
 * @property {number[] | null} location
 * @property {"ok" | "degraded" | "down" | "unreachable" | "slow" | "full" | "stopped"} state `slow` and `full` are added by app.js, `stopped` by playground.js
 * @property {Figure} requests_per_second
 * @property {Figure} errors_per_second
 * @property {{commands_per_second: number, p99_ms: Figure, evictions_per_second: number, errors_per_second: Record<string, number>} | null} redis
 * @property {Figure} lag_ms
 * @property {Record<string, {count: number, micros: number} | undefined>} stages
 * @property {ClusterNode[]} nodes
 *
 * @typedef {object} ClusterNode
 * @property {string} name
 * @property {string} zone
 * @property {string} http
 * @property {string | null} redis
 * @property {"ready" | "not_ready" | "unreachable"} state
 * @property {Health} health
 * @property {string | null} via
 * @property {Figure} report_age_ms
 * @property {Report | null} report
 *
 * @typedef {object} Report
 * @property {string} version
 * @property {Figure} uptime_ms
 * @property {Figure} leading
 * @property {Figure} connections
 * @property {Figure} store_bytes
 * @property {Figure} disk_free_bytes
 * @property {Figure} memory_bytes
 * @property {Figure} cpu_cores
 * @property {Figure} certificate_expires_at_ms
 *
 * @typedef {object} Progress
 * @property {Figure} lag_ms
 * @property {Figure} backlog
 * @property {Figure} backlog_bytes
 * @property {Figure} record_bytes_per_second
 * @property {Figure} scans
 * @property {"caught_up" | "shrinking" | "not_shrinking" | null} trend
 * @property {Figure} catch_up_ms
 *
 * @typedef {Progress & {name: string, priority: string}} KeyspaceFlow
 * @typedef {Progress & {bytes_per_second: Figure, cap_mbit: Figure, keyspaces: KeyspaceFlow[]}} Flow
 * @typedef {object} Link
 * @property {string} a
 * @property {string} b
 * @property {"up" | "cut" | "one_way" | "unknown" | "stopped"} state `stopped` is added by playground.js
 * @property {Figure} rtt_ms
 * @property {boolean} replicates
 * @property {string[]} relays
 * @property {Flow} a_to_b
 * @property {Flow} b_to_a
 *
 * @typedef {{severity: "critical" | "warning" | "info", kind: string, regions: string[], summary: string, advice: string}} Finding
 *
 * @typedef {Record<"requests_per_second" | "errors_per_second" | "p50_ms" | "p99_ms", Figure[]>} Traffic
 * @typedef {{name: string, http: Traffic, redis: Traffic, lag_ms: Figure[], conflicts_per_second: Figure[]}} RegionHistory
 * @typedef {{at_ms: number[], regions: RegionHistory[]}} History
 *
 * @typedef {{index: number, leader: string | null, replicas: string[]}} Partition
 * @typedef {{live_bytes: Figure, hits: number, misses: number, evicted_keys: number}} CacheFigures
 *
 * @typedef {object} Keyspace
 * @property {string} name
 * @property {"lww" | "siblings" | "redis" | "tables"} merge
 * @property {boolean} strong
 * @property {boolean} confined
 * @property {{name: string, write_ms: Figure, if_lost: "goes_on" | "stops" | "lost"}[]} strong_regions
 * @property {string} consistency
 * @property {number} replication
 * @property {number} partitions
 * @property {Figure} keys
 * @property {Figure} bytes
 * @property {Figure} max_bytes
 * @property {string | null} eviction
 * @property {Figure} ttl_ms
 * @property {{name: string, keys: Figure, bytes: Figure, cache: CacheFigures | null, partitions: Partition[]}[]} regions
 * @property {{key: Bytes, database?: number, table?: string, sort_key?: string, requests_per_second: number}[]} busiest
 * @property {Record<string, {at_ms: number, micros: number, command: Bytes[], client: string, client_name: Bytes}[]>} slow_commands
 *
 * @typedef {{at_ms: number, by: string, changes: string[]}} Change
 * @typedef {{keyspace: string, command: string, database?: number, table?: string, region: string, at_ms: number}} Deletion
 * @typedef {{deletions: Deletion[], elsewhere: string[], unavailable: string[]}} Deletions
 * @typedef {{hash: string, permissions: string[], keyspace: string | null, other_keyspaces?: string[], dropped_keyspaces?: Record<string, Figure>, default_keyspace?: string, prefix: string | null}} Rights
 * @typedef {Rights & {expires_ms: Figure, requests_per_second: Figure, bytes_per_second: Figure}} Token
 * @typedef {Pick<Keyspace, "name" | "merge" | "strong" | "confined" | "consistency" | "replication" | "max_bytes" | "eviction"> & {regions: string[], ttl_s: Figure, priority: string | null, default: boolean, tokens: string[]}} Settings
 *
 * @typedef {{key: Bytes, type: string}} ListedKey
 *
 * @typedef {object} Part a value, counter, member, field, item or entry
 * @property {Bytes} [value]
 * @property {number | bigint} [counter]
 * @property {Bytes} [member]
 * @property {string} [score]
 * @property {Bytes} [field]
 * @property {string} [at]
 * @property {string} [id]
 * @property {number | bigint} [origin]
 * @property {Bytes[]} [entry]
 * @property {Bytes} [group]
 * @property {Bytes} [part]
 * @property {Bytes[]} [state]
 * @property {string} [deleted]
 * @property {string} [expires]
 * @property {number} [bytes]
 * @property {boolean} [is_cut]
 * @property {string} [region]
 * @property {string} [written]
 * @property {{region: string, sum: number | bigint}[]} [shares]
 *
 * @typedef {object} Copy what one region has of a key
 * @property {string} region
 * @property {"answered" | "no_answer" | "not_stored"} state
 * @property {string} [message]
 * @property {number} [variant]
 * @property {string} [type]
 * @property {number} [size]
 * @property {boolean} [is_whole]
 * @property {string} [expires]
 * @property {Part[]} [parts]
 * @property {Part[]} [conflicts]
 * @typedef {{key: Bytes, agreement: "same" | "different" | "unknown", regions: Copy[]}} Comparison
 *
 * @typedef {{a: string, b: string, cut: boolean, rtt_ms: number, normal_rtt_ms: number}} EmulatedLink
 * @typedef {{name: string, region: string, running: boolean, redis: boolean}} DevNode
 * @typedef {{node: string, load: boolean, nodes: DevNode[], links: EmulatedLink[]}} Playground
 *
 * What every view gets.
 * @typedef {object} Context
 * @property {Access} access
 * @property {Cluster} cluster
 * @property {boolean} isStale whether `cluster` is the last answer of a node that no longer answers
 * @property {string[]} path the segments of the address after the view's name, percent-encoded
 * @property {URLSearchParams} query
 */

export {};
