//! Which keys the store may have. Otherwise it would have to search all its tables to find out that a key is new.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use hashlink::DefaultHashBuilder;
use sterna_core::state::key_tokens;
use sterna_core::{KeyspaceId, Read, StoreError, Token};

use crate::sizes::Share;

/// The tokens are divided into `1 << RANGE_BITS` equal ranges, or the partition's [`Share`] of so many.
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
pub(crate) struct KeyIndex {
    /// By the first token of their range.
    lists: HashMap<u64, Listed, DefaultHashBuilder>,
    share: Share,
}

impl KeyIndex {
    pub(crate) fn new(share: Share) -> Self {
        Self {
            share,
            ..Self::default()
        }
    }

    /// The first and the last token in the range of this one.
    fn range_of(&self, token: Token) -> (Token, Token) {
        let others = u64::MAX >> RANGE_BITS.saturating_sub(self.share.halvings);
        (Token(token.0 & !others), Token(token.0 | others))
    }

    /// Whether the store may have anything of a key. `unapplied` are keys that it does not have yet.
    pub(crate) fn may_have<'a>(
        &mut self,
        keyspace: KeyspaceId,
        key: &[u8],
        unapplied: impl Iterator<Item = &'a Bytes>,
        store: &dyn Read,
    ) -> Result<bool, StoreError> {
        let token = Token::of(key);
        let (first, last) = self.range_of(token);
        if let Entry::Vacant(unlisted) = self.lists.entry(first.0) {
            let listed = match key_tokens(keyspace, (first, last), RECORDS_MAX, store)? {
                None => Listed::TooMany,
                Some(mut tokens) => {
                    let unapplied = unapplied.map(|key| Token::of(key));
                    tokens.extend(unapplied.filter(|other| (first..=last).contains(other)));
                    tokens.sort_unstable();
                    Listed::All(tokens)
                }
            };
            unlisted.insert(listed);
        }
        Ok(match self.lists.get(&first.0) {
            Some(Listed::All(tokens)) => tokens.binary_search(&token).is_ok(),
            Some(Listed::TooMany) | None => true,
        })
    }

    /// A key was written.
    pub(crate) fn add(&mut self, key: &[u8]) {
        let token = Token::of(key);
        let (first, _) = self.range_of(token);
        if let Some(Listed::All(tokens)) = self.lists.get_mut(&first.0)
            && let Err(position) = tokens.binary_search(&token)
        {
            if tokens.len() < 2 * RECORDS_MAX {
                tokens.insert(position, token);
            } else {
                // Many of them may be deleted.
                self.lists.remove(&first.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::{KeyspaceKind, Memory, PartitionId};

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
    fn one_of_many_partitions_has_fewer_lists() {
        for (count, lists) in [(64, 256), (4096, 4)] {
            let (keyspace, store) = (KeyspaceId(1), Memory::default());
            let index = *PartitionId::indexes(KeyspaceKind::Redis, count).start();
            let mut index = KeyIndex::new(Share::of(PartitionId { keyspace, index }));
            for key in (0_u64..4_000).map(u64::to_be_bytes) {
                let found = index.may_have(keyspace, &key, std::iter::empty(), &store);
                assert!(!found.unwrap());
            }
            assert_eq!(index.lists.len(), lists);
        }
    }

    #[test]
    fn a_list_that_is_too_long_is_made_again() {
        let (mut index, store) = (KeyIndex::default(), Memory::default());
        let may_have = |index: &mut KeyIndex, key: &[u8]| {
            let found = index.may_have(KeyspaceId(1), key, std::iter::empty(), &store);
            found.unwrap()
        };
        let keys = (0_u64..).map(u64::to_be_bytes);
        let mut keys = keys.filter(|key| Token::of(key).0.leading_zeros() >= RANGE_BITS);
        let first = keys.next().unwrap();
        assert!(!may_have(&mut index, &first));
        index.add(&first);
        keys.take(2 * RECORDS_MAX).for_each(|key| index.add(&key));
        assert!(!may_have(&mut index, &first));
    }
}
