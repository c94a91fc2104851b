//! How far an erasure is. The client keeps that between its requests, so a node has nothing to remember, and any other can go on.
//!
//! That may be a node of release 0.6.0, which knows every [`Stage`], and drops the fields that have a default here.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sterna_core::state::tables::ImageCursor;
use sterna_core::{KeyspaceId, RegionId};
use sterna_wire::erasure::Erased;

use crate::api::{Error, ErrorKind};

use super::copies::Copies;

/// So many searches run at a time.
const CONCURRENT_SEARCHES: usize = 16;
/// The deletes are repeated at most so often. That outlasts the requests that were under way, but not an application that keeps writing.
const REPEATS_MAX: u64 = 4;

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
    #[serde(default)]
    pub(super) pass: Pass,
    /// The numbers of the names that had records. `None` if a node of release 0.6.0 has dropped them.
    #[serde(default)]
    pub(super) found: Option<BTreeSet<usize>>,
    #[serde(default)]
    pub(super) copies: Copies,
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

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Stage {
    /// This region gets what the others have. Before the first time, it searches the other keyspaces.
    Gather,
    /// It searches for the records, for one [`Pass`].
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
    pub(super) fn new(place: (KeyspaceId, RegionId), names: String) -> Self {
        Self {
            place,
            names,
            generation: None,
            stage: Stage::Gather,
            erased: Erased::default(),
            pass: Pass::Delete,
            found: Some(BTreeSet::new()),
            copies: Copies::default(),
        }
    }

    /// Begins with the deletes if the table is another than before. Before the first exchange, this region cannot know which it is.
    pub(super) fn on_generation(&mut self, generation: Option<u64>) {
        if !matches!(self.stage, Stage::Gather) && self.generation != generation {
            self.generation = generation;
            (self.stage, self.pass) = (Stage::Records(Searches::new()), Pass::Delete);
        }
    }

    /// Moves on after the last page of a pass. Only a check that has found nothing leads to the last stage.
    pub(super) fn on_pass_done(&mut self) {
        (self.stage, self.pass) = match self.pass {
            Pass::Delete => (Stage::Gather, Pass::Check),
            Pass::Check => (Stage::Images(Searches::new()), Pass::Check),
        };
    }

    /// Goes back to the deletes, because a check has found data. Fails if that has happened too often.
    pub(super) fn on_data_left(&mut self) -> Result<(), Error> {
        if self.erased.repeats >= REPEATS_MAX {
            let message = "the erasure is not complete: clients keep writing under these names, which can bring their old data back. \
                           Stop these writes in all regions, and then begin the erasure again";
            return Err(Error::new(ErrorKind::StillWritten, message));
        }

        self.erased.repeats += 1;
        (self.stage, self.pass) = (Stage::Records(Searches::new()), Pass::Delete);
        Ok(())
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    fn after_the_deletes() -> Cursor {
        let mut cursor = Cursor::new((KeyspaceId(1), RegionId(1)), "names".to_owned());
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
        assert_eq!(
            cursor.on_data_left().unwrap_err().kind,
            ErrorKind::StillWritten
        );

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

    #[test]
    fn a_cursor_of_the_previous_release_goes_on_and_does_not_know_what_was_found() {
        let json = r#"{"place": [1, 1], "names": "names", "generation": null, "stage": {"Records": {"begun": 1, "open": []}},
            "erased": {"keys": 1, "conflicts": 0, "stream_images": 0, "stream_keys_until_ms": null}}"#;
        let cursor = Cursor::decode(&URL_SAFE_NO_PAD.encode(json), "names").unwrap();

        assert_eq!((cursor.pass, cursor.found), (Pass::Delete, None));
    }
}
