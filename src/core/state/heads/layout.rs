//! Finds records among heads, spilled rows and plain rows.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::split_stored;
use crate::model::store::ColumnFamily::{Meta, Records};
use crate::model::store::{ColumnFamily, Order, Read, Span, StoreError, Visit, load, overlay};
use crate::state::names;
use crate::{KeyspaceKind, PartitionId};

use super::head::{Head, end_of, head_name, key_of_head};

/// The records of a partition that have heads, while the others have plain rows; or those that its index of keys covers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::state) enum Converted {
    Nothing,
    /// The records before this name, which may be in the middle of a key.
    Before(Bytes),
    All,
}

impl Converted {
    pub(in crate::state) fn load(
        partition: PartitionId,
        rows: &dyn Read,
    ) -> Result<Self, StoreError> {
        if partition.kind() != KeyspaceKind::Redis {
            return Ok(Self::Nothing);
        }
        Ok(load(rows, Meta, &names::heads(partition))?.unwrap_or(Self::Nothing))
    }

    pub(in crate::state) fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::Nothing => false,
            Self::Before(end) => *name < **end,
            Self::All => true,
        }
    }
}

/// A scan of records. A scan across several keys must be ascending.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a> {
    pub(super) span: &'a Span,
    pub(super) order: Order,
    /// See [`Read::scan_live`].
    pub(super) may_skip_tombstones: bool,
}

impl<'a> Scan<'a> {
    /// A scan that skips nothing.
    pub(super) fn all(span: &'a Span, order: Order) -> Self {
        Self {
            span,
            order,
            may_skip_tombstones: false,
        }
    }
}

/// How the records of a partition are stored, and the heads that are in use.
pub(super) struct RowLayout {
    pub(super) converted: Converted,
    /// The head that was read last. Accesses to one key follow each other.
    pub(super) cached: RefCell<Option<Rc<Head>>>,
    /// The head that is being changed. Its row may be outdated.
    pub(super) edited: Option<Rc<Head>>,
}

impl RowLayout {
    pub(super) fn new(converted: Converted) -> Self {
        Self {
            converted,
            cached: RefCell::new(None),
            edited: None,
        }
    }

    /// The key and the element in the name of a record, unless that has a plain row.
    pub(super) fn split<'n>(&self, name: &'n [u8]) -> Option<(&'n [u8], &'n [u8])> {
        self.converted.contains(name).then(|| split_stored(name))?
    }

    pub(super) fn head(&self, key: &[u8], rows: &dyn Read) -> Result<Rc<Head>, StoreError> {
        let mut cached = self.cached.borrow_mut();
        if let Some(known) = self.edited.iter().chain(&*cached).find(|it| it.key == key) {
            return Ok(Rc::clone(known));
        }
        let name = head_name(key);
        let head = match rows.get(Records, &name)? {
            Some(row) => Head::decode(key.to_vec(), &name, &row)?,
            None => Head::empty(key.to_vec()),
        };
        Ok(Rc::clone(cached.insert(Rc::new(head))))
    }

    pub(super) fn get(
        &self,
        space: ColumnFamily,
        name: &[u8],
        rows: &dyn Read,
    ) -> Result<Option<Bytes>, StoreError> {
        if space == Records
            && let Some((key, element)) = self.split(name)
            && let head = self.head(key, rows)?
            && !head.is_spilled(element)
        {
            return Ok(head.get(element));
        }
        rows.get(space, name)
    }

    pub(super) fn scan(
        &self,
        space: ColumnFamily,
        scan: Scan<'_>,
        rows: &dyn Read,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Scan { span, order, .. } = scan;
        let end = match &self.converted {
            _ if space != Records => return rows.scan(space, span, order, visit),
            Converted::Nothing => return rows.scan(Records, span, order, visit),
            Converted::All => return self.scan_converted(scan, rows, visit),
            Converted::Before(end) => end,
        };
        let halves = [span.clone().before(end), span.clone().starting_at(end)];
        scan_each(&halves, order, visit, |span, visit| {
            if self.converted.contains(&span.from) {
                self.scan_converted(Scan { span, ..scan }, rows, visit)
            } else {
                rows.scan(Records, span, order, visit)
            }
        })
    }

    fn scan_converted(
        &self,
        scan: Scan<'_>,
        rows: &dyn Read,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some((key, _)) = split_stored(&scan.span.from) else {
            return self.scan_keys(scan, rows, visit);
        };
        let end = end_of(key);
        if !scan.span.contains(&end) {
            return scan_key(&*self.head(key, rows)?, scan, rows, visit);
        }
        // The head of the first key is before the span.
        let halves = [
            scan.span.clone().before(&end),
            scan.span.clone().starting_at(&end),
        ];
        scan_each(&halves, scan.order, visit, |span, visit| {
            self.scan_converted(Scan { span, ..scan }, rows, visit)
        })
    }

    /// Scans a span that begins between two keys.
    fn scan_keys(
        &self,
        scan: Scan<'_>,
        rows: &dyn Read,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Scan { span, order, .. } = scan;
        assert_eq!(
            order,
            Order::Ascending,
            "a head comes before the other rows of its key"
        );
        let (mut inline, mut outcome) = (InlineRecords::default(), Ok(()));
        let mut on_row = |name: &[u8], row: &Bytes| {
            inline.visit_before(Some(name), span, visit)?;
            let Some(key) = key_of_head(name) else {
                return visit(name, row);
            };
            let head = match Head::decode(key, name, row) {
                Ok(head) => Rc::new(head),
                Err(error) => {
                    outcome = Err(error);
                    return ControlFlow::Break(());
                }
            };
            // The visitor may look up other records of this key.
            self.cached.replace(Some(Rc::clone(&head)));
            let has_rows = !head.spilled.is_empty();
            (inline.head, inline.next) = (Some(head), 0);
            if has_rows {
                return ControlFlow::Continue(());
            }
            inline.visit_before(None, span, visit)
        };
        let mut flow = ControlFlow::Continue(());
        let until_break: Visit<'_> = &mut |name, row| {
            flow = on_row(name, row);
            flow
        };
        let edited = self.edited.iter().map(|head| head.encode());
        let edited = edited.filter(|(name, _)| span.contains(name));
        overlay(order, edited, until_break, |visit| {
            rows.range(Records, span, visit)
        })?;
        if flow.is_continue() {
            _ = inline.visit_before(None, span, visit);
        }
        outcome
    }
}

/// The records in a head that a scan of several keys has yet to visit.
#[derive(Default)]
struct InlineRecords {
    head: Option<Rc<Head>>,
    next: usize,
    /// A buffer for their names.
    name: Vec<u8>,
}

impl InlineRecords {
    /// Visits the records before `end`, or all of them.
    fn visit_before(
        &mut self,
        end: Option<&[u8]>,
        span: &Span,
        visit: Visit<'_>,
    ) -> ControlFlow<()> {
        while let Some(head) = &self.head
            && let Some((element, record)) = head.inline.get(self.next)
        {
            self.name.clone_from(&head.key);
            self.name.extend_from_slice(element);
            if end.is_some_and(|end| *self.name >= *end) || !span.contains(&self.name) {
                break;
            }
            self.next += 1;
            visit(&self.name, record)?;
        }
        ControlFlow::Continue(())
    }
}

/// Scans a span within one key. The store is searched only where the head says that it has rows.
fn scan_key(
    head: &Head,
    scan: Scan<'_>,
    rows: &dyn Read,
    visit: Visit<'_>,
) -> Result<(), StoreError> {
    let Scan { span, order, .. } = scan;
    let (mut value, mut spans) = (None, Vec::new());
    for (section, spilled) in &head.spilled {
        let rows_in = match section.tag() {
            None if span.contains(&head.key) => {
                value = Some((head.key.clone(), rows.get(Records, &head.key)?));
                None
            }
            None => None,
            Some(_) if scan.may_skip_tombstones => spilled.live_span(&head.key),
            Some(tag) => Some(Span::prefix(&head.name_of(&[tag]))),
        };
        spans.extend(rows_in.map(|it| it.within(span)));
    }
    let from = span.from.strip_prefix(&*head.key).unwrap_or_default();
    let to = span.to.as_ref().and_then(|to| to.strip_prefix(&*head.key));
    let is_wanted =
        |element: &[u8]| !span.is_empty() && from <= element && to.is_none_or(|to| element < to);
    let inline = head.inline.iter().filter(|(element, _)| is_wanted(element));
    let inline = inline.map(|(element, record)| (head.name_of(element), Some(record.clone())));
    let inline = order.arrange(value.into_iter().chain(inline));
    overlay(order, inline, visit, |visit| {
        scan_each(&disjoint(spans), order, visit, |span, visit| {
            rows.scan(Records, span, order, visit)
        })
    })
}

/// Merges bounded spans into ascending ones that do not touch.
fn disjoint(mut spans: Vec<Span>) -> Vec<Span> {
    spans.retain(|span| !span.is_empty());
    spans.sort_unstable_by(|one, other| one.from.cmp(&other.from));
    spans.dedup_by(|next, last| {
        let touches = Some(&next.from) <= last.to.as_ref();
        if touches {
            last.to = last.to.take().max(next.to.take());
        }
        touches
    });
    spans
}

/// Scans ascending spans one after the other, in some order, until the visitor breaks.
fn scan_each(
    spans: &[Span],
    order: Order,
    visit: Visit<'_>,
    scan: impl Fn(&Span, Visit<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let flow = Cell::new(ControlFlow::Continue(()));
    let spans = order.arrange(spans.iter()).filter(|span| !span.is_empty());
    for span in spans.take_while(|_| flow.get().is_continue()) {
        scan(span, &mut |name, record| {
            flow.set(visit(name, record));
            flow.get()
        })?;
    }
    Ok(())
}
