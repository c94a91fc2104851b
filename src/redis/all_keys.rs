//! `KEYS`, `DBSIZE` and `INFO keyspace`. The leader does them in many short steps, so that other clients need not wait.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{KeyCount, Reply, Step};
use sterna_core::{Consistency, Feature, Token};
use sterna_evaluator::is_allowed;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Error, NodeHandle};

use super::calls::{UNSERVED_MAX, is_passing, request};
use super::connection::Connection;
use super::info;
use super::reply::error;
use super::session::Session;

/// `DBSIZE` counts so many keys of its database. If there are more, it estimates how many.
const DBSIZE_COUNTED_MAX: u64 = 100_000;
/// `INFO keyspace` counts so many keys of all databases, so that it does not miss a small one beside a large one.
const INFO_COUNTED_MAX: u64 = 2_000_000;
/// Libraries ask for all of `INFO` when they connect. It waits at most this long for its one step.
const INFO_TIMEOUT: Duration = Duration::from_millis(300);
/// The most memory for the reply to `KEYS`, in bytes.
const KEYS_BYTES_MAX: usize = 256 << 20;

/// A command on all keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum OnAllKeys {
    /// `KEYS`, with its pattern.
    Keys(Bytes),
    /// `DBSIZE`.
    Count,
    /// `INFO`, with its sections.
    Info(Vec<Bytes>),
}

type Counts = BTreeMap<u8, KeyCount>;

impl OnAllKeys {
    /// `None` if this is another command, or one for the leader to refuse. `name` is in small letters.
    pub(super) fn of<N: NodeHandle>(
        name: &[u8],
        command: &[Bytes],
        session: &Session,
        api: &Api<N>,
    ) -> Option<Self> {
        let may = |command: &[Bytes]| is_allowed(&session.caller.command_access(), command);
        match (name, command.get(1..)?) {
            (b"keys", [pattern]) if may(command) => Some(Self::Keys(pattern.clone())),
            (b"dbsize", []) if can_count(session, api) => Some(Self::Count),
            (b"info", sections)
                if info::is_wanted("regions", sections)
                    || info::is_wanted("keyspace", sections) && can_count(session, api) =>
            {
                Some(Self::Info(sections.to_vec()))
            }
            _ => None,
        }
    }
}

fn can_count<N: NodeHandle>(session: &Session, api: &Api<N>) -> bool {
    Feature::Tasks.is_in(api.node.revision().level)
        && is_allowed(&session.caller.command_access(), &["dbsize".into()])
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    pub(super) async fn on_all_keys(
        &mut self,
        command: &OnAllKeys,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Reply, Error> {
        match command {
            OnAllKeys::Keys(pattern) => self.keys(pattern, api, close).await,
            OnAllKeys::Count => {
                let database = self.session.database;
                let own = |counts: &Counts| counts.get(&database).map_or(0, |count| count.keys);
                let is_enough = |counts: &Counts| own(counts) >= DBSIZE_COUNTED_MAX;
                let counts = self.count(is_enough, api).await?;
                Ok(Reply::Integer(own(&counts).try_into().unwrap_or(i64::MAX)))
            }
            OnAllKeys::Info(sections) => self.info(sections, api).await,
        }
    }

    /// `INFO`, with the sections that need other nodes.
    pub(super) async fn info(&mut self, sections: &[Bytes], api: &Api<N>) -> Result<Reply, Error> {
        let is_named = |section: &Bytes| section.eq_ignore_ascii_case(b"keyspace");
        let counts = if !info::is_wanted("keyspace", sections) || !can_count(&self.session, api) {
            Counts::new()
        } else if sections.iter().any(is_named) {
            let all = |counts: &Counts| counts.values().map(|it| it.keys).sum::<u64>();
            self.count(|counts| all(counts) >= INFO_COUNTED_MAX, api)
                .await?
        } else {
            let sample = timeout(INFO_TIMEOUT, self.count(|_| true, api)).await;
            sample.ok().and_then(Result::ok).unwrap_or_default()
        };
        let regions = if info::is_wanted("regions", sections) {
            self.server.regions_info(api).await
        } else {
            String::new()
        };
        // The keyspace is the last section.
        let mut text = format!("txt:{}", self.server.info(sections, &regions, api));
        for (database, KeyCount { keys, expiring }) in counts {
            _ = write!(
                text,
                "db{database}:keys={keys},expires={expiring},avg_ttl=0\r\n"
            );
        }
        Ok(Reply::Verbatim(text.into()))
    }

    async fn keys(
        &mut self,
        pattern: &Bytes,
        api: &Api<N>,
        close: &CancellationToken,
    ) -> Result<Reply, Error> {
        let (mut cursor, mut keys, mut bytes) = (Bytes::from("0"), Vec::new(), 0);
        while bytes < KEYS_BYTES_MAX {
            let options = [
                "MATCH".into(),
                pattern.clone(),
                "COUNT".into(),
                "1000".into(),
            ];
            let program = self.session.program(vec![Step {
                database: self.session.database,
                watched: None,
                commands: vec![[&["SCAN".into(), cursor.clone()], &options[..]].concat()],
            }]);
            let page = match self.call(program, api, close).await?.pop() {
                Some(Reply::Array(page)) => page,
                Some(error) => return Ok(error),
                None => continue,
            };
            let Ok([Reply::Bulk(next), Reply::Array(found)]) = <[Reply; 2]>::try_from(page) else {
                return Err(Error::wrong_answer());
            };
            bytes += found
                .iter()
                .map(|key| key.size() + size_of::<Reply>())
                .sum::<usize>();
            keys.extend(found);
            if next == "0" {
                return Ok(Reply::Array(keys));
            }
            cursor = next;
        }
        Ok(error("ERR the keys would take more than 256 MiB: use SCAN"))
    }

    /// Counts keys until that is enough, and estimates the rest.
    async fn count(
        &mut self,
        is_enough: impl Fn(&Counts) -> bool,
        api: &Api<N>,
    ) -> Result<Counts, Error> {
        let (caller, mut served_at) = (self.session.caller.clone(), Instant::now());
        let mut request = request(api, &caller, Duration::ZERO)?;
        request.consistency = Some(Consistency::Regional);
        let (mut counts, mut from) = (Counts::new(), Token(0));
        loop {
            let (page, next) = match api.count_keys((0, from), &request).await {
                Err(why) if is_passing(&why) && served_at.elapsed() < UNSERVED_MAX => {
                    if self.pause(api).await {
                        continue;
                    }
                    return Err(why);
                }
                page => page?,
            };
            served_at = Instant::now();
            for (database, found) in page {
                let count = counts.entry(database).or_default();
                (count.keys, count.expiring) =
                    (count.keys + found.keys, count.expiring + found.expiring);
            }
            let Some(next) = next else { return Ok(counts) };
            if is_enough(&counts) {
                // Tokens are spread evenly.
                let estimate =
                    |part| u64::try_from((u128::from(part) << 64) / u128::from(next.0.max(1)));
                for count in counts.values_mut() {
                    count.keys = estimate(count.keys).unwrap_or(u64::MAX);
                    count.expiring = estimate(count.expiring).unwrap_or(u64::MAX);
                }
                return Ok(counts);
            }
            from = next;
        }
    }
}
