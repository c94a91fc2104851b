//! `sterna keyspace`: creates, changes, grows, drops and lists keyspaces, without a file.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write};

use clap::{Args, Subcommand};
use indicatif::DecimalBytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::segment;
use sterna_command::current_topology::{CurrentTopology, current, parse_stored};
use sterna_command::options::NodeArgs;
use sterna_command::table::{or_dash, write};
use sterna_command::{CommandError, Exit, Result};
use sterna_core::{Consistency, Duration, NodeId, PartitionId, RegionId};
use sterna_placement::{
    Keyspace, KeyspaceOptions, MergePolicy, Placement, Region, Topology, units,
};
use sterna_server::http::DYNAMODB_PATH;
use sterna_wire::json::KeyspaceList;

use super::change::{PendingChange, wait_until};
use super::duration;
use super::grow::GrowArgs;
use super::plan::ask;
use crate::cli::admin::token::name_warnings;
use crate::cli::admin::unconfirmed::check_confinement;

const PATH: &str = "/v1/keyspaces";

/// Create, change, grow, drop and list keyspaces.
///
/// A keyspace has its own keys, limits and way to merge. Give each application or team one, and a token for it. A command ends when all
/// nodes that can be reached use the change. A region that is away follows when it returns.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  sterna keyspace create sessions --redis --partitions 16 --max-size 10GB --evict
  sterna keyspace create locks --redis --strong
  sterna keyspace create shop --tables
  sterna keyspace create patients --regions eu-west
  sterna keyspace set sessions --max-size 20GB --ttl 1d
  sterna keyspace set imports --priority low
  sterna keyspace grow shop
  sterna keyspace drop sessions")]
pub(crate) struct KeyspaceCommandArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Clone, Debug)]
enum Action {
    /// Create an empty keyspace. Without --redis, --tables or --siblings, it is for HTTP clients, and the last writer wins
    Create {
        /// Its name: a-z, 0-9, - and _
        name: String,
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change options of a keyspace. The others stay as they are. For more partitions, use `grow`
    Set {
        /// Its name
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Only for the advice. Without it, clap would suggest `--regions`.
        #[arg(long, hide = true, value_parser = |_: &str| Err::<u16, _>("use `sterna keyspace grow NAME --partitions N`"))]
        partitions: Option<u16>,
    },
    /// Give a keyspace more partitions, so that more nodes share its work
    ///
    /// Each region copies the keyspace while clients go on. Then requests pause for a few seconds, and the copy takes its place. All nodes
    /// must be up, and have room for the copy. The command first says what will change. See docs/sizing.md.
    ///
    /// Without --partitions, it chooses the number from the nodes that the cluster has now. So add nodes first.
    Grow(GrowArgs),
    /// Drop a keyspace in all regions. Its data is deleted after an hour
    Drop {
        /// Its name
        name: String,
        /// Do not ask. Scripts need this
        #[arg(long, short)]
        yes: bool,
    },
    /// List the keyspaces, with their options and tokens
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Options that `set` cannot change")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
struct Kind {
    /// For Redis clients, and HTTP clients too
    #[arg(long)]
    redis: bool,
    /// For clients of DynamoDB: tables with sort keys, queries and indexes
    #[arg(long, conflicts_with_all = ["redis", "siblings"])]
    tables: bool,
    /// Keep concurrent writes until a client resolves them
    #[arg(long, conflicts_with_all = ["redis", "strong"])]
    siblings: bool,
    /// The regions agree on each write, so locks hold worldwide. A write takes a round trip between regions
    #[arg(long)]
    strong: bool,
    /// A power of two, which `grow` can raise. With more than one, the keys of a Redis transaction or script need a common {tag}
    /// [default: the cluster's, or 1 with --redis or --tables]
    #[arg(long, value_name = "N")]
    partitions: Option<u16>,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Options that can change")]
struct Settings {
    /// For Redis keyspaces: the limit of live data in each region, such as 10GB or 512MiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| or_none(text, units::size))]
    max_size: Option<Value>,
    /// At that limit, delete the least recently used keys instead of refusing writes
    #[arg(long, conflicts_with = "eviction")]
    evict: bool,
    /// What to do at that limit. --evict is allkeys-lru
    #[arg(long, value_name = "POLICY", value_parser = ["noeviction", "allkeys-lru", "volatile-lru"])]
    eviction: Option<String>,
    /// With eviction: a DEL also ends what other regions add to a set or sorted set meanwhile. Leave it off if sets hold cache tags;
    /// --whole-sets=false turns it off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    whole_sets: Option<bool>,
    /// The time to live of keys that get none from their client, such as 15m or 30d, or `none`
    #[arg(long, value_name = "TIME", value_parser = |text: &str| or_none(text, units::seconds))]
    ttl: Option<Value>,
    /// For Redis keyspaces: split a MULTI with keys in several slots instead of refusing it, as Django's cache needs
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    split_transactions: Option<bool>,
    /// The regions that store it, such as us-east,eu-west. In a strong keyspace, the first that works leads [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Option<Vec<String>>,
    /// No name or value reaches a node outside --regions, not even for its console or as a relay. Such nodes refuse all requests for the
    /// data. --confined=false turns that off [default: true with --regions]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    confined: Option<bool>,
    /// Replicas in each region [default: 3, or 1 in a region with fewer nodes]
    #[arg(long, value_name = "N")]
    replication: Option<u16>,
    /// For HTTP keyspaces: the consistency level of requests that choose none: eventual, regional or all_regions. For tables: that of
    /// reads without ConsistentRead
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Consistency>,
    /// For HTTP keyspaces and tables: how long to keep values or items that lost to concurrent ones, such as 7d, or `none`
    #[arg(long, value_name = "TIME", value_parser = |text: &str| or_none(text, units::seconds))]
    keep_conflicts: Option<Value>,
    /// Never show a reply before its post: within a partition, a write appears only with all that its region had. A region then gets
    /// all writes at the pace of its slowest link; --causal=false turns it off [default: on, except in a cache]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    causal: Option<bool>,
    /// Has an effect only until the upgrade from 0.6.0 is finished. From then on, concurrent pushes to a list always stay whole
    #[arg(long, hide = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ordered_lists: Option<bool>,
    /// For Redis keyspaces: refuse a command within this time, from 2s to 30s, if no leader serves it, as in a region that is cut off from a
    /// strong keyspace; or `none` [default: commands may wait for 30 s]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| or_none(text, units::seconds))]
    refuse_after: Option<Value>,
    /// Its share of a full link between regions. Each level gets four times as much as the one below [default: normal]
    #[arg(long, value_name = "LEVEL", value_parser = ["low", "normal", "high"])]
    priority: Option<String>,
    /// Make it the keyspace of Redis clients that have no token, and of new tokens that name no keyspace
    #[arg(long)]
    default: bool,
}

/// Parses a quantity, or `none`, which removes the option.
fn or_none(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Value, String> {
    Ok(if text == "none" {
        Value::Null
    } else {
        parse(text)?.into()
    })
}

/// The options that the user has given.
fn given<const N: usize>(options: [(&str, Option<Value>); N]) -> KeyspaceOptions {
    options
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

impl Settings {
    fn options(&self) -> KeyspaceOptions {
        let eviction = self
            .eviction
            .as_deref()
            .or(self.evict.then_some("allkeys-lru"));
        // The default needs no line in the topology.
        let priority = self.priority.as_deref().map(|level| match level {
            "normal" => Value::Null,
            other => other.into(),
        });
        let on_or_removed = |is_on: bool| is_on.then_some(true).into();
        given([
            ("priority", priority),
            ("confined", self.confined.map(Value::from)),
            ("ordered_lists", self.ordered_lists.map(on_or_removed)),
            ("refuse_after_s", self.refuse_after.clone()),
            ("causal", self.causal.map(Value::from)),
            ("max_bytes", self.max_size.clone()),
            ("eviction", eviction.map(Value::from)),
            ("whole_sets", self.whole_sets.map(Value::from)),
            ("ttl_s", self.ttl.clone()),
            (
                "split_transactions",
                self.split_transactions.map(Value::from),
            ),
            ("regions", self.regions.clone().map(Value::from)),
            ("replication", self.replication.map(Value::from)),
            (
                "consistency",
                self.consistency.map(|it| it.to_string().into()),
            ),
            ("conflicts_kept_s", self.keep_conflicts.clone()),
            ("default", self.default.then_some(Value::Bool(true))),
        ])
    }
}

/// The options of the file that the cluster's errors name, and their flags.
const FLAGS: [(&str, &str); 16] = [
    ("add `regions`", "add --regions"),
    ("`causal`", "--causal"),
    ("`ordered_lists`", "--ordered-lists"),
    ("`refuse_after_s`", "--refuse-after"),
    ("`whole_sets`", "--whole-sets"),
    ("`priority`", "--priority"),
    ("`merge = \"redis\"`", "--redis"),
    ("`strong = true`", "--strong"),
    ("`replication = 1`", "--replication 1"),
    ("`replication`", "--replication"),
    ("`partitions`", "--partitions"),
    ("`max_bytes`", "--max-size"),
    ("`eviction`", "eviction"),
    ("`ttl_s`", "--ttl"),
    ("`split_transactions`", "--split-transactions"),
    ("`conflicts_kept_s`", "--keep-conflicts"),
];

/// The path of a keyspace.
pub(super) fn path(name: &str) -> String {
    format!("{PATH}/{}", segment(name.as_bytes()))
}

pub(super) async fn post<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    options: impl Into<Value>,
) -> Result<T> {
    match client.post_json(path, &options.into()).await {
        Err(error) if error.is_code("bad_topology") => {
            let with_flag = |text: String, (option, flag): (&str, &str)| text.replace(option, flag);
            Err(CommandError::usage(
                FLAGS.into_iter().fold(error.to_string(), with_flag),
            ))
        }
        reply => Ok(reply?.body),
    }
}

impl KeyspaceCommandArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = &self.node.client()?;
        let before = current(client).await?;
        let (name, after) = match &self.action {
            Action::List { json } => return list(client, *json, out).await,
            Action::Grow(args) => return args.run(client, before, out).await,
            Action::Create {
                name,
                kind,
                settings,
            } => {
                let merge = kind
                    .redis
                    .then_some("redis")
                    .or(kind.tables.then_some("tables"))
                    .or(kind.siblings.then_some("siblings"));
                let mut options = given([
                    ("name", Some(json!(name))),
                    ("merge", merge.map(Value::from)),
                    ("strong", kind.strong.then_some(Value::Bool(true))),
                    ("partitions", kind.partitions.map(Value::from)),
                ]);
                options.extend(settings.options());
                let after = post(client, PATH, options).await?;
                if let Some(tokens) = tokens_of(client, name).await? {
                    writeln!(out, "note: these tokens already lead to it: {tokens}")?;
                }
                if kind.tables {
                    writeln!(
                        out,
                        "note: its endpoint URL is that of any node, followed by {DYNAMODB_PATH}{name}"
                    )?;
                }
                (name, after)
            }
            Action::Set { name, settings, .. } => {
                let options = settings.options();
                if options.is_empty() {
                    return Err(CommandError::usage(
                        "give an option to change: see `sterna keyspace set --help`",
                    ));
                }

                let after = post(client, &path(name), options).await?;
                let confines = settings.confined == Some(true) || settings.regions.is_some();
                check_confinement(&before, &after, confines.then_some(name.as_str()))?;
                (name, after)
            }
            Action::Drop { name, yes } => {
                if let Some(tokens) = tokens_of(client, name).await? {
                    writeln!(out, "note: these tokens lead to it: {tokens}")?;
                }
                if !yes && !io::stdin().is_terminal() {
                    return Err(CommandError::usage(
                        "nothing was changed: to drop a keyspace without a terminal, add --yes",
                    ));
                }
                if !yes
                    && !ask(
                        out,
                        &format!("Drop {name} with all its keys, in all regions?"),
                    )?
                {
                    return Err(CommandError::Negative("nothing was changed".to_owned()));
                }
                (name, client.delete_json(&path(name)).await?.body)
            }
        };
        follow(client, &before, &after, name, out).await
    }
}

/// The names of the tokens that lead to a keyspace, if there are any.
async fn tokens_of(client: &Client, name: &str) -> Result<Option<String>> {
    let KeyspaceList { keyspaces } = client.get_json(PATH).await?.body;
    let found = keyspaces
        .iter()
        .find(|it| it.name == name && !it.tokens.is_empty());
    Ok(found.map(|it| it.tokens.join(", ")))
}

/// Prints what has changed, and waits until it is in effect.
async fn follow(
    client: &Client,
    before: &CurrentTopology,
    after: &CurrentTopology,
    name: &str,
    out: &mut dyn Write,
) -> Result<Exit> {
    // A repeated command finds nothing to change, but must wait like the first while that is not complete.
    let is_repeated = before.text == after.text;
    let unfinished = after.last_complete.as_ref().filter(|_| is_repeated);
    let before = unfinished.unwrap_or(&before.text);

    let mut pending = PendingChange::new(after, before)?;
    // Other commands may have changed other keyspaces meanwhile.
    pending
        .changes
        .retain(|line| line.split([' ', ':']).any(|word| word == name));
    let (old, new) = (
        parse_stored(before)?.at_version(after.cluster_version),
        &pending.topology,
    );
    if pending.changes.is_empty() {
        writeln!(out, "nothing to change")?;
        return Ok(Exit::Success);
    }
    writeln!(out, "{}", pending.changes.join("\n"))?;
    for line in old.consequences(new) {
        writeln!(out, "note: {line}")?;
    }
    if let Some(note) = causal_note(&old, new, name) {
        writeln!(out, "note: {note}")?;
    }
    for line in name_warnings(client, &old, new).await {
        writeln!(out, "note: {line}")?;
    }
    // A priority moves no data, so it need not wait for an earlier change that a full link holds up.
    if old.differs_only_in_traffic(new) {
        writeln!(out, "done")?;
        return Ok(Exit::Success);
    }
    let (was, is) = (old.keyspace_named(name), new.keyspace_named(name));
    let moves_data = was
        .zip(is)
        .is_some_and(|(was, is)| was.regions != is.regions || !was.has_replication_of(is));
    let mut away = BTreeSet::new();
    let mut is_complete = false;

    // A change may be unable to complete: it waits for nodes that are away, or an earlier change has yet to move its data.
    let is_in_effect = async |now: &CurrentTopology| {
        let peers = client.status().await?.peers.into_iter();
        away = peers
            .filter(|peer| !peer.up)
            .map(|peer| peer.node)
            .collect();
        let is_known =
            !now.unsettled.is_empty() && now.waiting_for.iter().all(|node| away.contains(node));
        let is_held_up = !now.waiting_for.is_empty();
        is_complete = now.unfinished == 0;
        Ok(!moves_data && is_known && (is_held_up || now.unfinished > 1))
    };
    wait_until(client, &pending, is_in_effect, out).await?;
    if !away.is_empty() {
        let nodes = Vec::from_iter(away.iter().map(String::as_str)).join(", ");
        let can_start = |keyspace| has_majorities(keyspace, new, &away);
        if was.is_none() && !is_complete && !is.is_none_or(can_start) {
            return Err(CommandError::Negative(format!(
                "keyspace `{name}` is created, but waits for nodes that cannot be reached: {nodes}. Start them, or remove them from the topology"
            )));
        }

        // A single node that is down serves nobody, but a region that is cut off does.
        let is_cut_off = |region: &&Region| {
            let had_keyspace = was.is_some_and(|it| it.regions.contains(&region.id));
            had_keyspace && region.nodes.iter().all(|it| away.contains(&it.name))
        };
        let cut_off = new.regions.iter().filter(is_cut_off);
        let regions = Vec::from_iter(cut_off.map(|it| it.name.as_str())).join(", ");
        if is.is_none() && !regions.is_empty() {
            return Err(CommandError::Negative(format!(
                "keyspace `{name}` is dropped, but these regions go on serving it until they can be reached: {regions}"
            )));
        }

        writeln!(
            out,
            "note: these nodes follow when they can be reached again: {nodes}"
        )?;
    }
    writeln!(out, "done")?;
    Ok(Exit::Success)
}

/// Warns if a keyspace with several partitions gets causal order, which its user may expect between all keys.
fn causal_note(old: &Topology, new: &Topology, name: &str) -> Option<String> {
    let keyspace = new.keyspace_named(name)?;
    let was_causal = old
        .keyspace_named(name)
        .is_some_and(|it| it.causal == Some(true));
    let count = keyspace.partition_count(new.partitions);

    (keyspace.causal == Some(true) && !was_causal && count > 1)
        .then(|| causal_scope(keyspace, count))
}

/// Says which writes keep their causal order in a keyspace with several partitions.
pub(super) fn causal_scope(keyspace: &Keyspace, partitions: u16) -> String {
    let related = match keyspace.merge {
        MergePolicy::Redis => "keys with a common {tag}",
        MergePolicy::Tables => "items of one table with the same partition key",
        MergePolicy::Lww | MergePolicy::Siblings => "writes to one key",
    };
    format!(
        "with {partitions} partitions, causal order holds only between {related}. Order between all keys needs a keyspace with --partitions 1"
    )
}

/// Whether a new keyspace works in the regions that can be reached: each of its Raft groups there has a majority.
fn has_majorities(keyspace: &Keyspace, topology: &Topology, away: &BTreeSet<String>) -> bool {
    let is_up = |id: &NodeId| {
        topology
            .node(*id)
            .is_some_and(|it| !away.contains(&it.name))
    };
    let is_reachable = |id: &RegionId| {
        let region = topology.region(*id);
        region.is_some_and(|it| it.nodes.iter().any(|node| is_up(&node.id)))
    };
    let has_majority =
        |members: &[NodeId]| members.iter().filter(|it| is_up(it)).count() * 2 > members.len();

    let placement = Placement::new(topology);
    let works = |index| {
        let partition = PartitionId {
            keyspace: keyspace.id,
            index,
        };
        if keyspace.is_strong {
            return has_majority(&placement.members(partition));
        }

        let mut groups = placement.regions(partition).iter();
        groups.all(|(region, members)| !is_reachable(region) || has_majority(members))
    };
    keyspace.regions.iter().any(is_reachable) && keyspace.partitions(topology.partitions).all(works)
}

async fn list(client: &Client, is_json: bool, out: &mut dyn Write) -> Result<Exit> {
    let list: KeyspaceList = client.get_json(PATH).await?.body;
    if is_json {
        writeln!(out, "{}", json!(list))?;
        return Ok(Exit::Success);
    }
    let rows = list.keyspaces.into_iter().map(|it| {
        let strong = if it.strong { "strong " } else { "" };
        let confined = if it.confined { " (confined)" } else { "" };
        let default = if it.default { " (default)" } else { "" };
        vec![
            it.name,
            format!("{strong}{}{default}", it.merge),
            it.partitions.to_string(),
            or_dash(it.max_bytes.map(DecimalBytes)),
            or_dash(it.eviction) + if it.whole_sets { ", whole sets" } else { "" },
            or_dash(it.ttl_s.map(Duration::from_secs).map(duration)),
            it.regions.join(",") + confined,
            or_dash((!it.tokens.is_empty()).then(|| it.tokens.join(","))),
        ]
    });
    write(
        out,
        &[
            "keyspace",
            "kind",
            ">partitions",
            ">max size",
            "eviction",
            ">ttl",
            "regions",
            "tokens",
        ],
        rows,
    )?;
    Ok(Exit::Success)
}
