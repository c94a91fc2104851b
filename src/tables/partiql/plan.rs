//! Decides which ranges of a table or index a `SELECT` reads, and in which order.
//!
//! The reader applies the whole `WHERE` clause to each item. So the ranges must include all items that match, and may include any others:
//! the planner is free to ignore a part of the clause.

use bytes::Bytes;
use sterna_core::tables::{query_span, segment_span};
use sterna_core::{Order, Span};

use crate::expression::{Node, Operand, Operator};
use crate::{Attribute, Error, IndexKeySchema, Item, KeyCondition, KeySchema, Value};

use super::select::Select;
use super::where_clause::{conjuncts, whole_attribute};
use super::whole_keys::whole_keys;

/// The most ranges of a statement. They are read one after the other, so this limits the time for a page.
pub(super) const RANGES_MAX: usize = 100;
/// The most predicates that the planner keeps for one range. A key has at most eight attributes.
const PREDICATES_MAX: usize = 16;

/// What a `SELECT` reads.
#[derive(Debug, PartialEq)]
pub(crate) struct Plan {
    /// They are disjoint, and in the order of the result.
    pub(crate) ranges: Vec<Range>,
    /// The order within each range.
    pub(crate) order: Order,
    /// Whether the only range is the whole table or index.
    pub(crate) is_scan: bool,
    /// If the statement names whole primary keys: these, in any order. No other item in the ranges can match.
    pub(crate) keys: Option<Vec<Item>>,
}

/// What one `Query` or `Scan` would read.
#[derive(Debug, PartialEq)]
pub(crate) struct Range {
    pub(crate) span: Span,
    /// The table's partition key, if all items of the range have the same.
    pub(crate) partition_key: Option<Bytes>,
    /// The values for the partition key of the table or index that is read.
    partition_values: Vec<Value>,
}

/// A predicate that a key condition could have.
#[derive(Clone, Copy)]
struct KeyPredicate<'a> {
    attribute: &'a str,
    operator: Operator,
    first: &'a Operand,
    others: &'a [Operand],
}

/// Predicates that all hold. Without any, it holds for each item.
type Conjunction<'a> = Vec<KeyPredicate<'a>>;

impl Plan {
    /// `key` belongs to the table or index that is read, and `primary` to the table.
    pub(crate) fn new(
        select: &Select,
        key: &IndexKeySchema,
        primary: &KeySchema,
    ) -> Result<Self, Error> {
        let alternatives = match &select.condition {
            Some(condition) => alternatives(condition, key),
            None => unrestricted(),
        };
        let has_partition_key =
            |it: &Conjunction<'_>| key.partition.iter().all(|key| equality(it, key).is_some());
        if !alternatives.iter().all(has_partition_key) {
            return Self::scan(select, primary);
        }

        let mut ranges = Vec::new();
        for conjunction in &alternatives {
            ranges.push(range(conjunction, key, primary)?);
        }
        let mut ranges = disjoint(ranges);

        let (partition_order, order) = directions(&select.order, key, &alternatives)?;
        if order == Order::Descending {
            ranges.reverse();
        }
        // The sort is stable, so the ranges of each partition key keep their order.
        ranges.sort_by(|a, b| match partition_order {
            Order::Ascending => a.partition_values.cmp(&b.partition_values),
            Order::Descending => b.partition_values.cmp(&a.partition_values),
        });

        Ok(Self {
            ranges,
            order,
            is_scan: false,
            keys: whole_keys(select, primary),
        })
    }

    fn scan(select: &Select, primary: &KeySchema) -> Result<Self, Error> {
        if !select.order.is_empty() {
            return Err(Error::validation(
                "ORDER BY needs a WHERE clause that gives the partition key with = or IN",
            ));
        }

        let everything = Range {
            span: segment_span(0, 1),
            partition_key: None,
            partition_values: Vec::new(),
        };
        Ok(Self {
            ranges: vec![everything],
            order: Order::Ascending,
            is_scan: true,
            keys: whole_keys(select, primary),
        })
    }
}

impl<'a> KeyPredicate<'a> {
    /// `None` unless it compares an attribute of the key with constants.
    fn new(
        operator: Operator,
        first: &'a Operand,
        others: &'a [Operand],
        key: &IndexKeySchema,
    ) -> Option<Self> {
        let (attribute, constants) = match (first, others) {
            (Operand::Value(_), [second]) if operator != Operator::BeginsWith => {
                (second, std::slice::from_ref(first))
            }
            _ => (first, others),
        };
        let attribute = whole_attribute(attribute)?;

        let is_usable = key.attributes().any(|it| it.name == attribute)
            && constants.iter().all(|it| it.constant().is_some());
        is_usable.then_some(Self {
            attribute,
            operator,
            first,
            others,
        })
    }

    fn constant(&self) -> Option<&'a Value> {
        let mut operands = [self.first].into_iter().chain(self.others);
        operands.find_map(Operand::constant)
    }

    fn node(&self) -> Node {
        let operands = [self.first].into_iter().chain(self.others);
        Node::Predicate(self.operator, operands.cloned().collect())
    }
}

/// The disjunctive normal form of what a condition says about the key. Each item that matches satisfies one of the alternatives.
fn alternatives<'a>(node: &'a Node, key: &IndexKeySchema) -> Vec<Conjunction<'a>> {
    match node {
        Node::And(_) => {
            let parts = conjuncts(node).into_iter().map(|it| alternatives(it, key));
            product(parts.collect(), key)
        }
        Node::Or(nodes) => {
            let all = Vec::from_iter(nodes.iter().flat_map(|it| alternatives(it, key)));
            if all.len() > RANGES_MAX || all.iter().any(Vec::is_empty) {
                return unrestricted();
            }
            all
        }
        Node::Not(_) => unrestricted(),
        Node::Predicate(operator, operands) => {
            of_predicate(*operator, operands, key).unwrap_or_else(unrestricted)
        }
    }
}

fn of_predicate<'a>(
    operator: Operator,
    operands: &'a [Operand],
    key: &IndexKeySchema,
) -> Option<Vec<Conjunction<'a>>> {
    let (first, others) = operands.split_first()?;
    let alone = |operator, others| Some(vec![KeyPredicate::new(operator, first, others, key)?]);

    match operator {
        Operator::In => others.chunks(1).map(|it| alone(Operator::Eq, it)).collect(),
        Operator::Eq
        | Operator::Lt
        | Operator::Le
        | Operator::Gt
        | Operator::Ge
        | Operator::Between
        | Operator::BeginsWith => Some(vec![alone(operator, others)?]),
        Operator::Ne
        | Operator::Exists
        | Operator::NotExists
        | Operator::HasType
        | Operator::Contains => None,
    }
}

/// Combines the alternatives of conditions that all hold. It ignores those that would lead to too many ranges.
fn product<'a>(mut parts: Vec<Vec<Conjunction<'a>>>, key: &IndexKeySchema) -> Vec<Conjunction<'a>> {
    // Without the partition key the statement becomes a scan, so the conditions that give it are the last to be ignored.
    let narrows_partition =
        |it: &Conjunction<'_>| key.partition.iter().any(|key| equality(it, key).is_some());
    parts.sort_by_key(|part| !part.iter().all(narrows_partition));

    let mut combined = unrestricted();
    for part in parts {
        if combined.len() * part.len() > RANGES_MAX {
            continue;
        }

        let mut next = Vec::new();
        for earlier in &combined {
            for further in &part {
                let both = earlier.iter().chain(further).copied();
                next.push(both.take(PREDICATES_MAX).collect());
            }
        }
        combined = next;
    }
    combined
}

fn unrestricted<'a>() -> Vec<Conjunction<'a>> {
    vec![Conjunction::new()]
}

fn equality<'a>(conjunction: &[KeyPredicate<'a>], key: &Attribute) -> Option<KeyPredicate<'a>> {
    let mut predicates = conjunction.iter().copied();
    predicates.find(|it| it.attribute == key.name && it.operator == Operator::Eq)
}

/// The range for a conjunction that has the whole partition key.
fn range(
    conjunction: &[KeyPredicate<'_>],
    key: &IndexKeySchema,
    primary: &KeySchema,
) -> Result<Range, Error> {
    let equalities = Vec::from_iter(key.attributes().map_while(|it| equality(conjunction, it)));
    let resolve = |further: Option<&KeyPredicate<'_>>| {
        let nodes = equalities.iter().chain(further).map(KeyPredicate::node);
        KeyCondition::new(Node::And(nodes.collect()))?.resolve(key)
    };

    let (first_values, sort_range) = resolve(None)?;
    let mut span = query_span(&first_values, &sort_range);

    // A key condition takes only one predicate for the next attribute, but a statement may have `s > 1 AND s < 5`.
    if let Some(next) = key.attributes().nth(equalities.len()) {
        for predicate in conjunction.iter().filter(|it| it.attribute == next.name) {
            let (values, sort_range) = resolve(Some(predicate))?;
            span = span.within(&query_span(&values, &sort_range));
        }
    }

    // Only the attributes of the partition key count, because ranges that differ in others may be merged.
    let mut fixed = key.partition.iter().zip(first_values);
    let partition_key = fixed.find(|(attribute, _)| **attribute == primary.partition);

    let constants = equalities.iter().filter_map(KeyPredicate::constant);
    Ok(Range {
        span,
        partition_key: partition_key.map(|(_, value)| value),
        partition_values: constants.take(key.partition.len()).cloned().collect(),
    })
}

/// Sorts ranges by their positions, and merges those that overlap, so that no item is returned twice.
fn disjoint(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.retain(|it| !it.span.is_empty());
    ranges.sort_by(|a, b| a.span.from.cmp(&b.span.from));

    let mut merged: Vec<Range> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(Range { span, .. }) if span.contains(&range.span.from) => {
                let ends = span.to.take().zip(range.span.to);
                span.to = ends.map(|(one, other)| one.max(other));
            }
            _ => merged.push(range),
        }
    }
    merged
}

/// The directions of the partition key and of the sort key. Nothing is sorted in memory, so `ORDER BY` must follow the key.
fn directions(
    order_by: &[(String, Order)],
    key: &IndexKeySchema,
    alternatives: &[Conjunction<'_>],
) -> Result<(Order, Order), Error> {
    let is_fixed = |attribute: &&Attribute| {
        let mut values = alternatives
            .iter()
            .map(|it| equality(it, attribute)?.constant());
        let first = values.next().flatten();
        first.is_some() && values.all(|it| it == first)
    };
    let mut varying = key.attributes().filter(|it| !is_fixed(it));

    let (mut of_partition, mut of_sort) = (None, None);
    for (name, direction) in order_by {
        let Some(attribute) = key.attributes().find(|it| it.name == *name) else {
            return Err(Error::validation(format!(
                "Variable reference {name} in ORDER BY clause must be part of the key of the table or index"
            )));
        };
        if is_fixed(&attribute) {
            continue;
        }
        if varying.next() != Some(attribute) {
            return Err(Error::validation(format!(
                "ORDER BY must follow the key: {name} must come once, after each earlier key attribute that can have several values"
            )));
        }

        let of_part = if key.partition.contains(attribute) {
            &mut of_partition
        } else {
            &mut of_sort
        };
        if of_part.get_or_insert(*direction) != direction {
            return Err(Error::validation(
                "In ORDER BY, the attributes of the partition key must have one direction, and so must those of the sort key",
            ));
        }
    }

    Ok((
        of_partition.unwrap_or(Order::Ascending),
        of_sort.unwrap_or(Order::Ascending),
    ))
}
