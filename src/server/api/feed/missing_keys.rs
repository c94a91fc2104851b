//! Writes the change records of Redis keys that do not exist, and leaves all other keys as they are.
//!
//! It does what a careful client would do: `WATCH` and `EXISTS`, and then one transaction with all elements of the key. So a key appears
//! whole or not at all, and a client that creates it in between wins.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::evaluation::{CommandBatch, EFFECTS_BYTES_MAX, Reply, Statement, WatchedKey};
use sterna_core::state::KeyType;
use sterna_evaluator::commands_of;
use sterna_placement::MergePolicy;
use sterna_wire::change_record::{Change, ChangeRecord, ChangeRecordJson, Content, Deletion};

use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext};

use super::object_write::{BYTES_FULL, COMMANDS_FULL, CONCURRENCY};

/// The records of a request for one key, or the reason why one of them is invalid.
struct KeyRecords {
    indices: Vec<usize>,
    records: Result<Vec<ChangeRecord>, Error>,
}

/// The transaction that creates a key.
struct Creation {
    database: u8,
    key: Bytes,
    /// The indices of its records in the request.
    indices: Vec<usize>,
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
}

/// The indices of a key's records, and their common outcome.
type KeyOutcome = (Vec<usize>, Result<(), Error>);

impl<N: NodeHandle> Api<N> {
    /// Creates each key of these records unless it exists. Returns the outcomes in the order of the records.
    pub(crate) async fn write_missing_keys(
        &self,
        records: Vec<ChangeRecordJson>,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        if request.keyspace.merge != MergePolicy::Redis {
            let message = "`existing=keep` is only for keyspaces of Redis clients";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        // Short records take many times the memory of their JSON.
        let _permit = self.budget_for(request).reserve(size_of_val(&*records))?;

        let mut outcomes = vec![Ok(()); records.len()];
        let mut refused = Vec::new();
        let mut partitions: BTreeMap<u16, Vec<Creation>> = BTreeMap::new();
        for ((database, key), KeyRecords { indices, records }) in by_key(records) {
            let commands = records.and_then(|records| self.creating_commands(records, request));
            match commands {
                Ok((commands, bytes)) => {
                    let partition = self.partition_of(request.keyspace, &key);
                    partitions.entry(partition).or_default().push(Creation {
                        database,
                        key,
                        indices,
                        commands,
                        bytes,
                    });
                }
                Err(error) => refused.push((indices, Err(error))),
            }
        }

        let written = stream::iter(partitions)
            .map(|(partition, creations)| self.create_in_partition(partition, creations, request));
        let written = written.buffer_unordered(CONCURRENCY).concat().await;

        for (indices, outcome) in written.into_iter().chain(refused) {
            for index in indices {
                if let Some(slot) = outcomes.get_mut(index) {
                    slot.clone_from(&outcome);
                }
            }
        }
        Ok(outcomes)
    }

    /// The commands that write all records of a key, and their size. The last record decides when the key expires.
    fn creating_commands(
        &self,
        records: Vec<ChangeRecord>,
        request: &RequestContext<'_>,
    ) -> Result<(Vec<Vec<Bytes>>, usize), Error> {
        check_one_type(&records)?;

        let now = self.node.now();

        let mut commands = Vec::new();
        let mut last = None;
        for mut record in records {
            request.caller.check_key(&record.key)?;
            let Change::Put { expires, .. } = &mut record.change else {
                let message = "with `existing=keep`, each record must have an element to write";
                return Err(Error::new(ErrorKind::Unsupported, message));
            };

            let expires = expires.take();
            commands.extend(commands_of(&record, now)?);
            last = Some((record, expires));
        }

        if let Some((record, expires)) = last {
            // Without a deadline, the key must not get the keyspace's default either.
            let change = expires.map_or(Change::Delete(Deletion::Expiry), Change::Expire);
            commands.extend(commands_of(&ChangeRecord { change, ..record }, now)?);
        }

        let bytes = commands.iter().flatten().map(Bytes::len).sum();
        if bytes > EFFECTS_BYTES_MAX {
            let message = format!(
                "the key has more than {} MiB, which is too much for one transaction",
                EFFECTS_BYTES_MAX >> 20
            );
            return Err(Error::new(ErrorKind::ValueSize, message));
        }
        Ok((commands, bytes))
    }

    /// Creates the keys of one partition, in as many command batches as they need.
    async fn create_in_partition(
        &self,
        partition: u16,
        creations: Vec<Creation>,
        request: &RequestContext<'_>,
    ) -> Vec<KeyOutcome> {
        let mut outcomes = Vec::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for creation in creations {
            if bytes + creation.bytes > BYTES_FULL || 2 * batch.len() >= COMMANDS_FULL {
                bytes = 0;
                outcomes.extend(self.create(partition, mem::take(&mut batch), request).await);
            }
            bytes += creation.bytes;
            batch.push(creation);
        }
        outcomes.extend(self.create(partition, batch, request).await);
        outcomes
    }

    /// Watches the keys, and runs the transactions of those that do not exist.
    async fn create(
        &self,
        partition: u16,
        creations: Vec<Creation>,
        request: &RequestContext<'_>,
    ) -> Vec<KeyOutcome> {
        let checks = creations.iter().flat_map(Creation::checks).collect();
        let checked = self.evaluate_all(partition, checks, request).await;

        let mut outcomes = Vec::new();
        let mut transactions = Vec::new();
        let mut owners = Vec::new();
        for (mut creation, [watched, exists]) in creations.into_iter().zip(checked.as_chunks().0) {
            match watched_if_missing(&creation, watched, exists) {
                Ok(watched) => {
                    transactions.push(creation.transaction(watched));
                    owners.push(creation.indices);
                }
                Err(error) => outcomes.push((creation.indices, Err(error))),
            }
        }

        let replies = self.evaluate_all(partition, transactions, request).await;
        let results = replies.into_iter().map(|reply| transaction_result(&reply?));
        outcomes.extend(owners.into_iter().zip(results));
        outcomes
    }

    /// One reply for each statement. After a failed batch, the rest have its error.
    async fn evaluate_all(
        &self,
        partition: u16,
        statements: Vec<Statement>,
        request: &RequestContext<'_>,
    ) -> Vec<Result<Reply, Error>> {
        let request = request.regional();
        let mut replies = Vec::new();
        while let Some(left @ [_, ..]) = statements.get(replies.len()..) {
            let batch = CommandBatch {
                protocol: 2,
                access: request.caller.restore_access(),
                may_wait: false,
                statements: left.into(),
            };
            match self.evaluate(partition, batch, &request).await {
                Ok(more) => replies.extend(more.into_iter().map(Ok)),
                Err(error) => replies.resize(statements.len(), Err(error)),
            }
        }
        replies
    }
}

impl Creation {
    /// `WATCH` comes first, so that it notices a key which is created after `EXISTS` has missed it.
    fn checks(&self) -> [Statement; 2] {
        ["WATCH", "EXISTS"].map(|name| Statement {
            database: self.database,
            watched: None,
            commands: vec![vec![name.into(), self.key.clone()]],
        })
    }

    fn transaction(&mut self, watched: WatchedKey) -> Statement {
        // Without its point, the transaction gets nil from a new leader, and never an error. The next attempt then decides.
        let watched = WatchedKey {
            point: None,
            ..watched
        };
        Statement {
            database: self.database,
            watched: Some(vec![watched]),
            commands: mem::take(&mut self.commands),
        }
    }
}

/// Groups records by database and key. An invalid record spoils its key, which would otherwise be created without it.
fn by_key(records: Vec<ChangeRecordJson>) -> BTreeMap<(u8, Bytes), KeyRecords> {
    let mut keys = BTreeMap::new();
    for (index, json) in records.into_iter().enumerate() {
        let name = (json.database.unwrap_or(0), json.key.0.clone());
        let group = keys.entry(name).or_insert_with(|| KeyRecords {
            indices: Vec::new(),
            records: Ok(Vec::new()),
        });
        group.indices.push(index);

        match (ChangeRecord::try_from(json), &mut group.records) {
            (Ok(record), Ok(records)) => records.push(record),
            (Err(error), Ok(_)) => group.records = Err(error.into()),
            (_, Err(_)) => {}
        }
    }
    keys
}

/// Refuses the records of a key if they are of several types. A transaction keeps its other writes when one fails with `WRONGTYPE`.
fn check_one_type(records: &[ChangeRecord]) -> Result<(), Error> {
    let contents = records.iter().filter_map(ChangeRecord::content);
    let mut types = contents.map(type_of);
    let first = types.next();

    if types.any(|other| Some(other) != first) {
        let message = "with `existing=keep`, all records of a key must be of one type";
        return Err(Error::new(ErrorKind::Unsupported, message));
    }
    Ok(())
}

fn type_of(content: &Content) -> KeyType {
    match content {
        Content::Value(_) | Content::Siblings(_) | Content::Counter(_) => KeyType::String,
        Content::Field(..) | Content::ExpiringField(..) | Content::FieldCounter(..) => {
            KeyType::Hash
        }
        Content::Member(_) => KeyType::Set,
        Content::Score(..) => KeyType::SortedSet,
        Content::Item(..) => KeyType::List,
        Content::Entry(..) | Content::Group(..) => KeyType::Stream,
    }
}

/// What `WATCH` has returned, unless the key exists.
fn watched_if_missing(
    creation: &Creation,
    watched: &Result<Reply, Error>,
    exists: &Result<Reply, Error>,
) -> Result<WatchedKey, Error> {
    let watched = watched.clone()?;
    let exists = exists.clone()?;
    check_reply(&watched)?;
    check_reply(&exists)?;

    if exists != Reply::Integer(0) {
        let message = "the key exists, and stays as it is";
        return Err(Error::new(ErrorKind::ConditionFailed, message));
    }
    if let Reply::Array(versions) = watched
        && let [version] = versions.as_slice()
        && let Some(watched) = WatchedKey::from_reply(creation.database, &creation.key, version)
    {
        return Ok(watched);
    }
    Err(Error::wrong_answer())
}

fn transaction_result(reply: &Reply) -> Result<(), Error> {
    check_reply(reply)?;

    // A new leader also aborts the transaction, so only the next attempt can tell whether the key exists.
    let Reply::Array(replies) = reply else {
        let message = "the key or its leader has changed meanwhile: send its records again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    };
    replies.iter().try_for_each(check_reply)
}

fn check_reply(reply: &Reply) -> Result<(), Error> {
    if let Reply::Error(text) = reply {
        let text = String::from_utf8_lossy(text).into_owned();
        return Err(Error::new(ErrorKind::Unsupported, text));
    }
    Ok(())
}
