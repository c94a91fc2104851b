//! Which keys the store may have. Otherwise it would have to search all its tables to find out that a key is new.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use hashlink::DefaultHashBuilder;
use sterna_core::state::key_tokens;
use sterna_core::{KeyspaceId, Read, StoreError, Token};

/// The tokens are divided into `1 << RANGE_BITS` equal ranges.
const RANGE_BITS: u32 = 12;
/// A range with more records is not listed, so that all lists together take at most 32 MiB.
const RECORDS_MAX: usize = 512;

/// The keys in a range of tokens.
#[derive(Clone, Debug)]
enum Listed {
    /// The tokens of all keys that have records, and perhaps of some that had, in order.
    All(Vec<Token>),
    TooMany,
}

/// See the module. A range is listed when one of its keys is needed.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex(HashMap<usize, Listed, DefaultHashBuilder>);

fn range_of(token: Token) -> usize {
    usize::try_from(token.0 >> (u64::BITS - RANGE_BITS)).unwrap_or(usize::MAX)
}

impl KeyIndex {
    /// Whether the store may have anything of a key. `unapplied` are keys that it does not have yet.
    pub(crate) fn may_have<'a>(
        &mut self,
        keyspace: KeyspaceId,
        key: &[u8],
        unapplied: impl Iterator<Item = &'a Bytes>,
        store: &dyn Read,
    ) -> Result<bool, StoreError> {
        let token = Token::of(key);
        if let Entry::Vacant(unlisted) = self.0.entry(range_of(token)) {
            let others = u64::MAX >> RANGE_BITS;
            let ends = (Token(token.0 & !others), Token(token.0 | others));
            let listed = match key_tokens(keyspace, ends, RECORDS_MAX, store)? {
                None => Listed::TooMany,
                Some(mut tokens) => {
                    let unapplied = unapplied.map(|key| Token::of(key));
                    tokens.extend(unapplied.filter(|other| range_of(*other) == range_of(token)));
                    tokens.sort_unstable();
                    Listed::All(tokens)
                }
            };
            unlisted.insert(listed);
        }
        Ok(match self.0.get(&range_of(token)) {
            Some(Listed::All(tokens)) => tokens.binary_search(&token).is_ok(),
            Some(Listed::TooMany) | None => true,
        })
    }

    /// A key was written.
    pub(crate) fn add(&mut self, key: &[u8]) {
        let token = Token::of(key);
        if let Some(Listed::All(tokens)) = self.0.get_mut(&range_of(token))
            && let Err(position) = tokens.binary_search(&token)
        {
            if tokens.len() < 2 * RECORDS_MAX {
                tokens.insert(position, token);
            } else {
                // Many of them may be deleted.
                self.0.remove(&range_of(token));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::Memory;

    use super::*;

    #[test]
    fn keys_that_the_store_does_not_have_yet_are_found() {
        let mut index = KeyIndex::default();
        let unapplied = [Bytes::from("earlier")];
        let mut may_have = |key: &str| {
            let (keyspace, store) = (KeyspaceId(1), Memory::default());
            let found = index.may_have(keyspace, key.as_bytes(), unapplied.iter(), &store);
            let before = found.unwrap();
            index.add(key.as_bytes());
            let found = index.may_have(keyspace, key.as_bytes(), unapplied.iter(), &store);
            (before, found.unwrap())
        };
        assert_eq!(may_have("earlier"), (true, true));
        assert_eq!(may_have("new"), (false, true));
    }

    #[test]
    fn a_list_that_is_too_long_is_made_again() {
        let (mut index, store) = (KeyIndex::default(), Memory::default());
        let may_have = |index: &mut KeyIndex, key: &[u8]| {
            let found = index.may_have(KeyspaceId(1), key, std::iter::empty(), &store);
            found.unwrap()
        };
        let keys = (0_u64..).map(u64::to_be_bytes);
        let mut keys = keys.filter(|key| range_of(Token::of(key)) == 0);
        let first = keys.next().unwrap();
        assert!(!may_have(&mut index, &first));
        index.add(&first);
        keys.take(2 * RECORDS_MAX).for_each(|key| index.add(&key));
        assert!(!may_have(&mut index, &first));
    }
}
