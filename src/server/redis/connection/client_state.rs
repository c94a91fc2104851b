//! The state of a client, and the first step for each command: refuse it, queue it, run it locally, or add it to the pipeline.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::Session;
use sterna_core::evaluation::{CommandBatch, Statement, WatchedKey};
use sterna_core::node::View;
use sterna_dispatch::{BlockTimeout, COMMAND_BYTES_MAX, CROSS_SLOT, Slots, block_timeout};
use sterna_evaluator::{Reply, check, permission_refusal};
use tokio::time::Instant;

use crate::api::commands::{Sender, key_refusal, size, wrong_arity};
use crate::api::{Api, Budget, Caller, Client, NodeHandle, Reservation};
use crate::node::{Account, ClientWrites, Subscriber};
use crate::redis::clients::ClientRecord;
use crate::redis::commands::all_keys::AllKeysCommand;
use crate::redis::commands::auth::Login;
use crate::redis::commands::distributed::DistributedCommand;
use crate::redis::commands::tracking::Tracking;
use crate::redis::commands::{self, NOT_QUEUED, PipelinePosition, WHILE_SUBSCRIBED, limits};
use crate::redis::reply::{encoded, error};
use crate::redis::routing::cluster;
use crate::redis::{Port, RedisServer};

use super::parser::ARGUMENTS_MAX;
use super::pipeline::{NextAction, Pipeline, StatementKind};

/// The maximum number of keys that a client may watch.
const WATCHED_MAX: usize = 1 << 16;
/// The maximum number of [`Pipeline::after_exec`] commands in a transaction. Their replies may be long.
const POSTPONED_MAX: usize = 16;
const NO_AUTH: &str = "NOAUTH Authentication required.";

/// The state that a client's commands have set up: login, database, transaction, subscriptions and tracking.
#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) record: Arc<ClientRecord>,
    pub(crate) client: Client,
    pub(crate) caller: Caller,
    pub(crate) login: Login,
    /// The first id of the client's keyspace, even after that was dropped.
    pub(crate) last_keyspace: Option<sterna_core::KeyspaceId>,
    /// The account of the client's commands and replies.
    pub(crate) account: Account,
    /// The RESP version, 2 or 3.
    pub(crate) protocol: u8,
    pub(crate) database: u8,
    transaction: Option<Transaction>,
    watched: Vec<WatchedKey>,
    watched_bytes: usize,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) subscriber: Option<Subscriber>,
    pub(crate) subscription_memory: Reservation,
    pub(crate) tracking: Option<Tracking>,
    /// The causal session that `STERNA.SESSION` has accumulated.
    pub(crate) session: Session,
    pub(crate) writes: ClientWrites,
    pub(crate) slots: Slots,
    /// A snapshot of the leaders, kept until the connection is idle. So a pipeline's commands for one slot all get `MOVED`, or none does.
    pub(super) leaders: Option<Arc<View>>,
    /// Whether a command was redirected since the connection was last idle.
    pub(super) has_redirected: bool,
    /// The time that local commands have taken since the connection last yielded to others.
    pub(super) busy: Duration,
}

/// The mode of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyMode {
    On,
    /// The next command gets no reply.
    SkipNext,
    /// The current command gets no reply.
    Skip,
    Off,
}

#[derive(Debug, Default)]
struct Transaction {
    commands: Vec<Vec<Bytes>>,
    /// Becomes [`Pipeline::after_exec`].
    after_exec: Vec<(usize, Vec<Bytes>)>,
    bytes: usize,
    arguments: usize,
    /// A command was refused, so `EXEC` will fail.
    is_aborted: bool,
}

impl ClientState {
    pub(super) fn new(record: Arc<ClientRecord>, client: Client, port: Port) -> Self {
        Self {
            slots: Slots::new(None, port, record.id),
            leaders: None,
            has_redirected: false,
            busy: Duration::ZERO,
            record,
            client,
            caller: Caller::Anybody,
            login: Login::None,
            last_keyspace: None,
            account: Account::default(),
            protocol: 2,
            database: 0,
            transaction: None,
            watched: Vec::new(),
            watched_bytes: 0,
            reply_mode: ReplyMode::On,
            subscriber: None,
            subscription_memory: Reservation::default(),
            tracking: None,
            session: Session::default(),
            writes: ClientWrites::default(),
        }
    }

    /// `RESET`: restores the state of a new connection.
    pub(crate) fn reset(&mut self) {
        let record = Arc::clone(&self.record);
        let new = Self::new(record, self.client.clone(), self.slots.port);
        let old = std::mem::replace(self, new);
        self.busy = old.busy;
        self.writes = old.writes;
        if old.reply_mode == ReplyMode::Skip {
            self.reply_mode = ReplyMode::Skip;
        }
        self.record.info().name = Bytes::new();
    }

    pub(crate) fn needs_auth(&self) -> bool {
        matches!(self.caller, Caller::Unauthenticated(_))
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Whether the client relies on messages or invalidations. If so, its connection must close when its token becomes invalid.
    pub(super) fn expects_pushes(&self) -> bool {
        self.subscriber.is_some() || self.tracking.is_some()
    }

    pub(crate) fn user(&self) -> &str {
        self.caller.name().unwrap_or("default")
    }

    pub(crate) fn sender(&self) -> Sender<'_> {
        Sender {
            caller: &self.caller,
            address: self.client.address,
        }
    }

    /// The budget for the memory of the client's commands and replies.
    pub(crate) fn budget<N>(&self, api: &Api<N>) -> Budget {
        api.budget.charging(self.account)
    }

    /// The memory used by queued commands and watched keys.
    pub(super) fn bytes(&self) -> usize {
        let queued = self
            .transaction
            .as_ref()
            .map_or(0, |transaction| transaction.bytes);
        queued + self.watched_bytes
    }

    /// Whether a command may join this pipeline. Otherwise it must begin the next one.
    pub(super) fn fits<N: NodeHandle>(
        &self,
        command: &[Bytes],
        pipeline: &Pipeline,
        api: &Api<N>,
    ) -> bool {
        let mut buffer = [0; 24];
        let name = lowercase(command, &mut buffer);
        let is_caching = |word: &Bytes| word.eq_ignore_ascii_case(b"caching");
        let is_strong = || {
            api.redis_keyspace(&self.caller)
                .is_ok_and(|it| it.is_strong)
        };
        let position = match commands::find(name) {
            // In a strong keyspace, a new pipeline would cost a round trip between regions.
            _ if matches!(name, b"publish" | b"spublish") && is_strong() => PipelinePosition::Any,
            // A transaction or script could publish before the message that still waits in the pipeline.
            _ if (name == b"exec" || name.starts_with(b"eval")) && pipeline.has_unpublished() => {
                return false;
            }
            // `RESET` turns replies on, but not for earlier commands.
            _ if name == b"reset" && pipeline.suppresses_replies => return pipeline.is_empty(),
            // Client libraries send `CLIENT CACHING` before each read.
            _ if name == b"client" && command.get(1).is_some_and(is_caching) => {
                PipelinePosition::Any
            }
            _ if matches!(name, b"keys" | b"scan" | b"randomkey" | b"dbsize" | b"info") => {
                PipelinePosition::BeforeStatements
            }
            Some(local) => local.position,
            // The replies to earlier commands must not wait for a blocking command.
            None if block_timeout(command) != BlockTimeout::None => PipelinePosition::First,
            None => PipelinePosition::Any,
        };
        match position {
            PipelinePosition::Any => true,
            PipelinePosition::BeforeStatements => {
                pipeline.statements.is_empty() || self.transaction.is_some()
            }
            PipelinePosition::First => pipeline.is_empty() || self.transaction.is_some(),
        }
    }

    /// Handles a command: adds either its reply or a statement to the pipeline.
    pub(super) fn on_command<N: NodeHandle>(
        &mut self,
        command: Vec<Bytes>,
        pipeline: &mut Pipeline,
        server: &RedisServer<N>,
        api: &Api<N>,
    ) {
        let mut buffer = [0; 24];
        let name = lowercase(&command, &mut buffer);
        let is_usage = |what: &Bytes| what.eq_ignore_ascii_case(b"usage");
        let needs_data = name == b"memory" && command.get(1).is_some_and(is_usage);
        let may_use_data = !self.needs_auth() && !self.is_in_subscriber_mode();
        if may_use_data
            && self.transaction.is_none()
            && let Some(all_keys) = AllKeysCommand::of(name, &command, self)
        {
            pipeline.last_kind = StatementKind::AllKeys(all_keys);
            return pipeline.push(self.statement(command));
        }
        if may_use_data && let Some(text) = self.routing_error(&command, api) {
            return self.refuse(text, pipeline);
        }
        if let Some(local) = commands::find(name).filter(|_| !needs_data) {
            if !local.accepts(command.len()) && name == b"exec" {
                self.abort(pipeline);
            } else if !local.accepts(command.len()) {
                self.refuse(wrong_arity(local.name), pipeline);
            } else if self.is_in_subscriber_mode() && !WHILE_SUBSCRIBED.contains(&local.name) {
                self.refuse(while_subscribed(name), pipeline);
            } else if self.needs_auth() && !local.is_no_auth {
                self.refuse(NO_AUTH.into(), pipeline);
            } else if let Some(text) = limits::refusal(local.name, &command) {
                self.refuse(text, pipeline);
            } else if self.transaction.is_some() && !NOT_QUEUED.contains(&local.name) {
                // A leader could publish to a shard channel, too, but only the endpoint can count its subscribers for the reply.
                if matches!(name, b"info" | b"pubsub" | b"slowlog" | b"spublish") {
                    self.postpone(command, pipeline);
                } else if sterna_evaluator::find(name).is_some() {
                    self.queue(command, pipeline);
                } else {
                    let text = format!("ERR '{}' is not available in a transaction", local.name);
                    self.refuse(text.into(), pipeline);
                }
            } else if let Some(distributed) = DistributedCommand::of(name, &command) {
                pipeline.last_kind = StatementKind::Distributed(distributed);
                pipeline.push(self.statement(command));
            } else {
                match name {
                    b"multi" => self.multi(pipeline),
                    b"exec" => self.exec(pipeline),
                    b"discard" => self.discard(pipeline),
                    b"watch" => self.watch(command, pipeline),
                    b"publish" | b"spublish" if !pipeline.statements.is_empty() => {
                        match self.publication(name, command.get(1..).unwrap_or_default(), api) {
                            Ok(publication) => pipeline.publish_later(publication),
                            Err(refusal) => self.reply(&refusal, pipeline),
                        }
                    }
                    // Behind commands on data, the reply would be out of date, and those commands report an outage themselves.
                    b"ping"
                        if pipeline.statements.is_empty()
                            && self.fails_health_check(&command, api) =>
                    {
                        pipeline.last_kind =
                            StatementKind::Distributed(DistributedCommand::HealthCheck);
                        pipeline.push(self.statement(command));
                    }
                    b"quit" => {
                        self.reply(&Reply::OK, pipeline);
                        pipeline.next = NextAction::Close;
                    }
                    _ => {
                        let began = Instant::now();
                        let reply = self.run_local(name, &command, server, api);
                        let time = began.elapsed();
                        self.busy += time;
                        // A refused command may have a password among its arguments.
                        if !reply.starts_with(b"-") {
                            server.slow_log.on_command(&command, time, self, api);
                        }
                        pipeline.has_published |= name.ends_with(b"publish");
                        if pipeline.suppresses_replies && name.ends_with(b"subscribe") {
                            pipeline.pushes.extend_from_slice(&reply);
                        }
                        pipeline.reply(reply);
                    }
                }
            }
            return;
        }
        if self.needs_auth() {
            self.refuse(NO_AUTH.into(), pipeline);
        } else if self.is_in_subscriber_mode() {
            self.refuse(while_subscribed(name), pipeline);
        } else if self.transaction.is_some() {
            self.queue(command, pipeline);
        } else {
            match block_timeout(&command) {
                BlockTimeout::None => {}
                BlockTimeout::Flush => pipeline.last_kind = StatementKind::Flush,
                BlockTimeout::Unlimited | BlockTimeout::Limited(_) => {
                    // For an `XREAD` from `$`, the leader first gets another command.
                    if let Some(text) = self.permission_refusal(&command, name) {
                        return self.refuse(text, pipeline);
                    }
                    pipeline.last_kind = StatementKind::Blocking;
                }
            }
            pipeline.push(self.statement(command));
        }
    }

    /// The error for a command that the client's token may not run. It names the command `sent`.
    fn permission_refusal(&self, command: &[Bytes], sent: &[u8]) -> Option<Bytes> {
        let sent = String::from_utf8_lossy(sent);
        permission_refusal(&self.caller.command_access(), command, &sent)
    }

    /// The error for a command whose keys span slots, are forbidden, or belong to another node.
    fn routing_error<N: NodeHandle>(&mut self, command: &[Bytes], api: &Api<N>) -> Option<Bytes> {
        // A transaction cannot move to another connection, so it is forwarded, unless it would overtake a redirected command.
        let may_redirect =
            self.has_redirected || self.transaction.is_none() && self.watched.is_empty();
        let is_queued = self.transaction.is_some();
        let text = if let Some(text) = key_refusal(command, is_queued, self.slots, &self.caller) {
            text
        } else if self.slots.port == Port::Cluster && may_redirect {
            let leaders = self.leaders.get_or_insert_with(|| api.node.view());
            let text = cluster::moved(command, self.slots, leaders, api)?;
            self.has_redirected = true;
            text
        } else {
            return None;
        };
        check(command).is_ok().then_some(text)
    }

    /// Whether the client is in the subscriber mode of RESP2, which allows only [`WHILE_SUBSCRIBED`].
    fn is_in_subscriber_mode(&self) -> bool {
        self.protocol < 3 && self.subscriber.is_some()
    }

    pub(crate) fn statement(&self, command: Vec<Bytes>) -> Statement {
        Statement {
            database: self.database,
            watched: None,
            commands: vec![command],
        }
    }

    fn reply(&self, reply: &Reply, pipeline: &mut Pipeline) {
        pipeline.reply(encoded(reply, self.protocol));
    }

    /// Replies with an error instead of running a command. An open transaction will then fail at `EXEC`.
    fn refuse(&mut self, text: Bytes, pipeline: &mut Pipeline) {
        if let Some(transaction) = &mut self.transaction {
            transaction.is_aborted = true;
        }
        self.reply(&error(text), pipeline);
    }

    fn multi(&mut self, pipeline: &mut Pipeline) {
        if self.transaction.is_some() {
            self.reply(&error("ERR MULTI calls can not be nested"), pipeline);
        } else {
            self.transaction = Some(Transaction::default());
            self.reply(&Reply::OK, pipeline);
        }
    }

    fn queue(&mut self, command: Vec<Bytes>, pipeline: &mut Pipeline) {
        if let Err(text) = check(&command) {
            return self.refuse(text, pipeline);
        }
        let is_too_long = self.bytes() + size(command.iter()) > COMMAND_BYTES_MAX;
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        transaction.bytes += size(command.iter());
        transaction.arguments += command.len() + 1;
        if is_too_long || transaction.arguments > ARGUMENTS_MAX {
            *transaction = Transaction::default();
            let text = "ERR the transaction is too long: at most 16 MiB";
            return self.refuse(text.into(), pipeline);
        }
        if !transaction.is_aborted {
            transaction.commands.push(command);
        }
        self.reply(&Reply::Status("QUEUED".into()), pipeline);
    }

    /// Queues a local command in a transaction. The leader gets `PING` as a placeholder, whose reply the endpoint replaces.
    fn postpone(&mut self, command: Vec<Bytes>, pipeline: &mut Pipeline) {
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        if transaction.after_exec.len() == POSTPONED_MAX {
            let text = format!(
                "ERR a transaction may have at most {POSTPONED_MAX} of INFO, PUBSUB, SLOWLOG and SPUBLISH"
            );
            return self.refuse(text.into(), pipeline);
        }
        transaction.bytes += size(command.iter());
        transaction
            .after_exec
            .push((transaction.commands.len(), command));
        self.queue(vec!["PING".into()], pipeline);
    }

    fn exec(&mut self, pipeline: &mut Pipeline) {
        let Some(transaction) = self.transaction.take() else {
            return self.reply(&error("ERR EXEC without MULTI"), pipeline);
        };
        let statement = Statement {
            database: self.database,
            watched: Some(std::mem::take(&mut self.watched)),
            commands: transaction.commands,
        };
        self.unwatch();
        if transaction.is_aborted {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return self.reply(&error(text), pipeline);
        }
        if self.slots.count > 1 && !self.slots.suits_partitions(&statement) {
            return self.reply(&error(CROSS_SLOT), pipeline);
        }
        if let Some(database) = statement
            .commands
            .iter()
            .rev()
            .find_map(|it| selected_database(it))
        {
            pipeline.last_kind = StatementKind::Select(database);
        }
        pipeline.after_exec = transaction.after_exec;
        pipeline.push(statement);
    }

    /// Discards the transaction after an `EXEC` with arguments.
    fn abort(&mut self, pipeline: &mut Pipeline) {
        self.transaction = None;
        self.unwatch();
        let text = "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
        self.reply(&error(text), pipeline);
    }

    fn discard(&mut self, pipeline: &mut Pipeline) {
        if self.transaction.take().is_none() {
            return self.reply(&error("ERR DISCARD without MULTI"), pipeline);
        }
        self.unwatch();
        self.reply(&Reply::OK, pipeline);
    }

    fn watch(&mut self, command: Vec<Bytes>, pipeline: &mut Pipeline) {
        if self.transaction.is_some() {
            return self.reply(&error("ERR WATCH inside MULTI is not allowed"), pipeline);
        }
        let keys: Vec<Bytes> = command.iter().skip(1).cloned().collect();
        if self.bytes() + size(keys.iter()) > COMMAND_BYTES_MAX
            || self.watched.len() + keys.len() > WATCHED_MAX
        {
            return self.reply(&error("ERR the client watches too many keys"), pipeline);
        }
        pipeline.last_kind = StatementKind::Watch(keys);
        pipeline.push(self.statement(command));
    }

    /// Stores the key versions from the leader's reply to `WATCH`, and replaces that reply by `OK`.
    pub(super) fn on_watched(&mut self, keys: &[Bytes], reply: &mut Reply) {
        let Reply::Array(versions) = reply else {
            return;
        };
        for (key, version) in keys.iter().zip(versions) {
            if let Some(watched) = WatchedKey::from_reply(self.database, key, version) {
                self.watched_bytes += watched.size();
                self.watched.push(watched);
            }
        }
        *reply = Reply::OK;
    }

    pub(crate) fn unwatch(&mut self) {
        (self.watched, self.watched_bytes) = (Vec::new(), 0);
    }

    /// The command batch for the statements of a pipeline.
    pub(crate) fn batch(&self, statements: Vec<Statement>) -> CommandBatch {
        CommandBatch {
            protocol: self.protocol,
            access: self.caller.command_access(),
            may_wait: false,
            statements: statements.into(),
        }
    }

    /// Updates what `CLIENT LIST` shows about this connection.
    pub(crate) fn update_info(&self, command: &'static str) {
        let mut info = self.record.info();
        info.database = self.database;
        info.protocol = self.protocol;
        info.queued = self
            .transaction
            .as_ref()
            .map(|transaction| transaction.commands.len());
        info.watched = self.watched.len();
        info.subscriptions = self.subscriptions();
        info.redirect = self.redirect();
        info.command = command;
        info.last_active = Instant::now();
        if info.user != self.user() {
            self.user().clone_into(&mut info.user);
        }
    }
}

/// The database number, if the command is a valid `SELECT`.
fn selected_database(command: &[Bytes]) -> Option<u8> {
    let [name, database] = command else {
        return None;
    };
    let is_select = name.eq_ignore_ascii_case(b"select");
    is_select.then(|| sterna_evaluator::database(database).ok())?
}

fn while_subscribed(name: &[u8]) -> Bytes {
    let name = String::from_utf8_lossy(name);
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )
    .into()
}

/// The lowercase name of a command. Empty if it is longer than any known name.
fn lowercase<'a>(command: &[Bytes], buffer: &'a mut [u8; 24]) -> &'a [u8] {
    let name = command.first().map_or(&[][..], |name| name);
    let Some(lower) = buffer.get_mut(..name.len()) else {
        return &[];
    };
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    lower
}
