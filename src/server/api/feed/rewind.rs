//! Lets a reader continue in a region that lacks changes which the reader has seen, because their origin is down.
//!
//! The position goes back to what this region has, so these changes come again when they arrive. It also remembers them: if they
//! never arrive, the reader has data that the cluster lacks, and must begin again.

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::{
    CursorQuery, Dot, FeedAnswer, FeedCursor, FeedExpiry, FeedPosition, FeedQuery, Session,
    VersionVector,
};

use crate::api::{Api, Error, NodeHandle, RequestContext};

use super::KeyspacePosition;

/// How a partition of this region lags behind a reader.
struct Lag {
    /// The changes that the partition has.
    applied: VersionVector,
    /// The reader's changes beyond those.
    ahead: VersionVector,
}

impl<N: NodeHandle> Api<N> {
    /// Rewinds the position in some partitions. Returns whether it went back in any.
    pub(super) async fn rewind(
        &self,
        position: &mut KeyspacePosition,
        mut indices: &[usize],
        request: &RequestContext<'_>,
    ) -> Result<bool, Error> {
        let mut went_back = false;
        while !indices.is_empty() {
            let (width, _permit) = self.admit_polls(indices.len(), &request.regional());
            let (chunk, later) = indices.split_at(width);
            indices = later;
            let checks = chunk
                .iter()
                .map(|index| self.find_lag(position, *index, request));
            let lags = join_all(checks).await;

            for (&index, lag) in chunk.iter().zip(lags) {
                let partition = position.partitions.get_mut(index);
                if let Some(Lag { applied, ahead }) = lag?
                    && let Some(since) = partition.and_then(|it| it.since.as_mut())
                {
                    if let Some(cursor) = position.cursors.get_mut(&index)
                        && cursor
                            .partial_change()
                            .is_some_and(|dot| !applied.covers(dot))
                    {
                        cursor.rewind();
                        went_back = true;
                    }

                    went_back |= !applied.includes(since);
                    *since = since.meet(&applied);
                    position.ahead.insert(index, ahead);
                } else {
                    position.ahead.remove(&index);
                }
            }
        }
        Ok(went_back)
    }

    /// Finds the changes that the reader has seen and a partition lacks. Fails if they will never arrive.
    async fn find_lag(
        &self,
        position: &KeyspacePosition,
        index: usize,
        request: &RequestContext<'_>,
    ) -> Result<Option<Lag>, Error> {
        let partition = position.partitions.get(index);
        let Some(since) = partition.and_then(|it| it.since.as_ref()) else {
            return Ok(None);
        };
        let FeedAnswer::Page(page) = self.probe(index, None, request).await? else {
            return Err(Error::wrong_answer());
        };
        let applied = page.next.since.unwrap_or_default();

        let mut seen = position.ahead.get(&index).cloned().unwrap_or_default();
        seen.join(since);
        if let Some(dot) = position.cursor(index).partial_change() {
            seen.add(dot);
        }

        let ahead: VersionVector = seen.iter().filter(|dot| !applied.covers(*dot)).collect();
        if ahead.is_empty() {
            return Ok(None);
        }

        seen.join(&applied);
        let is_removed = |dot: Dot| !request.keyspace.regions.contains(&dot.origin.region);
        if ahead.iter().any(is_removed)
            || self.probe(index, Some(seen), request).await? == FeedAnswer::Lost
        {
            return Err(super::position_lost());
        }
        Ok(Some(Lag { applied, ahead }))
    }

    /// Asks a partition's leader for a minimal page after `since`, to learn whether it can serve that position.
    async fn probe(
        &self,
        index: usize,
        since: Option<VersionVector>,
        request: &RequestContext<'_>,
    ) -> Result<FeedAnswer, Error> {
        let query = CursorQuery {
            query: FeedQuery {
                position: FeedPosition { since, scan: None },
                prefix: Bytes::new(),
                limit: 1,
                bytes_max: 1,
                visits_max: 1,
            },
            cursor: FeedCursor::default(),
            expiry: FeedExpiry::Element,
            change_bytes_max: 1,
        };
        let request = RequestContext {
            session: Session::default(),
            fresh_as_of: None,
            ..request.regional()
        };
        let (answer, ..) = self.query_feed(index, query, &request).await?;
        Ok(answer)
    }
}
