//! Finds out whether a `SELECT` names the primary keys of all items that can match. Those are read as a batch, instead of as ranges.

use crate::expression::{Node, Operand, Operator};
use crate::{Item, KeySchema, Value};

use super::select::Select;
use super::where_clause::{conjuncts, whole_attribute};

/// The most keys of a statement that are read like this. That covers `IN` for both attributes, with 50 and 100 values.
const KEYS_MAX: usize = 5_000;

/// The values that an alternative gives to the partition key and to the sort key.
type Given<'a> = [Option<&'a Value>; 2];

/// Each matching item has one of these keys.
pub(super) fn whole_keys(select: &Select, schema: &KeySchema) -> Option<Vec<Item>> {
    let condition = select
        .condition
        .as_ref()
        .filter(|_| select.index.is_none())?;

    let key_of = |given: Given<'_>| {
        let attributes = schema.attributes().zip(given);
        let values = attributes.map(|(it, value)| Some((it.name.clone(), value?.clone())));
        values.collect()
    };
    alternatives(condition, schema)?
        .into_iter()
        .map(key_of)
        .collect()
}

/// Each item that matches a condition agrees with one of these. `None` if it says nothing about the key, or needs too many.
fn alternatives<'a>(node: &'a Node, schema: &KeySchema) -> Option<Vec<Given<'a>>> {
    match node {
        Node::And(_) => {
            let parts = conjuncts(node).into_iter();
            let parts = parts.filter_map(|it| alternatives(it, schema));
            parts.reduce(|first, second| both(first, &second))
        }
        Node::Or(nodes) => nodes.iter().try_fold(Vec::new(), |mut all, node| {
            all.extend(alternatives(node, schema)?);
            (all.len() <= KEYS_MAX).then_some(all)
        }),
        Node::Predicate(Operator::Eq | Operator::In, operands) => of_equality(operands, schema),
        Node::Predicate(..) | Node::Not(_) => None,
    }
}

fn of_equality<'a>(operands: &'a [Operand], schema: &KeySchema) -> Option<Vec<Given<'a>>> {
    let (attribute, constants) = match operands {
        [constant @ Operand::Value(_), attribute] => (attribute, std::slice::from_ref(constant)),
        _ => operands.split_first()?,
    };

    let name = whole_attribute(attribute)?;
    let place = schema.attributes().position(|it| it.name == name)?;

    let given = |operand: &'a Operand| {
        let value = operand.constant()?;
        Some([0, 1].map(|it| (it == place).then_some(value)))
    };
    constants.iter().map(given).collect()
}

/// Combines two conditions that hold together. It ignores the second unless that gives an attribute which the first leaves open.
fn both<'a>(first: Vec<Given<'a>>, second: &[Given<'a>]) -> Vec<Given<'a>> {
    let gives = |all: &[Given<'_>]| {
        let partition = all.iter().all(|[partition, _]| partition.is_some());
        [partition, all.iter().all(|[_, sort]| sort.is_some())]
    };
    let mut attributes = gives(&first).into_iter().zip(gives(second));
    let adds_attribute = attributes.any(|(by_first, by_second)| by_second && !by_first);

    if !adds_attribute || first.len() * second.len() > KEYS_MAX {
        return first;
    }

    let with_second = |[partition, sort]: Given<'a>| {
        let others = second.iter();
        others.map(move |[other_partition, other_sort]| {
            [partition.or(*other_partition), sort.or(*other_sort)]
        })
    };
    first.into_iter().flat_map(with_second).collect()
}
