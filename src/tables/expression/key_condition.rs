//! Key conditions select the range that a query reads.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use sterna_core::tables::{KeyAttribute, SortRange};

use super::condition::{Node, Operator};
use super::operand::Operand;
use crate::error::Error;
use crate::table::{KeySchema, encode_key};
use crate::value::Value;

/// Conditions on one or two attributes, not yet compared with the key of a table or index.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyCondition(BTreeMap<String, (Operator, Vec<Value>)>);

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

    /// Returns the encoded partition key, and the range of sort keys, in a table or index with this key.
    pub fn resolve(&self, key: &KeySchema) -> Result<(Bytes, SortRange), Error> {
        let (partition, sort) = key.limits();
        let (operator, values) = self.get(&partition)?;
        let (Operator::Eq, [partition]) = (operator, &values[..]) else {
            return Err(unsupported());
        };
        if self.0.len() == 1 {
            return Ok((partition.clone(), SortRange::Between(Unbounded, Unbounded)));
        }
        let (operator, values) = self.get(&sort.ok_or_else(unsupported)?)?;
        let sort = match (operator, &values[..]) {
            (Operator::Eq, [low @ high]) | (Operator::Between, [low, high]) => {
                SortRange::Between(Included(low.to_vec()), Included(high.to_vec()))
            }
            (Operator::Lt, [high]) => SortRange::Between(Unbounded, Excluded(high.to_vec())),
            (Operator::Le, [high]) => SortRange::Between(Unbounded, Included(high.to_vec())),
            (Operator::Gt, [low]) => SortRange::Between(Excluded(low.to_vec()), Unbounded),
            (Operator::Ge, [low]) => SortRange::Between(Included(low.to_vec()), Unbounded),
            (Operator::BeginsWith, [prefix]) => SortRange::Prefix(prefix.to_vec()),
            (operator, _) => return Err(invalid_operator(operator.name())),
        };
        Ok((partition.clone(), sort))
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

    fn get(&self, key: &KeyAttribute) -> Result<(Operator, Vec<Bytes>), Error> {
        let name = &key.name;
        let Some((operator, values)) = self.0.get(name) else {
            return Err(Error::validation(format!(
                "Query condition missed key schema element: {name}"
            )));
        };
        if values
            .iter()
            .any(|value| value.type_name().as_bytes() != [key.kind])
        {
            return Err(Error::invalid_parameter(
                "Condition parameter type does not match schema type",
            ));
        }
        let encoded = values.iter().map(|value| encode_key(key, value));
        Ok((*operator, encoded.collect::<Result<_, _>>()?))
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
