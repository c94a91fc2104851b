//! Options that several commands share.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use data_encoding::HEXLOWER_PERMISSIVE;
use sterna_client::{Client, Credentials, Error};
use sterna_core::Consistency;
use sterna_placement::units;

use crate::endpoints::{Endpoint, EndpointParser, LIST_VARIABLE, Scope};
use crate::{CommandError, NOTE_TARGET, Result};

/// The node that receives the requests.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// HTTP endpoint of any node of the cluster. Without this option, the nodes in `STERNA_ENDPOINTS` stand in for one that is down
    #[arg(
        long,
        global = true,
        env = "STERNA_ENDPOINT",
        hide_env_values = true,
        default_value = "http://127.0.0.1:7101",
        value_parser = EndpointParser,
        value_name = "URL"
    )]
    endpoint: Endpoint,
    /// Time limit of each request, such as 1500ms, 2s or 1m [default: chosen by the node]
    #[arg(long, global = true, value_parser = duration, value_name = "TIME")]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    credentials: Credentials,
}

impl NodeArgs {
    /// A client with these credentials and this timeout. If the node is down, one of any region may stand in.
    pub fn client(&self) -> Result<Client, Error> {
        self.client_within(Scope::Cluster)
    }

    /// A client for reads and writes of data. Only a node of the same region may stand in.
    pub fn regional_client(&self) -> Result<Client, Error> {
        self.client_within(Scope::Region)
    }

    /// A client for a command about the node itself. No other may stand in.
    pub fn node_client(&self) -> Result<Client, Error> {
        self.client_within(Scope::Node)
    }

    fn client_within(&self, scope: Scope) -> Result<Client, Error> {
        let list = std::env::var(LIST_VARIABLE).unwrap_or_default();
        let (first, others) = self.endpoint.candidates(&list, scope)?;

        let client = Client::reloading(first, &self.credentials, warn_of_bad_files)?;
        let client = client.with_fallbacks(&others, note_fallback)?;
        Ok(client.with_timeout(self.timeout))
    }
}

fn warn_of_bad_files(error: &Error) {
    tracing::warn!("{error}. This command keeps its earlier credentials until the new files fit");
}

fn note_fallback(first: &str, other: &str) {
    tracing::warn!(target: NOTE_TARGET, "cannot reach {first}: using {other} from {LIST_VARIABLE}");
}

/// The keyspace of a command without `--keyspace`.
pub const DEFAULT_KEYSPACE: &str = "default";

/// `--keyspace`.
#[derive(Args, Clone, Debug)]
pub struct KeyspaceName {
    /// Keyspace [default: default]
    #[arg(id = "keyspace", long, short = 'k', value_name = "NAME")]
    pub given: Option<String>,
}

impl KeyspaceName {
    /// The given name, or the default.
    pub fn name(&self) -> &str {
        self.given.as_deref().unwrap_or(DEFAULT_KEYSPACE)
    }
}

/// A keyspace and the consistency level of requests to it.
#[derive(Args, Clone, Debug)]
pub struct KeyspaceArgs {
    /// Where the requests go.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Their keyspace.
    #[command(flatten)]
    pub keyspace: KeyspaceName,
    /// `eventual` reads from any replica, `regional` is linearizable within the region, `all_regions` waits for all
    /// regions, `strong` insists on a strong keyspace [default: as the topology file says for the keyspace]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
}

impl KeyspaceArgs {
    /// A client with this consistency level.
    pub fn client(&self) -> Result<Client, Error> {
        Ok(self
            .node
            .regional_client()?
            .with_consistency(self.consistency))
    }
}

/// Parses a key, member or field name: text, or hex digits.
pub fn parse_name(text: &str, is_hex: bool) -> Result<Bytes> {
    if is_hex {
        from_hex(text).map(Bytes::from)
    } else {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    match HEXLOWER_PERMISSIVE.decode(text.as_bytes()) {
        Ok(bytes) if !bytes.is_empty() => Ok(bytes),
        Ok(_) | Err(_) => Err(CommandError::usage(format!(
            "`{text}` is not hex: write pairs of hex digits, such as 00ff"
        ))),
    }
}

/// Parses a duration above zero, such as `250us`, `1500ms`, `0.5s`, `5m`, `1h` or `30d`.
pub fn duration(text: &str) -> Result<Duration, String> {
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
