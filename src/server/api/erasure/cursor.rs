//! What the client of an erasure keeps between its requests.
//!
//! The next one may go to a node of release 0.6.0, which drops the fields that have a default here.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sterna_control::erasure;
use sterna_core::{KeyspaceId, RegionId};

use crate::api::{Error, ErrorKind};

use super::copies::Copies;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// After a growth, or in another region, the erasure begins again.
    pub(super) place: (KeyspaceId, RegionId),
    /// Stands for the names, so that a cursor cannot let another erasure skip its work.
    pub(super) names: String,
    #[serde(flatten)]
    pub(super) stages: erasure::Cursor,
    /// The numbers of the names that had records. `None` if a node of release 0.6.0 has dropped them.
    #[serde(default)]
    pub(super) found: Option<BTreeSet<usize>>,
    #[serde(default)]
    pub(super) copies: Copies,
}

impl Cursor {
    pub(super) fn new(place: (KeyspaceId, RegionId), names: String) -> Self {
        Self {
            place,
            names,
            stages: erasure::Cursor::default(),
            found: Some(BTreeSet::new()),
            copies: Copies::default(),
        }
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

    #[test]
    fn a_cursor_of_the_previous_release_goes_on_and_does_not_know_what_was_found() {
        let json = r#"{"place": [1, 1], "names": "names", "generation": null, "stage": {"Records": {"begun": 1, "open": []}},
            "erased": {"keys": 1, "conflicts": 0, "stream_images": 0, "stream_keys_until_ms": null}}"#;
        let cursor = Cursor::decode(&URL_SAFE_NO_PAD.encode(json), "names").unwrap();

        assert!(!cursor.stages.is_gathering());
        assert_eq!((cursor.stages.erased.keys, cursor.found), (1, None));
    }
}
