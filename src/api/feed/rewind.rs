//! Lets a reader continue in a region that lacks changes which the reader has seen, because their origin is down.
//!
//! The position goes back to what this region has, so these changes come again when they arrive. It also remembers them: if they
//! never arrive, the reader has data that the cluster lacks, and must begin again.

use bytes::Bytes;
use sterna_core::{
    Data, Dot, FeedAnswer, FeedPosition, FeedQuery, Operation, Outcome, Session, VersionVector,
};

use crate::api::{Api, Error, NodeHandle, RequestContext};
use crate::metrics::Op;

use super::{KeyspacePosition, position_lost};

impl<N: NodeHandle> Api<N> {
    /// Rewinds the position in some partitions. Returns whether it went back in any.
    pub(super) async fn rewind(
        &self,
        position: &mut KeyspacePosition,
        indices: impl IntoIterator<Item = usize>,
        request: &RequestContext<'_>,
    ) -> Result<bool, Error> {
        let mut went_back = false;
        for index in indices {
            let Some(FeedPosition {
                since: Some(since), ..
            }) = position.partitions.get_mut(index)
            else {
                continue;
            };
            let FeedAnswer::Page(page) = self.probe(index, None, request).await? else {
                return Err(Error::wrong_answer());
            };
            let mut applied = page.next.since.unwrap_or_default();
            let mut seen = position.ahead.remove(&index).unwrap_or_default();
            seen.join(since);
            let ahead: VersionVector = seen.iter().filter(|dot| !applied.covers(*dot)).collect();
            if ahead.is_empty() {
                continue;
            }
            went_back |= !applied.includes(since);
            *since = since.meet(&applied);
            applied.join(&ahead);
            let is_removed = |dot: Dot| !request.keyspace.regions.contains(&dot.origin.region);
            if ahead.iter().any(is_removed)
                || self.probe(index, Some(applied), request).await? == FeedAnswer::Lost
            {
                return Err(position_lost());
            }
            position.ahead.insert(index, ahead);
        }
        Ok(went_back)
    }

    /// Asks a partition's leader for a minimal page after `since`, to learn whether it can serve that position.
    async fn probe(
        &self,
        index: usize,
        since: Option<VersionVector>,
        request: &RequestContext<'_>,
    ) -> Result<FeedAnswer, Error> {
        let operation = Operation::Feed {
            index: u16::try_from(index).unwrap_or(u16::MAX),
            query: Box::new(FeedQuery {
                position: FeedPosition { since, scan: None },
                prefix: Bytes::new(),
                limit: 1,
                bytes_max: 1,
                visits_max: 1,
            }),
        };
        let request = RequestContext {
            session: Session::default(),
            fresh_as_of: None,
            ..request.regional()
        };
        let outcome = self.call(Op::List, operation, &request).await;
        let Outcome::Read(Data::Feed(answer), _) = outcome else {
            return Err(self.error(&outcome, &request));
        };
        Ok(answer)
    }
}
