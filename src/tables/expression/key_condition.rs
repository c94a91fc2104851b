//! Key conditions select the range that a query reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use super::condition::{Node, Operator};
use super::operand::Operand;
use crate::error::Error;
use crate::value::{ScalarType, Value};

/// Conditions on one or two attributes, not yet compared with the key of a table or index.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyCondition(BTreeMap<String, (Operator, Vec<Value>)>);

/// The keys that a query reads.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyRange {
    /// The value of the partition key.
    pub partition: Value,
    /// The values of the sort key.
    pub sort: SortRange,
}

/// A range of sort keys.
#[derive(Clone, Debug, PartialEq)]
pub enum SortRange {
    /// The lower and the upper bound.
    Bounds(Bound<Value>, Bound<Value>),
    /// The strings or binary values that begin with this one. Their encodings begin with its encoding.
    Prefix(Value),
}

impl KeyCondition {
    pub(super) fn new(node: Node) -> Result<Self, Error> {
        let mut condition = Self(BTreeMap::new());
        let mut pending = vec![node];
        while let Some(node) = pending.pop() {
            match node {
                Node::And(nodes) => pending.extend(nodes),
                Node::Or(_) => return Err(invalid_operator("OR")),
                Node::Not(_) => return Err(invalid_operator("NOT")),
                Node::Predicate(operator, operands) => condition.add(operator, operands)?,
            }
        }
        Ok(condition)
    }

    /// Returns the range for a table or index whose key attributes have these names and types.
    pub fn resolve(
        &self,
        partition: (&str, ScalarType),
        sort: Option<(&str, ScalarType)>,
    ) -> Result<KeyRange, Error> {
        let (Operator::Eq, [partition]) = self.get(partition)? else {
            return Err(unsupported());
        };
        let sort = if self.0.len() == 1 {
            SortRange::Bounds(Unbounded, Unbounded)
        } else {
            match self.get(sort.ok_or_else(unsupported)?)? {
                (Operator::Eq, [low @ high]) | (Operator::Between, [low, high]) => {
                    SortRange::Bounds(Included(low.clone()), Included(high.clone()))
                }
                (Operator::Lt, [high]) => SortRange::Bounds(Unbounded, Excluded(high.clone())),
                (Operator::Le, [high]) => SortRange::Bounds(Unbounded, Included(high.clone())),
                (Operator::Gt, [low]) => SortRange::Bounds(Excluded(low.clone()), Unbounded),
                (Operator::Ge, [low]) => SortRange::Bounds(Included(low.clone()), Unbounded),
                (Operator::BeginsWith, [prefix]) => SortRange::Prefix(prefix.clone()),
                (operator, _) => return Err(invalid_operator(operator.name())),
            }
        };
        Ok(KeyRange {
            partition: partition.clone(),
            sort,
        })
    }

    /// Returns the attributes that the condition names.
    pub fn attributes(&self) -> BTreeSet<&str> {
        self.0.keys().map(String::as_str).collect()
    }

    fn add(&mut self, mut operator: Operator, mut operands: Vec<Operand>) -> Result<(), Error> {
        let mirrored = match operator {
            Operator::Eq => Some(Operator::Eq),
            Operator::Lt => Some(Operator::Gt),
            Operator::Le => Some(Operator::Ge),
            Operator::Gt => Some(Operator::Lt),
            Operator::Ge => Some(Operator::Le),
            Operator::Between | Operator::BeginsWith => None,
            Operator::Ne
            | Operator::In
            | Operator::Exists
            | Operator::NotExists
            | Operator::HasType
            | Operator::Contains => return Err(invalid_operator(operator.name())),
        };
        if let (Some(mirrored), Some(Operand::Value(_))) = (mirrored, operands.first()) {
            operator = mirrored;
            operands.reverse();
        }
        let [Operand::Path(path), values @ ..] = operands.as_slice() else {
            return Err(unsupported());
        };
        if path.0.len() > 1 {
            return Err(Error::validation(
                "KeyConditionExpressions cannot have conditions on nested attributes",
            ));
        }
        let values: Option<_> = values
            .iter()
            .map(|value| value.constant().cloned())
            .collect();
        let predicate = (operator, values.ok_or_else(unsupported)?);
        if self
            .0
            .insert(path.attribute().to_owned(), predicate)
            .is_some()
        {
            return Err(Error::validation(
                "KeyConditionExpressions must only contain one condition per key",
            ));
        }
        if self.0.len() > 2 {
            return Err(Error::validation("Conditions can be of length 1 or 2 only"));
        }
        Ok(())
    }

    fn get(&self, (name, scalar): (&str, ScalarType)) -> Result<(Operator, &[Value]), Error> {
        let Some((operator, values)) = self.0.get(name) else {
            return Err(Error::validation(format!(
                "Query condition missed key schema element: {name}"
            )));
        };
        if values
            .iter()
            .any(|value| value.scalar_type() != Some(scalar))
        {
            return Err(Error::invalid_parameter(
                "Condition parameter type does not match schema type",
            ));
        }
        Ok((*operator, values))
    }
}

fn invalid_operator(name: &str) -> Error {
    Error::validation(format!(
        "Invalid operator used in KeyConditionExpression: {name}"
    ))
}

fn unsupported() -> Error {
    Error::validation("Query key condition not supported")
}
