//! Writes change records to Redis keyspaces by turning them into commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::evaluation::{CommandBatch, Reply, Statement};
use sterna_evaluator::commands_of;
use sterna_wire::change_record::Change;

use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext};

use super::write::{IndexedRecord, MissingExpiry, Outcomes};

/// A command batch is sent once it has this many commands.
pub(super) const COMMANDS_FULL: usize = 1_000;
/// A command batch is sent once it has this many bytes.
pub(super) const BYTES_FULL: usize = 2 << 20;
/// Partitions that are written at the same time.
pub(super) const CONCURRENCY: usize = 64;

impl<N: NodeHandle> Api<N> {
    /// Writes records: in order within a partition, and to different partitions concurrently.
    pub(super) async fn write_as_commands(
        &self,
        records: Vec<IndexedRecord>,
        missing_expiry: MissingExpiry,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let mut partitions: BTreeMap<u16, Vec<IndexedRecord>> = BTreeMap::new();
        for (index, record) in records {
            let partition = self.partition_of(request.keyspace, &record.key);
            partitions
                .entry(partition)
                .or_default()
                .push((index, record));
        }
        let written = stream::iter(partitions).map(|(partition, records)| {
            self.write_partition(partition, records, missing_expiry, request)
        });
        let written: Vec<_> = written.buffer_unordered(CONCURRENCY).collect().await;
        written.into_iter().flatten().collect()
    }

    /// Writes the records of one partition, in as many command batches as they need.
    async fn write_partition(
        &self,
        partition: u16,
        records: Vec<IndexedRecord>,
        missing_expiry: MissingExpiry,
        request: &RequestContext<'_>,
    ) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let (mut statements, mut owners, mut bytes) = (Vec::new(), Vec::new(), 0);
        let now = self.node.now();
        let undoes_default =
            missing_expiry == MissingExpiry::Never && request.keyspace.ttl.is_some();
        for (index, record) in records {
            let mut commands = match commands_of(&record, now) {
                Ok(commands) => commands,
                Err(error) => {
                    outcomes.insert(index, Err(error.into()));
                    continue;
                }
            };
            if undoes_default && matches!(record.change, Change::Put { expires: None, .. }) {
                commands.push(vec!["PERSIST".into(), record.key.clone()]);
            }

            for command in commands {
                bytes += command.iter().map(Bytes::len).sum::<usize>();
                owners.push((index, matches!(record.change, Change::Delete(_))));
                statements.push(Statement {
                    database: record.database,
                    watched: None,
                    commands: vec![command],
                });
            }
            if statements.len() >= COMMANDS_FULL || bytes >= BYTES_FULL {
                bytes = 0;
                let (statements, owners) =
                    (std::mem::take(&mut statements), std::mem::take(&mut owners));
                self.write_statements(partition, statements, owners, request, &mut outcomes)
                    .await;
            }
        }
        self.write_statements(partition, statements, owners, request, &mut outcomes)
            .await;
        outcomes
    }

    /// For each statement, `owners` has the index of its record, and whether that record is a deletion.
    async fn write_statements(
        &self,
        partition: u16,
        statements: Vec<Statement>,
        owners: Vec<(usize, bool)>,
        request: &RequestContext<'_>,
        outcomes: &mut Outcomes,
    ) {
        let request = request.regional();
        let mut owners = owners.into_iter();
        while let Some(left @ [_, ..]) = statements.get(statements.len() - owners.len()..) {
            let batch = CommandBatch {
                protocol: 2,
                access: request.caller.restore_access(),
                may_wait: false,
                statements: left.into(),
            };
            let replies = match self.evaluate(partition, batch, &request).await {
                Ok(replies) => replies,
                Err(error) => {
                    return outcomes.extend(owners.map(|(index, _)| (index, Err(error.clone()))));
                }
            };
            for (reply, (index, is_deletion)) in replies.into_iter().zip(&mut owners) {
                // A record may need several commands.
                let outcome = outcomes.entry(index).or_insert(Ok(()));
                // If the key has another type, the element to delete is already gone.
                if let Reply::Error(text) = &reply
                    && outcome.is_ok()
                    && !(is_deletion && reply.is_error("WRONGTYPE"))
                {
                    let text = String::from_utf8_lossy(text).into_owned();
                    *outcome = Err(Error::new(ErrorKind::Unsupported, text));
                }
            }
        }
    }
}
