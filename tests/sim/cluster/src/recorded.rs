//! `--record`: chooses a few messages that show every variant which a run has sent, also those deep inside of a message.

use std::collections::BTreeSet;

use sterna_core::codec;
use sterna_core::node::Message;

/// The messages for `tests/fixtures`.
#[derive(Default)]
pub(crate) struct Recorded {
    /// Each kind of message, with each name of a type or variant that one of them has shown.
    names: BTreeSet<(String, String)>,
    encoded: BTreeSet<Vec<u8>>,
}

impl Recorded {
    /// Keeps a message if its debug form has a name that is new for its kind.
    pub(crate) fn add(&mut self, message: &Message) {
        // Keys and values have no names.
        let text = format!("{message:?}")
            .replace(r"\\", "")
            .replace(r#"\""#, "");
        let outside_strings = text.split('"').step_by(2);
        let words = outside_strings.flat_map(|it| it.split(|c: char| !c.is_alphanumeric()));
        let names = Vec::from_iter(words.filter(|it| it.starts_with(char::is_uppercase)));

        let known = self.names.len();
        let kind = names.first().copied().unwrap_or_default();
        self.names.extend(
            names
                .iter()
                .map(|name| (kind.to_owned(), (*name).to_owned())),
        );
        if self.names.len() > known {
            self.encoded.insert(codec::encode(1, message));
        }
    }

    /// Each message in hexadecimal.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        self.encoded.iter().map(hex)
    }
}
