//! How far an erasure is. The client keeps that between its requests, so a node has nothing to remember, and any other can go on.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sterna_core::state::tables::ImageCursor;
use sterna_core::{KeyspaceId, RegionId};
use sterna_wire::erasure::Erased;

use crate::api::{Error, ErrorKind};

/// So many searches run at a time.
const CONCURRENT_SEARCHES: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// After a growth, or in another region, the erasure begins again.
    pub(super) place: (KeyspaceId, RegionId),
    /// Stands for the names, so that a cursor cannot let another erasure skip its work.
    pub(super) names: String,
    /// The generation of the table whose items are being deleted.
    pub(super) generation: Option<u64>,
    pub(super) stage: Stage,
    pub(super) erased: Erased,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Stage {
    /// This region gets what the others have.
    Gather,
    /// It deletes the records that it finds, and blanks the conflicts.
    Records(Searches<Vec<u8>>),
    /// Each region blanks the images in its own streams.
    Images(Searches<ImageCursor>),
}

/// How far some numbered searches are. `P` is a position in one of them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Searches<P> {
    begun: usize,
    /// The searches that have another page, with its position.
    open: Vec<(usize, P)>,
}

impl<P> Searches<P> {
    pub(super) fn new() -> Self {
        Self {
            begun: 0,
            open: Vec::new(),
        }
    }

    /// Takes the next page of a few of `count` searches. None are left if it is empty.
    pub(super) fn next_pages(&mut self, count: usize) -> Vec<(usize, Option<P>)> {
        let open = self.open.drain(..);
        let mut pages = Vec::from_iter(open.map(|(number, at)| (number, Some(at))));

        while pages.len() < CONCURRENT_SEARCHES && self.begun < count {
            pages.push((self.begun, None));
            self.begun += 1;
        }
        pages
    }

    /// Notes where a search goes on, if it does.
    pub(super) fn on_page(&mut self, number: usize, next: Option<P>) {
        self.open.extend(next.map(|at| (number, at)));
    }

    pub(super) fn percent(&self, count: usize) -> u64 {
        let done = self.begun.saturating_sub(self.open.len());
        (100 * done / count.max(1)).min(99) as u64
    }
}

impl Cursor {
    pub(super) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(sterna_wire::json_tree::encode(self))
    }

    /// `names` must be those of the cursor.
    pub(super) fn decode(text: &str, names: &str) -> Result<Self, Error> {
        let json = URL_SAFE_NO_PAD.decode(text).ok();
        let cursor = json.and_then(|it| serde_json::from_slice::<Self>(&it).ok());

        cursor.filter(|it| it.names == names).ok_or_else(|| {
            let message =
                "`after` is not from this erasure: use `next` of the previous reply, or none";
            Error::new(ErrorKind::BadCursor, message)
        })
    }
}
