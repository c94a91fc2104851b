//! `KEYS`, `SCAN`, `RANDOMKEY` and `DBSIZE`. They page through one partition at a time, so other clients need not wait.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::{KeyCount, Reply};
use sterna_core::{Consistency, Token};
use sterna_dispatch::leaderless_timeout;
use sterna_evaluator::{is_allowed, parse_integer};
use tokio::time::Instant;

use crate::api::{Api, Budget, Caller, Error, NO_MEMORY, NodeHandle, Reservation};

use super::is_retryable;

/// If a leader must list keys to count them, `DBSIZE` counts this many keys of its database, and estimates the rest.
const DBSIZE_COUNTED_MAX: u64 = 100_000;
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

/// A command that covers all keys of a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeysCommand {
    /// `KEYS`, with its pattern.
    Keys(Bytes),
    /// `SCAN`, with its cursor and its options.
    Scan(u64, Vec<Bytes>),
    RandomKey,
    DbSize,
}

/// The numbers of keys, by database.
pub(crate) type Counts = BTreeMap<u8, KeyCount>;

/// Fetches pages for a client, with the retries that suit its protocol.
pub(crate) trait PageSource<N> {
    /// Runs a command in one partition.
    fn call_partition(
        &mut self,
        partition: u16,
        command: Vec<Bytes>,
        api: &Api<N>,
    ) -> impl Future<Output = Reply> + Send;

    /// Waits for the retry delay. Returns whether the client still awaits the reply.
    fn wait_to_retry(&mut self, api: &Api<N>) -> impl Future<Output = bool> + Send;
}

/// Pages through the keys that a client sees.
#[derive(Debug)]
pub(crate) struct KeyPager<'a, N, S> {
    pub(crate) api: &'a Api<N>,
    pub(crate) source: &'a mut S,
    pub(crate) caller: Caller,
    pub(crate) budget: Budget,
    pub(crate) database: u8,
    /// The numbers of the partitions, in order.
    pub(crate) partitions: Vec<u16>,
}

impl KeysCommand {
    /// `None` for other commands, and for invalid or forbidden ones, which a leader refuses. `name` is lowercase.
    pub(crate) fn of(name: &[u8], command: &[Bytes], caller: &Caller) -> Option<Self> {
        let may = |command: &[Bytes]| is_allowed(&caller.command_access(), command);
        match (name, command.get(1..)?) {
            (b"keys", [pattern]) if may(command) => Some(Self::Keys(pattern.clone())),
            (b"scan", [cursor, options @ ..]) if may(command) => {
                let cursor = std::str::from_utf8(cursor).ok()?.parse().ok()?;
                Some(Self::Scan(cursor, options.to_vec()))
            }
            (b"randomkey", []) if may(command) => Some(Self::RandomKey),
            (b"dbsize", []) if can_count(caller) => Some(Self::DbSize),
            _ => None,
        }
    }
}

/// Whether a caller may use [`KeyPager::count`].
pub(crate) fn can_count(caller: &Caller) -> bool {
    is_allowed(&caller.command_access(), &["dbsize".into()])
}

impl<N: NodeHandle, S: PageSource<N>> KeyPager<'_, N, S> {
    pub(crate) async fn run(&mut self, command: &KeysCommand) -> Result<Reply, Error> {
        match command {
            KeysCommand::Keys(pattern) => self.keys(pattern).await,
            KeysCommand::Scan(cursor, options) => self.scan(*cursor, options).await,
            KeysCommand::RandomKey => self.random_key().await,
            KeysCommand::DbSize => {
                let database = self.database;
                let keys = |counts: &Counts| counts.get(&database).map_or(0, |count| count.keys);
                let is_enough = |counts: &Counts| keys(counts) >= DBSIZE_COUNTED_MAX;
                let counts = self.count(is_enough).await?;
                Ok(Reply::Integer(keys(&counts).try_into().unwrap_or(i64::MAX)))
            }
        }
    }

    /// Scans one page of a partition. Returns the partition's next cursor and the keys, or an error reply.
    async fn page(
        &mut self,
        partition: u16,
        cursor: u64,
        options: &[Bytes],
    ) -> Result<Result<(u64, Vec<Reply>), Reply>, Error> {
        let command = [&["SCAN".into(), cursor.to_string().into()], options].concat();
        let reply = self
            .source
            .call_partition(partition, command, self.api)
            .await;
        let Reply::Array(page) = reply else {
            return Ok(Err(reply));
        };
        let Ok([Reply::Bulk(next), Reply::Array(found)]) = <[Reply; 2]>::try_from(page) else {
            return Err(Error::wrong_answer());
        };
        let next = parse_integer(&next).ok_or_else(Error::wrong_answer)?;
        Ok(Ok((next.cast_unsigned(), found)))
    }

    async fn keys(&mut self, pattern: &Bytes) -> Result<Reply, Error> {
        let options = [
            "MATCH".into(),
            pattern.clone(),
            "COUNT".into(),
            "1000".into(),
        ];
        let (mut keys, mut bytes, mut memory) = (Vec::new(), 0, Reservation::default());
        for partition in self.partitions.clone() {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let (next, found) = match self.page(partition, from, &options).await? {
                    Ok(page) => page,
                    Err(error) => return Ok(error),
                };
                bytes += found
                    .iter()
                    .map(|key| key.size() + size_of::<Reply>())
                    .sum::<usize>();
                if bytes >= KEYS_BYTES_MAX {
                    return Ok(Reply::Error(
                        "ERR the keys would take more than 256 MiB: use SCAN".into(),
                    ));
                }
                if memory.try_resize(&self.budget, bytes).is_err() {
                    return Ok(Reply::Error(NO_MEMORY.into()));
                }
                keys.extend(found);
                cursor = (next > 0).then_some(next);
            }
        }
        Ok(Reply::Array(keys))
    }

    /// `SCAN`. A short page continues in the next partition, so that a small keyspace takes one call.
    async fn scan(&mut self, mut cursor: u64, options: &[Bytes]) -> Result<Reply, Error> {
        let keyspace = self.api.redis_keyspace(&self.caller)?;
        let mut partition_bits = self.api.partition_count(keyspace).ilog2();
        let mut tag = 0;
        if keyspace.has_grown() {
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
        let reply = |cursor: u64, keys| {
            Reply::Array(vec![
                Reply::Bulk(cursor.to_string().into()),
                Reply::Array(keys),
            ])
        };
        let partitions = self.partitions.clone().into_iter();
        let left = partitions.filter(|partition| u64::from(*partition) >= cursor >> inner_bits);
        for (scanned, partition) in left.enumerate() {
            let is_full = keys.len() >= count || bytes >= SCAN_BYTES_FULL;
            if scanned == SCANNED_PARTITIONS_MAX || scanned > 0 && is_full {
                return Ok(reply(tag + start(partition), keys));
            }
            let first = cursor.saturating_sub(start(partition));
            let mut from = first << partition_bits;
            for pages in 1.. {
                let (next, found) = match self.page(partition, from, &options).await? {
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

    async fn random_key(&mut self) -> Result<Reply, Error> {
        let mut partitions = self.partitions.clone();
        let mut rng = fastrand::Rng::new();
        rng.shuffle(&mut partitions);

        for partition in partitions {
            let cursor = rng.u64(..1 << CURSOR_BITS);
            let keys = match self.some_keys(partition, cursor).await? {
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
    ) -> Result<Result<Vec<Reply>, Reply>, Error> {
        let few = ["COUNT".into(), NEIGHBOURS.into()];
        let many = ["COUNT".into(), "1000".into()];

        let first = self.page(partition, 0, &few).await?;
        if !matches!(first, Ok((1.., _))) {
            return Ok(first.map(|(_, keys)| keys));
        }

        let at_cursor = self.page(partition, cursor, &few).await?;
        for mut page in [at_cursor, first] {
            // Most keys may be in other databases.
            while let Ok((next @ 1.., keys)) = &page
                && keys.is_empty()
            {
                page = self.page(partition, *next, &many).await?;
            }

            let keys = page.map(|(_, keys)| keys);
            if !keys.as_ref().is_ok_and(Vec::is_empty) {
                return Ok(keys);
            }
        }
        Ok(Ok(Vec::new()))
    }

    /// Counts keys exactly until `is_enough`. From then on, it extrapolates each partition from the pages read, at least one.
    pub(crate) async fn count(
        &mut self,
        is_enough: impl Fn(&Counts) -> bool,
    ) -> Result<Counts, Error> {
        let (api, mut served_at) = (self.api, Instant::now());
        let mut request = api.command_context(&self.caller, Duration::ZERO)?;
        request.consistency = Some(Consistency::Regional);
        let timeout = leaderless_timeout(request.keyspace.refuse_after);
        let mut all = Counts::new();
        for partition in self.partitions.clone() {
            let (mut in_partition, mut from) = (Counts::new(), Token(0));
            loop {
                let (page, next) = match api.count_keys(partition, from, &request).await {
                    Err(why) if is_retryable(&why) && served_at.elapsed() < timeout => {
                        if !api.has_switched(request.keyspace)
                            && self.source.wait_to_retry(api).await
                        {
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
