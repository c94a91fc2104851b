//! Reads and writes in keyspaces that have an evaluator. They go through it, so that all protocols follow the same rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use sterna_core::evaluation::{
    KeyAnswer, KeyCount, KeyError, KeyRequest, KeyWrite, Task, TaskOutcome,
};
use sterna_core::state::KeyType;
use sterna_core::{
    Consistency, Data, Listed, Operation, Outcome, Session, Timestamp, Token, Unavailable, WriteOp,
    Written,
};
use sterna_placement::{Keyspace, MergePolicy};

use crate::metrics::Op;

use super::outcome::unavailable;
use super::sizes::{check_sizes, check_stored_key};
use super::{Api, ClientWrite, Error, ErrorKind, NodeHandle, RequestContext};

/// Partitions that are asked at the same time.
const CONCURRENCY: usize = 64;

/// Whether the reads and writes of a keyspace go through an evaluator.
pub(super) fn has_evaluator(keyspace: &Keyspace) -> bool {
    keyspace.merge == MergePolicy::Redis
}

impl<N: NodeHandle> Api<N> {
    pub(super) async fn read_object(
        &self,
        op: Op,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Result<(Data, Session), Error> {
        let (partition, key_request) = if let Operation::Read { key, what } = operation {
            check_stored_key(&self.topology.limits, &key)?;
            let partition = self.partition_of(request.keyspace, &key);
            (partition, KeyRequest::Read(key, what))
        } else if let Operation::ListKeys { index, query } = operation {
            if query.listed == Listed::Conflicts {
                return Err(unsupported(
                    "a keyspace for Redis clients keeps no conflicts: see its merge rules",
                ));
            }
            (index, KeyRequest::List(query))
        } else {
            return Err(Error::wrong_answer());
        };
        match self
            .evaluate_read(op, partition, key_request, request)
            .await?
        {
            (KeyAnswer::Data(data), session) => Ok((data, session)),
            _ => Err(Error::wrong_answer()),
        }
    }

    /// Counts a slice of a partition's keys by database, starting at `from`. Also returns where to continue, if there may be more.
    pub(crate) async fn count_keys(
        &self,
        partition: u16,
        from: Token,
        request: &RequestContext<'_>,
    ) -> Result<(BTreeMap<u8, KeyCount>, Option<Token>), Error> {
        let count = self.evaluate_read(Op::Evaluate, partition, KeyRequest::Count(from), request);
        match count.await? {
            (KeyAnswer::Counted(counts, next), _) => Ok((counts, next)),
            _ => Err(Error::wrong_answer()),
        }
    }

    /// Waits until these partitions have what the session of a request has seen. Returns the session with all that they have.
    pub(super) async fn catch_up(
        &self,
        partitions: Vec<u16>,
        mut request: RequestContext<'_>,
    ) -> Result<Session, Error> {
        request.consistency = Some(Consistency::Regional);
        // Counting from the last token reads almost nothing.
        let probe = || KeyRequest::Count(Token(u64::MAX));
        let mut answers = stream::iter(partitions)
            .map(|partition| self.evaluate_read(Op::Wait, partition, probe(), &request))
            .buffer_unordered(CONCURRENCY);
        let mut session = request.session.clone();
        while let Some(answer) = answers.next().await {
            session.join(&answer?.1);
        }
        Ok(session)
    }

    async fn evaluate_read(
        &self,
        op: Op,
        partition: u16,
        key_request: KeyRequest,
        request: &RequestContext<'_>,
    ) -> Result<(KeyAnswer, Session), Error> {
        match self.evaluate_key(op, partition, key_request, request).await {
            // The read shared a round with writes, but has no effect itself.
            Err(why) if why.kind == ErrorKind::UnknownOutcome => {
                Err(unavailable(Unavailable::NoLeader))
            }
            answer => answer,
        }
    }

    pub(super) async fn write_object(
        &self,
        op: Op,
        write: ClientWrite,
        request: &RequestContext<'_>,
    ) -> Result<(Written, Session), Error> {
        self.check_write(&write, request)?;
        let partition = self.partition_of(request.keyspace, &write.key);
        let key_request = KeyRequest::Write(KeyWrite {
            key: write.key,
            op: write.op,
            ttl: write.ttl,
            condition: write.condition,
        });
        match self.evaluate_key(op, partition, key_request, request).await {
            Ok((KeyAnswer::Written { etag, counter }, session)) => {
                let written = Written {
                    timestamp: Timestamp::ZERO,
                    dot: None,
                    etag,
                    counter,
                };
                Ok((written, session))
            }
            Ok(_) => Err(Error::wrong_answer()),
            Err(why) => Err(warn_of_repeating(why)),
        }
    }

    /// Evaluates a request at a partition's leader. The returned session covers the answer, unless there is only one region.
    async fn evaluate_key(
        &self,
        op: Op,
        partition: u16,
        key_request: KeyRequest,
        request: &RequestContext<'_>,
    ) -> Result<(KeyAnswer, Session), Error> {
        let task = Operation::Task(partition, Box::new(Task::Key(key_request)));
        let outcome = self.call(op, task, request).await;
        let Outcome::Evaluated(TaskOutcome::Key(answer, latest)) = outcome else {
            return Err(self.error(&outcome, request));
        };

        let answer = *answer;
        if let KeyAnswer::Failed(error) = answer {
            return Err(self.key_error(error, request));
        }
        let mut session = request.session.clone();
        if request.keyspace.regions.len() > 1 {
            session.observe(self.own_region, latest);
        }
        Ok((answer, session))
    }

    fn check_write(&self, write: &ClientWrite, request: &RequestContext<'_>) -> Result<(), Error> {
        let consistency = request.consistency.unwrap_or(request.keyspace.consistency);
        if consistency == Consistency::AllRegions {
            let message = format!(
                "a write to a keyspace for Redis clients does not wait for other regions: write with {}, and wait for them after that",
                request.names.regional
            );
            return Err(Error::new(ErrorKind::BadLevel, message));
        }
        if write.idempotency_key.is_some() {
            return Err(unsupported(
                "a keyspace for Redis clients remembers no idempotency keys: nothing was written",
            ));
        }
        let limits = &self.topology.limits;
        if write.op.frees_space() {
            check_stored_key(limits, &write.key)?;
        } else {
            check_sizes(limits, &write.key, 0)?;
        }
        let check = |value: &Bytes| check_sizes(limits, &write.key, value.len());
        if let WriteOp::Put { value, .. } = &write.op {
            return check(value);
        }
        if write.ttl.is_some() {
            return Err(unsupported(
                "in a keyspace for Redis clients, only whole keys expire: leave out the time to live, and use EXPIRE",
            ));
        }
        if let WriteOp::ChangeMap { put, .. } = &write.op {
            return put.iter().try_for_each(|(_, value)| check(value));
        }
        Ok(())
    }

    fn key_error(&self, error: KeyError, request: &RequestContext<'_>) -> Error {
        match error {
            KeyError::Denied(denied) => self.error(&Outcome::Denied(denied), request),
            KeyError::DiskFull => self.error(&Outcome::Unavailable(Unavailable::DiskFull), request),
            KeyError::Full(eviction) => {
                let message = format!("nothing was written: {}", eviction.refusal());
                Error::new(ErrorKind::Unavailable, message)
            }
            KeyError::WrongType(key_type) => wrong_type(key_type),
            KeyError::NoInteger => Error::new(
                ErrorKind::WrongType,
                "the value is not a 64-bit integer, so it is no counter: read it as a value",
            ),
            KeyError::TooLarge(message) => Error::new(ErrorKind::ValueSize, message),
            KeyError::Invalid => Error::wrong_answer(),
        }
    }
}

/// Replaces the advice to write again after an unknown outcome, which could add or append twice.
pub(super) fn warn_of_repeating(mut error: Error) -> Error {
    let advice = "the write may be seen later: read the key through this node before you repeat it";
    if error.kind == ErrorKind::UnknownOutcome {
        error.message = advice.into();
    }
    error
}

fn wrong_type(key_type: KeyType) -> Error {
    let how = match key_type {
        KeyType::String => "a string: read it as a value, or with GET",
        KeyType::Hash => "a hash: read it as a map, or with HGETALL",
        KeyType::Set => "a set: read it as a set, or with SMEMBERS",
        KeyType::SortedSet => "a sorted set: read it with ZRANGE, as a Redis client",
        KeyType::List => "a list: read it with LRANGE, as a Redis client",
        KeyType::Stream => "a stream: read it with XRANGE, as a Redis client",
    };
    Error::new(ErrorKind::WrongType, format!("the key is {how}"))
}

fn unsupported(message: &'static str) -> Error {
    Error::new(ErrorKind::Unsupported, message)
}
