//! How far an erasure is. The client keeps that between its requests, so a node has nothing to remember, and any other can go on.
//!
//! That may be a node of release 0.6.0, which knows every [`Stage`], and drops the fields that have a default here.

use serde::{Deserialize, Serialize};
use sterna_core::state::tables::ImageCursor;
use sterna_wire::erasure::Erased;

use super::ErasureError;

/// So many searches run at a time.
const CONCURRENT_SEARCHES: usize = 16;
/// The deletes are repeated at most so often. That outlasts the requests that were under way, but not an application that keeps writing.
const REPEATS_MAX: u64 = 4;

/// How far an erasure is. The default is its beginning.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// The generation of the table whose items are being deleted.
    generation: Option<u64>,
    pub(super) stage: Stage,
    /// What it has deleted so far.
    pub erased: Erased,
    #[serde(default)]
    pub(super) pass: Pass,
}

/// What [`Stage::Records`] does with the records that it finds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) enum Pass {
    /// It deletes them, and blanks the conflicts.
    #[default]
    Delete,
    /// It only looks whether any has data. If it also deleted them, a client that repeats its request would find nothing, and would end
    /// the erasure before the other regions have those deletes.
    Check,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) enum Stage {
    /// This region gets what the others have.
    #[default]
    Gather,
    /// It searches for the records, for one [`Pass`].
    Records(Searches<Vec<u8>>),
    /// Each region blanks the images in its own streams.
    Images(Searches<ImageCursor>),
}

/// How far some numbered searches are. `P` is a position in one of them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Searches<P> {
    begun: usize,
    /// The searches that have another page, with its position.
    open: Vec<(usize, P)>,
}

impl<P> Default for Searches<P> {
    fn default() -> Self {
        Self {
            begun: 0,
            open: Vec::new(),
        }
    }
}

impl<P> Searches<P> {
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
    /// Whether the regions exchange their changes next. That is the time for other long work.
    pub fn is_gathering(&self) -> bool {
        matches!(self.stage, Stage::Gather)
    }

    /// Begins with the deletes if the table is another than before. Before the first exchange, this region cannot know which it is.
    pub(super) fn on_generation(&mut self, generation: Option<u64>) {
        if !self.is_gathering() && self.generation != generation {
            self.generation = generation;
            (self.stage, self.pass) = (Stage::Records(Searches::default()), Pass::Delete);
        }
    }

    /// Moves on after the last page of a pass. Only a check that has found nothing leads to the last stage.
    pub(super) fn on_pass_done(&mut self) {
        (self.stage, self.pass) = match self.pass {
            Pass::Delete => (Stage::Gather, Pass::Check),
            Pass::Check => (Stage::Images(Searches::default()), Pass::Check),
        };
    }

    /// Goes back to the deletes, because a check has found data. Fails if that has happened too often.
    pub(super) fn on_data_left(&mut self) -> Result<(), ErasureError> {
        if self.erased.repeats >= REPEATS_MAX {
            return Err(ErasureError::StillWritten);
        }

        self.erased.repeats += 1;
        (self.stage, self.pass) = (Stage::Records(Searches::default()), Pass::Delete);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_the_deletes() -> Cursor {
        let mut cursor = Cursor::default();
        cursor.on_pass_done();
        cursor
    }

    #[test]
    fn every_pass_of_deletes_is_followed_by_an_exchange_and_a_check() {
        let mut cursor = after_the_deletes();

        for _ in 0..REPEATS_MAX {
            assert!(matches!(cursor.stage, Stage::Gather) && cursor.pass == Pass::Check);
            cursor.on_data_left().unwrap();
            assert!(matches!(cursor.stage, Stage::Records(_)) && cursor.pass == Pass::Delete);
            cursor.on_pass_done();
        }
        assert_eq!(cursor.on_data_left(), Err(ErasureError::StillWritten));

        cursor.on_pass_done();
        assert!(matches!(cursor.stage, Stage::Images(_)));
    }

    #[test]
    fn the_items_of_a_new_table_are_deleted_even_after_the_check() {
        let mut cursor = after_the_deletes();
        cursor.on_pass_done();

        cursor.on_generation(Some(2));
        assert!(matches!(cursor.stage, Stage::Records(_)) && cursor.pass == Pass::Delete);
    }
}
