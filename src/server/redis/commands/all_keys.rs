//! `KEYS`, `SCAN`, `RANDOMKEY`, `DBSIZE` and `INFO keyspace`. They page through one partition at a time, so other clients need not wait.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{KeyCount, Reply};
use sterna_core::{Consistency, Feature, Token};
use sterna_dispatch::RETRY_TIMEOUT;
use sterna_evaluator::{is_allowed, parse_integer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

use crate::api::{Api, Error, NodeHandle};
use crate::redis::connection::Connection;
use crate::redis::connection::client_state::ClientState;
use crate::redis::connection::memory::{NO_MEMORY, Reservation};
use crate::redis::reply::{bulk, error, is_retryable, verbatim};
use crate::redis::routing::calls::request_context;
use crate::redis::routing::cluster::visible_partitions;

use super::{info, limits};

/// If a leader must list keys to count them, `DBSIZE` counts this many keys of its database, and estimates the rest.
const DBSIZE_COUNTED_MAX: u64 = 100_000;
/// `INFO keyspace` counts this many keys across all databases, so that it does not miss a small database beside a large one.
const INFO_COUNTED_MAX: u64 = 2_000_000;
/// How long a plain `INFO` waits for its estimate of the key count. Client libraries send it when they connect.
const INFO_TIMEOUT: Duration = Duration::from_millis(300);
/// The memory limit of a reply to `KEYS`.
const KEYS_BYTES_MAX: usize = 256 << 20;
/// The width of a `SCAN` cursor. With several partitions, the upper bits hold the partition number.
const CURSOR_BITS: u32 = 52;
/// In a keyspace that has grown, a cursor has one more bit, and this many of the others hold the logarithm of the partition count.
const TAG_BITS: u32 = 4;
/// The maximum number of partitions that one `SCAN` visits.
const SCANNED_PARTITIONS_MAX: usize = 64;
/// A reply to `SCAN` of this size does not continue in the next partition, whatever `COUNT` says.
const SCAN_BYTES_FULL: usize = 1 << 20;
/// One of this size does not even continue with the next page.
const SCAN_BYTES_MAX: usize = 14 << 20;
/// The most keys that a leader lists for one page. A `SCAN` with a larger `COUNT` takes several.
const PAGE_KEYS_MAX: usize = 10_000;
/// `RANDOMKEY` chooses one of this many neighbours.
const NEIGHBOURS: &str = "64";

/// A command that covers all keys of the keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AllKeysCommand {
    /// `KEYS`, with its pattern.
    Keys(Bytes),
    /// `SCAN`, with its cursor and its options.
    Scan(u64, Vec<Bytes>),
    RandomKey,
    DbSize,
    /// `INFO`, with its sections.
    Info(Vec<Bytes>),
}

type Counts = BTreeMap<u8, KeyCount>;

impl AllKeysCommand {
    /// `None` for other commands, and for invalid ones, which are refused later. `name` is lowercase.
    pub(crate) fn of<N: NodeHandle>(
        name: &[u8],
        command: &[Bytes],
        state: &ClientState,
        api: &Api<N>,
    ) -> Option<Self> {
        let may = |command: &[Bytes]| is_allowed(&state.caller.command_access(), command);
        match (name, command.get(1..)?) {
            (b"keys", [pattern]) if may(command) => Some(Self::Keys(pattern.clone())),
            (b"scan", [cursor, options @ ..]) if may(command) => {
                let cursor = std::str::from_utf8(cursor).ok()?.parse().ok()?;
                Some(Self::Scan(cursor, options.to_vec()))
            }
            (b"randomkey", []) if may(command) => Some(Self::RandomKey),
            (b"dbsize", []) if can_count(state, api) => Some(Self::DbSize),
            (b"info", _) if limits::refusal("info", command).is_some() => None,
            (b"info", sections)
                if info::is_wanted("regions", sections)
                    || info::is_wanted("keyspace", sections) && can_count(state, api) =>
            {
                Some(Self::Info(sections.to_vec()))
            }
            _ => None,
        }
    }
}

fn can_count<N: NodeHandle>(state: &ClientState, api: &Api<N>) -> bool {
    Feature::Tasks.is_in(api.node.revision().cluster_version)
        && is_allowed(&state.caller.command_access(), &["dbsize".into()])
}

/// The `COUNT` in the options of `SCAN`, and the options for one page. The leader refuses those that are invalid.
fn with_bounded_count(options: &[Bytes]) -> (usize, Vec<Bytes>) {
    let mut count = 10;
    let mut bounded = options.to_vec();

    for [name, value] in bounded.as_chunks_mut().0 {
        if name.eq_ignore_ascii_case(b"count")
            && let Some(given) = parse_integer(value).and_then(|it| usize::try_from(it).ok())
        {
            count = given;
            *value = given.min(PAGE_KEYS_MAX).to_string().into();
        }
    }
    (count, bounded)
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    pub(crate) async fn run_on_all_keys(
        &mut self,
        command: &AllKeysCommand,
        api: &Api<N>,
    ) -> Result<Reply, Error> {
        match command {
            AllKeysCommand::Keys(pattern) => self.keys(pattern, api).await,
            AllKeysCommand::Scan(cursor, options) => self.scan(*cursor, options, api).await,
            AllKeysCommand::RandomKey => self.random_key(api).await,
            AllKeysCommand::DbSize => {
                let database = self.state.database;
                let keys = |counts: &Counts| counts.get(&database).map_or(0, |count| count.keys);
                let is_enough = |counts: &Counts| keys(counts) >= DBSIZE_COUNTED_MAX;
                let counts = self.count(is_enough, api).await?;
                Ok(Reply::Integer(keys(&counts).try_into().unwrap_or(i64::MAX)))
            }
            AllKeysCommand::Info(sections) => self.info(sections, api).await,
        }
    }

    /// `INFO`, with the sections that need other nodes.
    pub(crate) async fn info(&mut self, sections: &[Bytes], api: &Api<N>) -> Result<Reply, Error> {
        let is_named = |section: &Bytes| section.eq_ignore_ascii_case(b"keyspace");
        let counts = if !info::is_wanted("keyspace", sections) || !can_count(&self.state, api) {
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
        let mut text = self.server.info(sections, &regions, &self.state, api);
        for (database, KeyCount { keys, expiring }) in counts {
            _ = write!(
                text,
                "db{database}:keys={keys},expires={expiring},avg_ttl=0\r\n"
            );
        }
        Ok(verbatim(&text))
    }

    /// Scans one page of a partition. Returns the partition's next cursor and the keys, or an error reply.
    async fn page(
        &mut self,
        partition: u16,
        cursor: u64,
        options: &[Bytes],
        api: &Api<N>,
    ) -> Result<Result<(u64, Vec<Reply>), Reply>, Error> {
        let command = [&["SCAN".into(), cursor.to_string().into()], options].concat();
        let reply = self.call_internal(Some(partition), command, api).await;
        let Reply::Array(page) = reply else {
            return Ok(Err(reply));
        };
        let Ok([Reply::Bulk(next), Reply::Array(found)]) = <[Reply; 2]>::try_from(page) else {
            return Err(Error::wrong_answer());
        };
        let next = parse_integer(&next).ok_or_else(Error::wrong_answer)?;
        Ok(Ok((next.cast_unsigned(), found)))
    }

    async fn keys(&mut self, pattern: &Bytes, api: &Api<N>) -> Result<Reply, Error> {
        let options = [
            "MATCH".into(),
            pattern.clone(),
            "COUNT".into(),
            "1000".into(),
        ];
        let (mut keys, mut bytes, mut memory) = (Vec::new(), 0, Reservation::default());
        for partition in visible_partitions(self.state.slots, api) {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let (next, found) = match self.page(partition, from, &options, api).await? {
                    Ok(page) => page,
                    Err(error) => return Ok(error),
                };
                bytes += found
                    .iter()
                    .map(|key| key.size() + size_of::<Reply>())
                    .sum::<usize>();
                if bytes >= KEYS_BYTES_MAX {
                    return Ok(error("ERR the keys would take more than 256 MiB: use SCAN"));
                }
                if memory.try_resize(&self.state.budget(api), bytes).is_err() {
                    return Ok(error(NO_MEMORY));
                }
                keys.extend(found);
                cursor = (next > 0).then_some(next);
            }
        }
        Ok(Reply::Array(keys))
    }

    /// `SCAN`. A short page continues in the next partition, so that a small keyspace takes one call.
    async fn scan(
        &mut self,
        mut cursor: u64,
        options: &[Bytes],
        api: &Api<N>,
    ) -> Result<Reply, Error> {
        let mut partition_bits = self.state.slots.count.ilog2();
        let mut tag = 0;
        if api.redis_keyspace(&self.state.caller)?.has_grown() {
            // With a cursor from before the growth, the scan begins again. It may return keys twice, but must miss none.
            let position_bits = CURSOR_BITS - TAG_BITS;
            tag = 1 << CURSOR_BITS | u64::from(partition_bits) << position_bits;
            cursor = Some(cursor ^ tag)
                .filter(|it| it >> position_bits == 0)
                .unwrap_or(0);
            partition_bits += TAG_BITS;
        }
        let inner_bits = CURSOR_BITS - partition_bits;
        let start = |partition: u16| u64::from(partition) << inner_bits;
        let (count, options) = with_bounded_count(options);
        let mut keys = Vec::new();
        let mut bytes = 0;
        let reply =
            |cursor: u64, keys| Reply::Array(vec![bulk(cursor.to_string()), Reply::Array(keys)]);
        let partitions = visible_partitions(self.state.slots, api).into_iter();
        let left = partitions.filter(|partition| u64::from(*partition) >= cursor >> inner_bits);
        for (scanned, partition) in left.enumerate() {
            let is_full = keys.len() >= count || bytes >= SCAN_BYTES_FULL;
            if scanned == SCANNED_PARTITIONS_MAX || scanned > 0 && is_full {
                return Ok(reply(tag + start(partition), keys));
            }
            let first = cursor.saturating_sub(start(partition));
            let mut from = first << partition_bits;
            for pages in 1.. {
                let (next, found) = match self.page(partition, from, &options, api).await? {
                    Ok(page) => page,
                    Err(error) => return Ok(error),
                };
                bytes += found.iter().map(Reply::size).sum::<usize>();
                keys.extend(found);
                if next == 0 {
                    break;
                }

                // The client's cursor is coarser, and must advance, too.
                let is_enough = pages * PAGE_KEYS_MAX >= count || bytes >= SCAN_BYTES_MAX;
                if is_enough && next >> partition_bits > first {
                    return Ok(reply(
                        tag + start(partition) + (next >> partition_bits),
                        keys,
                    ));
                }
                from = next;
            }
        }
        Ok(reply(0, keys))
    }

    async fn random_key(&mut self, api: &Api<N>) -> Result<Reply, Error> {
        let mut partitions = visible_partitions(self.state.slots, api);
        let mut rng = fastrand::Rng::new();
        rng.shuffle(&mut partitions);

        for partition in partitions {
            let cursor = rng.u64(..1 << CURSOR_BITS);
            let keys = match self.some_keys(partition, cursor, api).await? {
                Ok(keys) => keys,
                Err(error) => return Ok(error),
            };
            if let Some(key) = rng.choice(keys) {
                return Ok(key);
            }
        }
        Ok(Reply::Null)
    }

    /// All keys of a small partition, or the next ones from the cursor, or else the first ones. Returns none only if there are none.
    async fn some_keys(
        &mut self,
        partition: u16,
        cursor: u64,
        api: &Api<N>,
    ) -> Result<Result<Vec<Reply>, Reply>, Error> {
        let few = ["COUNT".into(), NEIGHBOURS.into()];
        let many = ["COUNT".into(), "1000".into()];

        let first = self.page(partition, 0, &few, api).await?;
        if !matches!(first, Ok((1.., _))) {
            return Ok(first.map(|(_, keys)| keys));
        }

        let at_cursor = self.page(partition, cursor, &few, api).await?;
        for mut page in [at_cursor, first] {
            // Most keys may be in other databases.
            while let Ok((next @ 1.., keys)) = &page
                && keys.is_empty()
            {
                page = self.page(partition, *next, &many, api).await?;
            }

            let keys = page.map(|(_, keys)| keys);
            if !keys.as_ref().is_ok_and(Vec::is_empty) {
                return Ok(keys);
            }
        }
        Ok(Ok(Vec::new()))
    }

    /// Counts keys exactly until `is_enough`. From then on, it extrapolates each partition from the pages read, at least one.
    async fn count(
        &mut self,
        is_enough: impl Fn(&Counts) -> bool,
        api: &Api<N>,
    ) -> Result<Counts, Error> {
        let (caller, mut served_at) = (self.state.caller.clone(), Instant::now());
        let mut request = request_context(api, &caller, Duration::ZERO)?;
        request.consistency = Some(Consistency::Regional);
        let mut all = Counts::new();
        for partition in visible_partitions(self.state.slots, api) {
            let (mut in_partition, mut from) = (Counts::new(), Token(0));
            loop {
                let (page, next) = match api.count_keys(partition, from, &request).await {
                    Err(why) if is_retryable(&why) && served_at.elapsed() < RETRY_TIMEOUT => {
                        if !api.has_switched(request.keyspace) && self.pause(api).await {
                            continue;
                        }
                        return Err(why);
                    }
                    page => page?,
                };
                served_at = Instant::now();
                add(&mut in_partition, &page, |count| count);
                add(&mut all, &page, |count| count);
                let Some(next) = next else { break };
                if is_enough(&all) {
                    // Key hashes are uniformly distributed.
                    let rest =
                        |count| u128::from(count) * u128::from(!next.0) / u128::from(next.0.max(1));
                    add(&mut all, &in_partition, |count| {
                        rest(count).try_into().unwrap_or(u64::MAX)
                    });
                    break;
                }
                from = next;
            }
        }
        Ok(all)
    }
}

fn add(sums: &mut Counts, more: &Counts, convert: impl Fn(u64) -> u64) {
    for (database, more) in more {
        let sum = sums.entry(*database).or_default();
        sum.keys = sum.keys.saturating_add(convert(more.keys));
        sum.expiring = sum.expiring.saturating_add(convert(more.expiring));
    }
}
