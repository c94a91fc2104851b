//! Compares ranges of records between two regions, for anti-entropy.
//!
//! One region [summarises](summarize) a scope by the hashes of its parts, and the other [says](examine) which of them differ. Those are the
//! next scopes. The Merkle tree gives the first three levels without reading a record. Below its leaves, a range is divided by the number
//! of its records, so a difference is narrowed down within one large collection, too.

use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use crate::model::digest::{DIGEST_FANOUT, DIGEST_LEVELS, DigestNode};
use crate::model::store::{ColumnFamily, Span, StoreError, decode_value};
use crate::{PartitionId, Read, Record, RecordKey};

use super::merge::{leaves_span, partition_span};
use super::outgoing::Outgoing;
use super::scan::read_cost;
use super::{hash, load_digest};

/// A range with up to this many records is summarised by the hash of each. [`Finding`] has a bit for each.
const LISTED_MAX: usize = 32;
/// The [`read_cost`] after which a query stops summarising.
const SUMMARY_COST_MAX: usize = 32_768;
/// The same for the answer. It is higher, so that a region with somewhat more records still answers all summaries.
const ANSWER_COST_MAX: usize = 2 * SUMMARY_COST_MAX;

/// The low bytes of a hash, or of a sum of hashes.
pub type Fingerprint = [u8; 8];

/// Some records of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Those below a node of the Merkle tree.
    Node(DigestNode),
    /// Those in a range of stored keys.
    Range(Span),
}

/// What a region has in a scope.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Summary {
    /// The sums of the children of a node.
    Children(DigestNode, Vec<Fingerprint>),
    /// The sums of consecutive parts of a range.
    Parts(Span, Vec<RangePart>),
    /// The hash of each record in a range.
    Records(Span, Vec<Fingerprint>),
}

/// A part of a range. It ends where the next one begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangePart {
    /// Its first stored key shares this many bytes with that of the part before.
    shared: usize,
    /// The other bytes of that key.
    suffix: Vec<u8>,
    sum: Fingerprint,
}

/// A summary, and what its region needs to understand the answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnSummary {
    pub(crate) summary: Summary,
    /// The stored keys of [`Summary::Records`].
    pub(crate) names: Vec<Vec<u8>>,
}

/// The result of [`summarize`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summaries {
    pub(crate) done: Vec<OwnSummary>,
    /// What was too much for one query.
    pub(crate) left: Vec<Scope>,
}

/// The answer to a [`Summary`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Finding {
    /// A bit for each fingerprint that the answering region does not confirm.
    differing: u32,
    /// For [`Summary::Records`]: the records whose hashes it lacks.
    pub(crate) records: Vec<(RecordKey, Option<Record>)>,
    /// The stored key at which the answer was full.
    pub(crate) rest: Option<Vec<u8>>,
}

impl Finding {
    /// Of one item for each fingerprint, those that differ.
    pub(crate) fn differing<T>(&self, items: Vec<T>) -> impl Iterator<Item = T> + use<T> {
        let bits = self.differing;
        let numbered = (0..u32::BITS).zip(items);
        numbered.filter_map(move |(bit, item)| (bits >> bit & 1 == 1).then_some(item))
    }

    fn of(confirmed: impl IntoIterator<Item = bool>) -> Self {
        let numbered = (0..u32::BITS).zip(confirmed);
        let bits = numbered.map(|(bit, is_confirmed)| u32::from(!is_confirmed) << bit);
        Self {
            differing: bits.sum(),
            ..Self::default()
        }
    }
}

impl Summary {
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Self::Children(node, _) => Scope::Node(*node),
            Self::Parts(span, _) | Self::Records(span, _) => Scope::Range(span.clone()),
        }
    }

    /// The scope of each sum.
    pub(crate) fn parts(&self) -> Vec<Scope> {
        match self {
            Self::Children(node, _) => {
                let child = |number| DigestNode {
                    level: node.level + 1,
                    index: node.index * DIGEST_FANOUT + number,
                };
                (0..DIGEST_FANOUT).map(child).map(Scope::Node).collect()
            }
            Self::Parts(span, parts) => spans_of(span, parts)
                .into_iter()
                .map(Scope::Range)
                .collect(),
            Self::Records(..) => Vec::new(),
        }
    }
}

/// Summarises scopes in a partition of `partitions`.
pub fn summarize(
    partition: PartitionId,
    partitions: u16,
    scopes: Vec<Scope>,
    store: &impl Read,
) -> Result<Summaries, StoreError> {
    let mut summaries = Summaries::default();
    let mut budget = SUMMARY_COST_MAX;
    for scope in scopes {
        if budget == 0 {
            summaries.left.push(scope);
            continue;
        }

        let mut span = match scope {
            Scope::Node(node) if node.level < DIGEST_LEVELS => {
                let summary = Summary::Children(node, children(partition, node, store)?);
                let names = Vec::new();
                summaries.done.push(OwnSummary { summary, names });
                continue;
            }
            Scope::Node(leaf) => leaves_span(partition, partitions, (leaf.index, leaf.index)),
            Scope::Range(span) => span,
        };

        let mut records = Vec::new();
        let rest = read_within(&span, &mut budget, store, |name, stored| {
            records.push((name.to_vec(), hash(name, stored)));
            Ok(ControlFlow::Continue(()))
        })?;
        if let Some(rest) = rest {
            summaries
                .left
                .push(Scope::Range(span.clone().starting_at(&rest)));
            span = span.before(&rest);
        }
        summaries.done.push(summarize_range(span, records));
    }
    Ok(summaries)
}

/// Compares the summaries of another region with this one's records. Answers only the first ones if that takes long, or if the records
/// exceed `bytes_max`.
pub fn examine(
    partition: PartitionId,
    partitions: u16,
    summaries: &[Summary],
    bytes_max: usize,
    store: &impl Read,
) -> Result<Vec<Finding>, StoreError> {
    let all = partition_span(partition, partitions);
    let mut outgoing = Outgoing::of(partition);
    let mut budget = ANSWER_COST_MAX;

    let mut findings = Vec::new();
    for summary in summaries {
        findings.push(match summary {
            Summary::Children(node, theirs) => {
                let ours = children(partition, *node, store)?;
                Finding::of(ours.iter().zip(theirs).map(|(ours, theirs)| ours == theirs))
            }
            Summary::Parts(span, parts) => {
                examine_parts(&span.clone().within(&all), parts, &mut budget, store)?
            }
            Summary::Records(span, theirs) => {
                let mut matched = Vec::new();
                let span = span.clone().within(&all);
                let rest = read_within(&span, &mut budget, store, |name, stored| {
                    let ours = fingerprint(hash(name, stored));
                    if theirs.contains(&ours) {
                        matched.push(ours);
                    } else if outgoing.bytes > bytes_max {
                        return Ok(ControlFlow::Break(()));
                    } else {
                        let record = decode_value(ColumnFamily::Records, name, stored)?;
                        outgoing.push_stored(name, record, store)?;
                    }
                    Ok(ControlFlow::Continue(()))
                })?;

                Finding {
                    records: std::mem::take(&mut outgoing.records),
                    rest,
                    ..Finding::of(theirs.iter().map(|hash| matched.contains(hash)))
                }
            }
        });

        if budget == 0 || outgoing.bytes > bytes_max {
            break;
        }
    }
    Ok(findings)
}

/// A part that the budget does not reach counts as different, so it comes again in smaller parts.
fn examine_parts(
    span: &Span,
    parts: &[RangePart],
    budget: &mut usize,
    store: &impl Read,
) -> Result<Finding, StoreError> {
    let spans = spans_of(span, parts);
    let mut sums = vec![0_u128; parts.len()];
    let rest = read_within(span, budget, store, |name, stored| {
        let begun = spans.partition_point(|part| part.from.as_slice() <= name);
        if let Some(sum) = sums.get_mut(begun.saturating_sub(1)) {
            *sum = sum.wrapping_add(hash(name, stored));
        }
        Ok(ControlFlow::Continue(()))
    })?;

    let is_read = |part: &Span| rest.as_ref().is_none_or(|rest| !part.contains(rest));
    let compared = parts.iter().zip(sums).zip(&spans);
    let confirmed =
        compared.map(|((part, sum), span)| part.sum == fingerprint(sum) && is_read(span));
    Ok(Finding::of(confirmed))
}

fn summarize_range(span: Span, records: Vec<(Vec<u8>, u128)>) -> OwnSummary {
    if records.len() <= LISTED_MAX {
        let hashes = records.iter().map(|(_, hash)| fingerprint(*hash));
        return OwnSummary {
            summary: Summary::Records(span, hashes.collect()),
            names: records.into_iter().map(|(name, _)| name).collect(),
        };
    }

    let mut parts = Vec::new();
    let mut last_start = span.from.as_slice();
    let mut last_name: Option<&[u8]> = None;
    for part in records.chunks(records.len().div_ceil(DIGEST_FANOUT.into())) {
        // The shortest prefix that separates the part from the one before.
        let start = match (last_name, part.first()) {
            (Some(last), Some((first, _))) => {
                first.get(..=shared_bytes(last, first)).unwrap_or(first)
            }
            _ => last_start,
        };
        let shared = shared_bytes(last_start, start);
        let hashes = part.iter().map(|(_, hash)| *hash);
        parts.push(RangePart {
            shared,
            suffix: start.split_at(shared).1.to_vec(),
            sum: fingerprint(hashes.fold(0, u128::wrapping_add)),
        });

        last_start = start;
        last_name = part.last().map(|(name, _)| name.as_slice());
    }
    OwnSummary {
        summary: Summary::Parts(span, parts),
        names: Vec::new(),
    }
}

fn spans_of(whole: &Span, parts: &[RangePart]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    let mut rest = whole.clone();
    for part in parts.iter().take(DIGEST_FANOUT.into()) {
        rest.from.truncate(part.shared);
        rest.from.extend(&part.suffix);
        if let Some(before) = spans.last_mut() {
            before.to = Some(rest.from.clone());
        }
        spans.push(rest.clone());
    }
    spans
}

/// Visits records until the budget is spent, or the visitor declines one. Returns the stored key of the first that is not done.
fn read_within(
    span: &Span,
    budget: &mut usize,
    store: &impl Read,
    mut visit: impl FnMut(&[u8], &bytes::Bytes) -> Result<ControlFlow<()>, StoreError>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let mut rest = Ok(None);
    store.range(ColumnFamily::Records, span, &mut |name, stored| {
        let visited = match budget {
            0 => Ok(ControlFlow::Break(())),
            _ => visit(name, stored),
        };
        if visited != Ok(ControlFlow::Continue(())) {
            rest = visited.map(|_| Some(name.to_vec()));
            return ControlFlow::Break(());
        }

        *budget = budget.saturating_sub(read_cost(name, stored));
        ControlFlow::Continue(())
    })?;
    rest
}

fn children(
    partition: PartitionId,
    node: DigestNode,
    store: &impl Read,
) -> Result<Vec<Fingerprint>, StoreError> {
    let digest = load_digest(partition, &node.leaves(), store)?;
    let sums = digest.children(node).unwrap_or_default();
    Ok(sums.into_iter().map(fingerprint).collect())
}

fn fingerprint(hash: u128) -> Fingerprint {
    hash.to_le_bytes()
        .first_chunk()
        .copied()
        .unwrap_or_default()
}

fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    let pairs = one.iter().zip(other);
    pairs.take_while(|(one, other)| one == other).count()
}
