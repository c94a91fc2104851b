//! `INFO keyspace`, and the other commands for which a connection pages through all keys with a [`KeyPager`].

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{KeyCount, Reply};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::api::commands::{Counts, KeyPager, KeysCommand, PageSource, can_count};
use crate::api::{Api, Error, NodeHandle};
use crate::redis::connection::Connection;
use crate::redis::connection::client_state::ClientState;
use crate::redis::reply::verbatim;
use crate::redis::routing::cluster::visible_partitions;

use super::{info, limits};

/// `INFO keyspace` counts this many keys across all databases, so that it does not miss a small database beside a large one.
const INFO_COUNTED_MAX: u64 = 2_000_000;
/// How long a plain `INFO` waits for its estimate of the key count. Client libraries send it when they connect.
const INFO_TIMEOUT: Duration = Duration::from_millis(300);

/// A command that covers all keys of the keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AllKeysCommand {
    Keys(KeysCommand),
    /// `INFO`, with its sections.
    Info(Vec<Bytes>),
}

impl AllKeysCommand {
    /// `None` for other commands, and for invalid ones, which are refused later. `name` is lowercase.
    pub(crate) fn of(name: &[u8], command: &[Bytes], state: &ClientState) -> Option<Self> {
        if let Some(on_keys) = KeysCommand::of(name, command, &state.caller) {
            return Some(Self::Keys(on_keys));
        }
        match (name, command.get(1..)?) {
            (b"info", _) if limits::refusal("info", command).is_some() => None,
            (b"info", sections)
                if info::is_wanted("regions", sections)
                    || info::is_wanted("keyspace", sections) && can_count(&state.caller) =>
            {
                Some(Self::Info(sections.to_vec()))
            }
            _ => None,
        }
    }
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    pub(crate) async fn run_on_all_keys(
        &mut self,
        command: &AllKeysCommand,
        api: &Api<N>,
    ) -> Result<Reply, Error> {
        match command {
            AllKeysCommand::Keys(command) => self.key_pager(api).run(command).await,
            AllKeysCommand::Info(sections) => self.info(sections, api).await,
        }
    }

    /// `INFO`, with the sections that need other nodes.
    pub(crate) async fn info(&mut self, sections: &[Bytes], api: &Api<N>) -> Result<Reply, Error> {
        let is_named = |section: &Bytes| section.eq_ignore_ascii_case(b"keyspace");
        let counts = if !info::is_wanted("keyspace", sections) || !can_count(&self.state.caller) {
            Counts::new()
        } else if sections.iter().any(is_named) {
            let all = |counts: &Counts| counts.values().map(|it| it.keys).sum::<u64>();
            self.key_pager(api)
                .count(|counts| all(counts) >= INFO_COUNTED_MAX)
                .await?
        } else {
            let sample = timeout(INFO_TIMEOUT, self.key_pager(api).count(|_| true)).await;
            sample.ok().and_then(Result::ok).unwrap_or_default()
        };
        let regions = if info::is_wanted("regions", sections) {
            self.server.regions_info(api).await
        } else {
            String::new()
        };
        // The keyspace is the last section.
        let mut text = self.server.info(sections, &regions, &self.state, api);
        for (database, KeyCount { keys, expiring }) in counts {
            _ = write!(
                text,
                "db{database}:keys={keys},expires={expiring},avg_ttl=0\r\n"
            );
        }
        Ok(verbatim(&text))
    }

    fn key_pager<'a>(&'a mut self, api: &'a Api<N>) -> KeyPager<'a, N, Self> {
        KeyPager {
            api,
            caller: self.state.caller.clone(),
            budget: self.state.budget(api),
            database: self.state.database,
            partitions: visible_partitions(self.state.slots, api),
            source: self,
        }
    }
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> PageSource<N>
    for Connection<'_, N, S>
{
    async fn call_partition(&mut self, partition: u16, command: Vec<Bytes>, api: &Api<N>) -> Reply {
        self.call_internal(Some(partition), command, api).await
    }

    async fn wait_to_retry(&mut self, api: &Api<N>) -> bool {
        self.pause(api).await
    }
}
