//! The keyspace in Sterna: where its Redis endpoints are, and how batches of commands get there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use rustls::ClientConfig;
use serde::Deserialize;
use sterna_client::Client;
use sterna_client::internal::redis::{Connection, SILENCE_MAX, encode, error_of};
use sterna_command::merge_policy::policy_of;
use sterna_command::options::KeyspaceName;
use sterna_command::{CommandError, Result, cluster_version};
use sterna_core::evaluation::Reply;
use sterna_placement::MergePolicy;
use sterna_wire::json::{KeyspaceEntry, Limits, Status};
use sterna_wire::rdb::quoted;
use tokio::time::{Instant, sleep};

use super::{DATABASES, text};
use crate::confined::check_is_inside;
use crate::feed::find_keyspace;

/// A node forwards at most this many commands, or bytes, at once.
const BATCH_COMMANDS_FULL: usize = 1_000;
pub(super) const BATCH_BYTES_FULL: usize = 1 << 20;
/// For a batch that is safe to retry, replies beyond this size are not read.
const REPLIES_BYTES_FULL: usize = 32 << 20;
/// A list or stream can be written again from its start until it has taken this many bytes.
const REPLAY_BYTES_MAX: usize = 2 << 20;
/// After this time without a reply, a read tests the node and its leader before they get a batch that cannot be retried.
const PROBE_AFTER: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The prefixes of errors that a leader change causes. After all but `UNKNOWN`, the command has had no effect.
const TRANSIENT: [&str; 5] = [
    "LOADING",
    "TRYAGAIN",
    "UNKNOWN",
    "ERR nothing happened",
    "ERR nobody answered",
];

/// Where Redis clients connect.
#[derive(Args, Clone, Debug)]
pub(crate) struct EndpointArgs {
    /// For data of Redis: Sterna's address for Redis clients [default: those of the nodes in the endpoint's region]
    #[arg(long, value_name = "HOST:PORT")]
    redis_endpoint: Option<String>,
}

/// A keyspace for Redis clients.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) keyspace: KeyspaceEntry,
    pub(super) limits: Limits,
    /// The key prefix to which the token is restricted.
    pub(super) prefix: String,
    addresses: Vec<String>,
    /// Whether the user has chosen the address.
    is_named: bool,
    /// Has the TLS settings, and renews them when their files change.
    credentials: Client,
    /// The first command of a connection.
    login: Vec<String>,
    patience: Duration,
}

/// The response to `GET /v1/access`.
#[derive(Deserialize)]
struct Rights {
    controlled: bool,
    name: Option<String>,
    keyspace: Option<String>,
    #[serde(default)]
    other_keyspaces: Vec<String>,
    default_keyspace: Option<String>,
    prefix: Option<String>,
}

impl Rights {
    fn allows(&self, keyspace: &String) -> bool {
        self.keyspace.as_ref().is_none_or(|first| first == keyspace)
            || self.other_keyspaces.contains(keyspace)
    }
}

/// The response to `GET /v1/cluster`.
#[derive(Deserialize)]
struct Overview {
    regions: Vec<Region>,
}

#[derive(Deserialize)]
struct Region {
    name: String,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    redis: Option<String>,
}

impl Target {
    /// Finds the keyspace that the user has named, or else the one that a Redis client with the same token gets.
    pub(crate) async fn find(
        client: &Client,
        named: &KeyspaceName,
        endpoint: &EndpointArgs,
        patience: Duration,
    ) -> Result<Self> {
        // At the Redis endpoint the token counts, so its rights are the ones to ask for.
        let client = &client.preferring_token()?;
        let status = cluster_version::status(client).await?;
        let rights: Rights = client.get_json("/v1/access").await?.body;
        let access = client.access();
        let mut keyspaces = status.keyspaces.iter();
        let first = keyspaces
            .find(|it| policy_of(it) == Some(MergePolicy::Redis))
            .map(|it| &it.name);
        let default_name = rights
            .default_keyspace
            .as_ref()
            .or(rights.keyspace.as_ref())
            .or(first);
        let default_name = default_name.map_or(named.name(), String::as_str);
        let keyspace = find_keyspace(&status, named.given.as_deref().unwrap_or(default_name))?;
        let name = &keyspace.name;
        if policy_of(keyspace) != Some(MergePolicy::Redis) {
            return Err(CommandError::usage(format!(
                "the keyspace `{name}` is not for Redis clients: use one with merge = \"redis\""
            )));
        }
        // An import reads values, too, when it compares them.
        check_is_inside(&status, name)?;

        let login = match &access.token {
            None if !rights.controlled => vec!["AUTH", name, "any"],
            // These two user names would lead to the token's default keyspace.
            Some(token)
                if name != default_name
                    && name != "default"
                    && Some(name) != rights.name.as_ref()
                    && rights.allows(name) =>
            {
                vec!["AUTH", name, token]
            }
            _ if name != default_name => {
                return Err(CommandError::usage(format!(
                    "this token or certificate leads Redis clients to the keyspace `{default_name}`: use a token from \
                     `sterna token create --read --write --keyspace {name}`"
                )));
            }
            Some(token) => vec!["AUTH", token],
            // With a message, it also succeeds during an outage, which the commands then wait out.
            None => vec!["PING", "sterna"],
        };
        Ok(Self {
            keyspace: keyspace.clone(),
            limits: status.limits,
            prefix: rights.prefix.clone().unwrap_or_default(),
            addresses: match &endpoint.redis_endpoint {
                Some(address) => vec![address.clone()],
                None => addresses(client, &status, keyspace).await?,
            },
            is_named: endpoint.redis_endpoint.is_some(),
            login: login.into_iter().map(str::to_owned).collect(),
            credentials: client.clone(),
            patience,
        })
    }

    /// Whether the keyspace has several partitions, so that commands and transactions must stay within a slot.
    pub(super) fn has_slots(&self) -> bool {
        self.keyspace.partitions.is_some_and(|count| count > 1)
    }

    /// Connects to the first node that answers, starting at index `first`.
    async fn connect(
        &self,
        first: usize,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Connection> {
        let mut failure = String::new();
        let addresses = self.addresses.iter().cycle().skip(first);
        for address in addresses.take(self.addresses.len()) {
            let open = async {
                let mut connection = Connection::open(address, tls).await?;
                let refusal = error_of(&connection.call(&self.login).await?);
                refusal.map_or(Ok(()), |text| Err(io::Error::other(text)))?;
                if self.is_named {
                    self.refuse_cluster_port(&mut connection).await?;
                }
                io::Result::Ok(connection)
            };
            match open.await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = format!("Sterna's Redis endpoint {address}: {error}"),
            }
        }
        Err(io::Error::other(failure))
    }

    /// At the port for clients of Redis Cluster, a scan has only the keys that the node leads. An export would lack the others.
    async fn refuse_cluster_port(&self, connection: &mut Connection) -> io::Result<()> {
        let [a, b] = ["a", "b"].map(|end| format!("{}{end}", self.prefix));
        let error = error_of(&connection.call(&["EXISTS", &a, &b]).await?);
        if error.is_some_and(|text| text.starts_with("CROSSSLOT") || text.starts_with("MOVED")) {
            let why = "it is for clients of Redis Cluster: use the node's address `redis`";
            return Err(io::Error::other(why));
        }
        Ok(())
    }

    /// Opens a connection. Fails without retries if no node answers.
    pub(super) async fn open(&self) -> Result<TargetClient<'_>> {
        let mut client = self.client();
        let connection = client.reconnect().await.map_err(|error| {
            CommandError::Stopped(format!("{error}\n--redis-endpoint names another address"))
        })?;
        client.connection = Some(connection);
        Ok(client)
    }

    /// A client that connects for its first batch, with retries.
    pub(super) fn client(&self) -> TargetClient<'_> {
        TargetClient {
            target: self,
            connection: None,
            tls: None,
            answered_at: Instant::now(),
            failures: 0,
            name: format!("sterna-move-{:016x}", fastrand::u64(..)),
            is_unsettled: false,
            replay: None,
        }
    }
}

/// The Redis endpoints of one region that serves the keyspace: if possible that of the node which was asked, and this node first.
async fn addresses(
    client: &Client,
    status: &Status,
    keyspace: &KeyspaceEntry,
) -> Result<Vec<String>> {
    let Overview { mut regions } = client.get_json("/v1/cluster").await?.body;
    regions.retain(|region| keyspace.strong || keyspace.regions.contains(&region.name));
    regions.sort_by_key(|region| region.name != status.region);
    let mut addresses = regions.into_iter().map(|mut region| {
        region.nodes.sort_by_key(|node| node.name != status.node);
        Vec::from_iter(region.nodes.into_iter().filter_map(|node| node.redis))
    });
    addresses.find(|found| !found.is_empty()).ok_or_else(|| {
        CommandError::usage(
            "no node has an address for Redis clients: add `redis = \"HOST:PORT\"` to the nodes in the topology file",
        )
    })
}

/// Commands that are sent together.
#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    /// The name and the first argument of each command. `None` for the `SELECT`s between them.
    labels: Vec<Option<(Bytes, Bytes)>>,
    database: Option<u64>,
    /// The database of the last `DEL`, and its positions in `bytes` and `labels`.
    last_delete: Option<(u64, usize, usize)>,
    /// The batch must not be retried, because it would append or count twice.
    pub(super) is_once_only: bool,
}

impl Batch {
    pub(super) fn push(&mut self, database: u64, command: &[Bytes]) {
        self.select(database);
        if command.first().is_some_and(|name| name == "DEL") {
            self.last_delete = Some((database, self.bytes.len(), self.labels.len()));
        }
        encode(command, &mut self.bytes);
        let word = |at: usize| command.get(at).cloned().unwrap_or_default();
        self.labels.push(Some((word(0), word(1))));
    }

    fn select(&mut self, database: u64) {
        if self.database.replace(database) != Some(database) {
            encode(&["SELECT".into(), text(database)], &mut self.bytes);
            self.labels.push(None);
        }
    }

    fn followed_by(mut self, next: &Self) -> Self {
        self.bytes.extend_from_slice(&next.bytes);
        self.labels.extend_from_slice(&next.labels);
        self.database = next.database;
        self
    }

    /// The last `DEL`, and the commands after it.
    fn since_last_delete(&self) -> Option<Self> {
        let (database, byte, label) = self.last_delete?;
        let mut tail = Self::default();
        tail.select(database);
        tail.bytes.extend_from_slice(self.bytes.get(byte..)?);
        tail.labels.extend_from_slice(self.labels.get(label..)?);
        tail.database = self.database;
        Some(tail)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.labels.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.labels.len() >= BATCH_COMMANDS_FULL || self.bytes.len() >= BATCH_BYTES_FULL
    }

    /// A message for each command that has failed.
    pub(super) fn refusals(&self, replies: &[Reply]) -> Vec<String> {
        let all = self.labels.iter().flatten().zip(replies);
        let refusals = all.filter_map(|((name, key), reply)| {
            let error = error_of(reply)?;
            let (name, key) = (name.escape_ascii(), quoted(key));
            Some(format!("Sterna has refused {name} {key}: {error}"))
        });
        refusals.collect()
    }
}

/// A connection that is opened again when its node fails.
pub(super) struct TargetClient<'a> {
    target: &'a Target,
    connection: Option<Connection>,
    /// The settings with which the connection was made.
    tls: Option<Arc<ClientConfig>>,
    answered_at: Instant,
    failures: usize,
    /// The name of its connections in `CLIENT LIST`.
    name: String,
    /// Whether a broken connection may still deliver commands.
    is_unsettled: bool,
    /// What [`Self::write`] has sent since its last `DEL`, unless that is too much.
    replay: Option<Batch>,
}

impl TargetClient<'_> {
    /// Sends a batch, and fails if Sterna refuses any of it.
    ///
    /// A once-only batch must continue a key that has begun with the last `DEL`. If its outcome is unknown, the key is written again
    /// from there.
    pub(super) async fn write(&mut self, batch: &Batch) -> Result<()> {
        let replay = self.replay.take().map(|it| it.followed_by(batch));
        // A silent node may be frozen, and could append to the rewritten key when it wakes. So there is no replay after a timeout.
        let until = Instant::now() + self.target.patience.min(SILENCE_MAX);
        let refusals = match (self.call(batch).await, &replay) {
            (Err(_), Some(replay)) if batch.is_once_only && Instant::now() < until => {
                sleep(RETRY_PAUSE).await;
                replay.refusals(&self.call(replay).await?)
            }
            (replies, _) => batch.refusals(&replies?),
        };
        let replay = batch.since_last_delete().or(replay);
        self.replay = replay.filter(|it| it.bytes() <= REPLAY_BYTES_MAX);
        let refusal = refusals.into_iter().next();
        refusal.map_or(Ok(()), |text| Err(CommandError::Stopped(text)))
    }

    /// Sends one idempotent command. The reply may be an error.
    pub(super) async fn ask(&mut self, database: u64, command: &[Bytes]) -> Result<Reply> {
        let mut batch = Batch::default();
        batch.push(database, command);
        Ok(self.call(&batch).await?.pop().unwrap_or(Reply::Null))
    }

    /// The next keys of a database. The cursor is `0` before the first ones, and after the last.
    pub(super) async fn scan(&mut self, database: u64, cursor: &mut Bytes) -> Result<Vec<Reply>> {
        // This many keys fit into a reply, even at the maximum key length.
        let command = ["SCAN".into(), cursor.clone(), "COUNT".into(), text(1_500)];
        let reply = self.ask(database, &command).await?;
        let (next, keys) = page_of(&reply).ok_or_else(|| unexpected("SCAN", &reply))?;
        *cursor = next.clone();
        Ok(keys.to_vec())
    }

    /// An id that changes when the keyspace is dropped.
    pub(super) async fn keyspace_id(&mut self) -> Result<u32> {
        let id = self.server_info("sterna_keyspace_id:").await?;
        id.ok_or_else(|| {
            CommandError::usage("the Redis endpoint is not one of Sterna: check --redis-endpoint")
        })
    }

    /// The keyspace's present number of partitions. Nodes of 0.6.0 do not tell it.
    pub(super) async fn partition_count(&mut self) -> Result<Option<u32>> {
        self.server_info("sterna_partitions:").await
    }

    async fn server_info(&mut self, label: &str) -> Result<Option<u32>> {
        let reply = self.ask(0, &["INFO".into(), "server".into()]).await?;
        let Reply::Bulk(info) = &reply else {
            return Err(unexpected("INFO", &reply));
        };
        let number = |line: &str| line.strip_prefix(label)?.parse().ok();
        Ok(String::from_utf8_lossy(info).lines().find_map(number))
    }

    pub(super) async fn has_keys(&mut self) -> Result<bool> {
        for database in 0..DATABASES {
            let mut cursor = text(0);
            loop {
                if !self.scan(database, &mut cursor).await?.is_empty() {
                    return Ok(true);
                }
                if cursor == "0" {
                    break;
                }
            }
        }
        Ok(false)
    }

    /// Sends a batch, with retries. If the batch is idempotent and its replies are very large, returns only the first ones.
    pub(super) async fn call(&mut self, batch: &Batch) -> Result<Vec<Reply>> {
        let until = Instant::now() + self.target.patience;
        loop {
            let mut may_be_done = false;
            let error = match self.attempt(batch, &mut may_be_done).await {
                Ok(replies) => return Ok(replies),
                Err(error) => error,
            };
            self.is_unsettled |= may_be_done;
            if may_be_done && batch.is_once_only {
                return Err(CommandError::Stopped(format!(
                    "it is not known which of the last commands Sterna has done: {error}"
                )));
            }
            if Instant::now() > until {
                return Err(CommandError::Stopped(format!(
                    "Sterna does not answer: {error}"
                )));
            }
            self.failures += 1;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The connection for a batch. A node that has failed since the last batch must not make the outcome of this one unknown.
    async fn connection_for(&mut self, batch: &Batch) -> io::Result<Connection> {
        // A connection keeps the certificate with which it began, and the nodes will soon refuse that one.
        let present = self.target.credentials.access().tls;
        if let (Some(present), Some(used)) = (present, &self.tls)
            && !Arc::ptr_eq(&present, used)
        {
            self.connection = None;
        }

        self.connection.take_if(Connection::is_closed);
        let is_fresh = self.connection.is_some() && self.answered_at.elapsed() < PROBE_AFTER;
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.reconnect().await?,
        };
        if batch.is_once_only && !is_fresh {
            let reply = connection.call(&["EXISTS", &self.target.prefix]).await?;
            if let Some(text) = error_of(&reply).filter(|text| is_transient(text)) {
                return Err(io::Error::other(text));
            }
        }
        Ok(connection)
    }

    /// Connects. Fails while a node still serves a broken connection, whose commands could run after those of the new one.
    async fn reconnect(&mut self) -> io::Result<Connection> {
        self.tls = self.target.credentials.access().tls;
        let mut connection = self
            .target
            .connect(self.failures, self.tls.as_ref())
            .await?;
        if self.is_unsettled {
            let Reply::Bulk(list) = connection.call(&["CLIENT", "LIST"]).await? else {
                return Err(io::Error::other("the node does not list its clients"));
            };
            let list = String::from_utf8_lossy(&list);
            let old = list.lines().find(|line| line.contains(&self.name));
            if let Some(id) = old.and_then(|line| line.strip_prefix("id=")?.split(' ').next()) {
                connection.call(&["CLIENT", "KILL", "ID", id]).await?;
                return Err(io::Error::other(
                    "a node still serves the broken connection",
                ));
            }
            self.is_unsettled = false;
        }
        connection.call(&["CLIENT", "SETNAME", &self.name]).await?;
        Ok(connection)
    }

    async fn attempt(&mut self, batch: &Batch, may_be_done: &mut bool) -> io::Result<Vec<Reply>> {
        let mut connection = self.connection_for(batch).await?;
        *may_be_done = true;
        connection.send(&batch.bytes).await?;
        let (mut replies, mut bytes) = (Vec::with_capacity(batch.labels.len()), 0);
        // Read all replies even after a failure. Otherwise the rest of the batch could run after its retry.
        let (mut failure, mut has_effect) = (None, false);
        for label in &batch.labels {
            if failure.is_none() && bytes > REPLIES_BYTES_FULL && !batch.is_once_only {
                return Ok(replies);
            }
            let reply = connection.reply().await?;
            if let Some(text) = error_of(&reply)
                && (label.is_none() || is_transient(&text))
            {
                failure.get_or_insert(text);
            }
            has_effect = has_effect
                || label
                    .as_ref()
                    .is_some_and(|(name, _)| may_have_effect(name, &reply));
            bytes += reply.size();
            replies.extend(label.as_ref().filter(|_| failure.is_none()).map(|_| reply));
        }
        if let Some(text) = failure {
            *may_be_done = has_effect;
            return Err(io::Error::other(text));
        }
        (self.connection, self.answered_at) = (Some(connection), Instant::now());
        Ok(replies)
    }
}

fn is_transient(error: &str) -> bool {
    TRANSIENT.iter().any(|start| error.starts_with(start))
}

/// Whether the command `name` may have changed data, to judge by its reply.
fn may_have_effect(name: &[u8], reply: &Reply) -> bool {
    if let Reply::Error(text) = reply {
        return reply.is_error("UNKNOWN") || !is_transient(&String::from_utf8_lossy(text));
    }
    name != b"MULTI" && *reply != Reply::Status("QUEUED".into())
}

/// The cursor and the elements in the reply to a scan.
pub(super) fn page_of(reply: &Reply) -> Option<(&Bytes, &[Reply])> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let [Reply::Bulk(cursor), Reply::Array(elements)] = parts.as_slice() else {
        return None;
    };
    Some((cursor, elements))
}

/// The error for a reply that is not what was asked for.
pub(super) fn unexpected(what: &str, reply: &Reply) -> CommandError {
    let reason = error_of(reply).unwrap_or_else(|| "the reply is not understood".to_owned());
    CommandError::Stopped(format!("Sterna has refused {what}: {reason}"))
}
