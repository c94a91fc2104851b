//! The stored side of a [growth](crate::growth): a parent keeps a journal and exports pages, and its children import them.

mod export;
mod import;
mod journal;
mod request;

use crate::{PartitionId, Read, State, StoreError, Wall};

pub(super) use import::{import, progress};
pub use journal::Journal;
pub(super) use journal::RowKey;
pub use request::{
    CopyPosition, GrowthData, GrowthRequest, Inheritance, Page, PageQuery, Progress, Response,
    Scan, Supplement,
};

/// Answers a request to a partition, of `partitions` in its keyspace. The command that it needs must be applied.
pub fn answer(
    partition: PartitionId,
    partitions: u16,
    request: GrowthRequest,
    now: Wall,
    store: &impl Read,
) -> Result<GrowthData, StoreError> {
    Ok(match request {
        GrowthRequest::Survey | GrowthRequest::Import(_) => {
            let state = State::load(partition, store)?;
            let is_in_use = state
                .origin
                .is_some_and(|own| state.coverage.applied.get(own) > 0);
            GrowthData::Progress(Progress {
                is_in_use,
                has_incarnation: state.origin.is_some(),
                live_bytes: state.live.bytes,
                ..progress(partition, store)?
            })
        }
        GrowthRequest::Drain(_) => {
            GrowthData::Drained(State::load(partition, store)?.coverage.applied)
        }
        GrowthRequest::Export(query) => {
            GrowthData::Page(export::page(partition, partitions, query, now, store)?)
        }
    })
}
