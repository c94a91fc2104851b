//! Options that several commands share.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sterna_client::internal::{JsonReply, key_path};
use sterna_client::{Client, Credentials, Error, Metadata};
use sterna_core::Consistency;
use sterna_wire::{header, millis};

use crate::cli::{CommandError, Exit, Result};
use crate::placement::units;

/// Members or fields per request.
const PAGE_ITEMS: usize = 1000;

/// The node that receives the requests.
#[derive(Args, Clone, Debug)]
pub(super) struct NodeArgs {
    /// HTTP endpoint of any node of the cluster
    #[arg(
        long,
        global = true,
        env = "STERNA_ENDPOINT",
        hide_env_values = true,
        default_value = "http://127.0.0.1:7101",
        value_name = "URL"
    )]
    endpoint: String,
    /// Time limit of each request, such as 1500ms, 2s or 1m [default: chosen by the node]
    #[arg(long, global = true, value_parser = duration, value_name = "TIME")]
    pub(super) timeout: Option<Duration>,
    #[command(flatten)]
    credentials: Credentials,
}

impl NodeArgs {
    pub(super) fn client(&self) -> Result<Client, Error> {
        let client = Client::with_credentials(&self.endpoint, &self.credentials)?;
        Ok(client.with_timeout(self.timeout))
    }
}

pub(super) const DEFAULT_KEYSPACE: &str = "default";

/// `--keyspace`.
#[derive(Args, Clone, Debug)]
pub(super) struct KeyspaceName {
    /// Keyspace [default: default]
    #[arg(id = "keyspace", long, short = 'k', value_name = "NAME")]
    pub(super) given: Option<String>,
}

impl KeyspaceName {
    pub(super) fn name(&self) -> &str {
        self.given.as_deref().unwrap_or(DEFAULT_KEYSPACE)
    }
}

/// A keyspace and the consistency level of requests to it.
#[derive(Args, Clone, Debug)]
pub(super) struct KeyspaceArgs {
    #[command(flatten)]
    pub(super) node: NodeArgs,
    #[command(flatten)]
    pub(super) keyspace: KeyspaceName,
    /// `eventual` reads from any replica, `regional` is linearizable within the region, `all_regions` waits for all
    /// regions, `strong` insists on a strong keyspace [default: as the topology file says for the keyspace]
    #[arg(long, value_name = "LEVEL")]
    pub(super) consistency: Option<Consistency>,
}

impl KeyspaceArgs {
    pub(super) fn client(&self) -> Result<Client, Error> {
        Ok(self.node.client()?.with_consistency(self.consistency))
    }
}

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
    #[arg(long, alias = "key-hex")]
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

/// Warns about an obsolete option.
pub(super) fn warn_if_obsolete(option: &str, is_given: bool) {
    if is_given {
        tracing::warn!("{option} no longer has an effect: leave it out");
    }
}

/// Parses a key, member or field name: text, or hex digits.
pub(super) fn parse_name(text: &str, is_hex: bool) -> Result<Bytes> {
    if is_hex {
        from_hex(text).map(Bytes::from)
    } else {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    let help = || {
        CommandError::usage(format!(
            "`{text}` is not hex: write pairs of hex digits, such as 00ff"
        ))
    };
    let digits: Option<Vec<u8>> = text
        .chars()
        .map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
        .collect();
    let (pairs, rest) = digits.as_deref().ok_or_else(help)?.as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Err(help());
    }
    Ok(pairs.iter().map(|[high, low]| high << 4 | low).collect())
}

/// Parses a duration above zero, such as `250us`, `1500ms`, `0.5s`, `5m`, `1h` or `30d`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let above_zero = Some(units::duration(text)?).filter(|time| !time.is_zero());
    above_zero.ok_or_else(|| {
        format!("`{text}` is not a time above zero: write it as 1500ms, 2s, 5m, 1h or 30d")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_in_all_units() {
        assert_eq!(duration("1500ms"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("0.5s"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("3 s"), Ok(Duration::from_secs(3)));
        assert_eq!(duration("2m"), Ok(Duration::from_mins(2)));
        assert_eq!(duration("30d"), Ok(Duration::from_hours(720)));
        for bad in ["", "5", "ms", "1.2.3s", "-1s", "0s", "1e3s", "3 sec", "0d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_of_bytes_are_pairs_of_hex_digits() {
        assert_eq!(from_hex("00fF").unwrap(), [0, 255]);
        for bad in ["", "0", "0g", "\u{665}\u{665}"] {
            assert!(from_hex(bad).is_err(), "{bad}");
        }
    }
}
