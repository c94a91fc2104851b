//! Options of the commands that read and write keys.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sterna_client::internal::{JsonReply, key_path};
use sterna_client::{Client, Error, Metadata};
use sterna_command::options::{KeyspaceArgs, duration, parse_name};
use sterna_command::{Exit, Result};
use sterna_wire::{header, millis};

/// Members or fields per request.
const PAGE_ITEMS: usize = 1000;

/// Options of all commands that read or write keys.
#[derive(Args, Clone, Debug)]
pub(super) struct RequestArgs {
    #[command(flatten)]
    target: KeyspaceArgs,
    /// Session token of an earlier command: see at least what that one saw. `new` starts a session. The command prints
    /// the next token on the error stream, or as `session` with --json
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    session: Option<String>,
    /// The key, members and field names are written as hex digits, such as 00ff
    #[arg(long)]
    hex: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl RequestArgs {
    pub(super) fn client(&self) -> Result<Client, Error> {
        let token = self.session.as_ref().filter(|token| *token != "new");
        self.target.client()?.with_header(header::SESSION, token)
    }

    pub(super) fn keyspace(&self) -> &str {
        self.target.keyspace.name()
    }

    /// Parses a key, member or field name.
    pub(super) fn name(&self, text: &str) -> Result<Bytes> {
        parse_name(text, self.hex)
    }

    /// Prints the result of a write.
    pub(super) fn print_write(&self, out: &mut dyn Write, metadata: &Metadata) -> Result<Exit> {
        if self.json {
            writeln!(out, "{}", json!(metadata))?;
        }
        self.print_session(metadata)?;
        Ok(Exit::Success)
    }

    /// Prints the next session token, if the command belongs to a session.
    pub(super) fn print_session(&self, metadata: &Metadata) -> Result<()> {
        if let (Some(_), Some(token)) = (&self.session, &metadata.session) {
            writeln!(std::io::stderr(), "session: {token}")?;
        }
        Ok(())
    }
}

/// A key with the options of [`RequestArgs`].
#[derive(Args, Clone, Debug)]
pub(super) struct KeyArgs {
    #[command(flatten)]
    pub(super) request: RequestArgs,
    /// The key
    #[arg(value_name = "KEY")]
    pub(super) key: String,
}

impl KeyArgs {
    /// The path of the key in the API; `kind` is `kv`, `counter`, `set` or `map`.
    pub(super) fn path(&self, kind: &str) -> Result<String> {
        let key = self.request.name(&self.key)?;
        Ok(key_path(kind, self.request.keyspace(), &key))
    }

    /// Changes a set or map.
    pub(super) async fn change(
        &self,
        out: &mut dyn Write,
        kind: &str,
        client: &Client,
        body: &Value,
    ) -> Result<Exit> {
        let reply: JsonReply<()> = client.post_json(&self.path(kind)?, body).await?;
        self.request.print_write(out, &reply.metadata)
    }

    /// Deletes a counter, set or map.
    pub(super) async fn clear(&self, out: &mut dyn Write, kind: &str) -> Result<Exit> {
        let client = self.request.client()?;
        let metadata = client.delete_path(&self.path(kind)?).await?;
        self.request.print_write(out, &metadata)
    }
}

/// How recent the data of a read must be.
#[derive(Args, Clone, Debug)]
pub(super) struct ReadArgs {
    /// See all writes that any region accepted longer ago than this, such as 500ms or 2s
    #[arg(long, value_parser = duration, value_name = "TIME")]
    max_staleness: Option<Duration>,
    /// How long to wait until the region has the data that --session or --max-staleness asks for [default: 1s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait_for: Option<Duration>,
    /// What to do after that time [default: forward]
    #[arg(long, value_enum, value_name = "WHAT")]
    when_behind: Option<WhenBehind>,
}

/// What a node does if it does not have the data that a read asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum WhenBehind {
    /// Forward the read to a region that has the data
    Forward,
    /// Fail with `not_yet`
    Refuse,
}

impl ReadArgs {
    /// Adds these options to all requests of a client.
    pub(super) fn apply(&self, client: Client) -> Result<Client, Error> {
        let when_behind = self.when_behind.map(|action| match action {
            WhenBehind::Forward => "forward",
            WhenBehind::Refuse => "refuse",
        });
        client
            .with_header(header::MAX_STALENESS, self.max_staleness.map(millis))?
            .with_header(header::WAIT, self.wait_for.map(millis))?
            .with_header(header::WHEN_BEHIND, when_behind)
    }
}

/// A read of a counter, set or map.
#[derive(Args, Clone, Debug)]
pub(super) struct ReadKeyArgs {
    #[command(flatten)]
    pub(super) key: KeyArgs,
    #[command(flatten)]
    options: ReadArgs,
}

impl ReadKeyArgs {
    /// Reads what `query` asks for; it is empty or begins with `?`.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        kind: &str,
        query: &str,
    ) -> Result<JsonReply<T>> {
        let client = self.options.apply(self.key.request.client()?)?;
        let path = self.key.path(kind)? + query;
        Ok(client.get_json(&path).await?)
    }

    /// Prints all members of a set, or all fields of a map.
    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        out: &mut dyn Write,
        kind: &str,
        print: fn(&mut dyn Write, &T, bool) -> Result<()>,
    ) -> Result<Exit> {
        let request = &self.key.request;
        let client = self.options.apply(request.client()?)?;
        let path = self.key.path(kind)?;
        let mut after = None;
        loop {
            let reply = client
                .page(&path, PAGE_ITEMS, "after", after.as_deref())
                .await?;
            for item in &reply.body.items {
                print(out, item, request.json)?;
            }
            after = reply.body.next;
            if after.is_none() {
                request.print_session(&reply.metadata)?;
                return Ok(Exit::Success);
            }
        }
    }
}

/// The time to live of a write.
#[derive(Args, Clone, Debug)]
pub(super) struct TtlArgs {
    /// Let it expire after this time, such as 90s, 15m, 12h or 30d [default: as the topology file says for the keyspace]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    ttl: Option<Duration>,
}

impl TtlArgs {
    /// Adds the time to live to all requests of a client.
    pub(super) fn apply(&self, client: Client) -> Result<Client, Error> {
        client.with_header(header::TTL, self.ttl.map(millis))
    }
}
