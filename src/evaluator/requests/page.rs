//! Pages of a set or a hash.

use bytes::Bytes;
use sterna_core::Element;

use crate::types::long_names::stored;

/// The limit on members or fields that are scanned for a page, unless the whole set or hash is small.
const SCAN_MAX: usize = 1000;

/// Where a page begins: a cursor of `SSCAN` or `HSCAN`. These return a small set or hash as a whole, which may be more than a page, so
/// the next one resumes after a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PagePosition {
    /// The cursor.
    pub cursor: u64,
    after: Option<Bytes>,
}

impl PagePosition {
    /// The position that [`PagePosition::page`] has returned. `None` is the beginning.
    pub fn of(element: Option<&Element>) -> Option<Self> {
        let mut pieces = element
            .map_or(&b"0"[..], Element::name)
            .splitn(2, |byte| *byte == b':');
        Some(Self {
            cursor: std::str::from_utf8(pieces.next()?).ok()?.parse().ok()?,
            after: pieces.next().map(Bytes::copy_from_slice),
        })
    }

    /// The `COUNT` of the scan for a page of `limit` items.
    pub fn count(limit: usize) -> usize {
        limit.min(SCAN_MAX)
    }

    /// Reduces the result of a scan, whose next cursor is `next`, to a page in the order of stored names: at most `limit` items and about
    /// `bytes_max` bytes. Returns where the next page begins.
    pub fn page(
        &self,
        items: &mut Vec<(Bytes, Bytes)>,
        next: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Option<Bytes> {
        items.retain(|(name, _)| self.after.as_ref().is_none_or(|after| stored(name) > after));
        items.sort_by_cached_key(|(name, _)| stored(name));
        let mut bytes = 0;
        let fitting = items.iter().take(limit).take_while(|(name, value)| {
            let fits = bytes < bytes_max;
            bytes += name.len() + value.len();
            fits
        });
        let fitting = fitting.count();
        if fitting == items.len() {
            return (next != 0).then(|| next.to_string().into());
        }
        items.truncate(fitting);
        let cursor = format!("{}:", self.cursor);
        Some(
            [cursor.as_bytes(), &stored(&items.last()?.0)]
                .concat()
                .into(),
        )
    }
}
