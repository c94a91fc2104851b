//! The value of `notify-keyspace-events`.

use sterna_core::state::KeyType;

/// A class of events, or a kind of channels, by its letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Class {
    Generic = b'g',
    String = b'$',
    List = b'l',
    Set = b's',
    Hash = b'h',
    SortedSet = b'z',
    Expired = b'x',
    Evicted = b'e',
    Stream = b't',
    New = b'n',
    Miss = b'm',
    /// Channels that are named after keys.
    KeyChannels = b'K',
    /// Channels that are named after events.
    EventChannels = b'E',
}

impl Class {
    pub(crate) fn of(key_type: KeyType) -> Self {
        match key_type {
            KeyType::String => Self::String,
            KeyType::Hash => Self::Hash,
            KeyType::Set => Self::Set,
            KeyType::SortedSet => Self::SortedSet,
            KeyType::Stream => Self::Stream,
            KeyType::List => Self::List,
        }
    }
}

/// All letters, in the order in which Redis shows them.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The first ten letters, which `A` abbreviates.
const ALL: u16 = (1 << 10) - 1;

/// A set of letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Classes(u16);

impl Classes {
    /// `None` if a letter is unknown.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let add = |bits, letter: &u8| match letter {
            b'A' => Some(bits | ALL),
            letter => Some(bits | bit(*letter)?),
        };
        text.iter().try_fold(0, add).map(Self)
    }

    pub(super) fn has(self, class: Class) -> bool {
        self.has_letter(class as u8)
    }

    /// Whether events have a channel to go to.
    pub(super) fn are_active(self) -> bool {
        self.0 != 0 && (self.has(Class::KeyChannels) || self.has(Class::EventChannels))
    }

    /// The inverse of [`Classes::parse`].
    pub(super) fn stored(self) -> Vec<u8> {
        let letters = LETTERS.bytes();
        letters.filter(|letter| self.has_letter(*letter)).collect()
    }

    /// The text of `CONFIG GET`. Like Redis 7.0, it leaves out `n` beside `A`.
    pub(crate) fn config_text(self) -> Vec<u8> {
        let mut text = self.stored();
        if self.0 & ALL == ALL {
            text.retain(|letter| b"KEm".contains(letter));
            text.insert(0, b'A');
        }
        text
    }

    fn has_letter(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }
}

fn bit(letter: u8) -> Option<u16> {
    let position = LETTERS.bytes().position(|known| known == letter)?;
    Some(1 << position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_shown_as_redis_shows_them() {
        for (given, config_text) in [
            ("", ""),
            ("KA", "AK"),
            ("Egx", "gxE"),
            ("gKEg", "gKE"),
            ("mnE$", "$nEm"),
            ("g$lshzxetdnE", "AE"),
        ] {
            let classes = Classes::parse(given.as_bytes()).unwrap();
            assert_eq!(classes.config_text(), config_text.as_bytes());
            assert_eq!(Classes::parse(&classes.stored()), Some(classes));
        }
        assert_eq!(Classes::parse(b"Kq"), None);
    }
}
