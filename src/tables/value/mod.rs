//! DynamoDB's values, with their sizes and limits.

mod encoding;
mod item;
mod json;
mod number;
#[cfg(test)]
mod tests;

pub(crate) use item::check_name;
pub use item::{ITEM_BYTES_MAX, Item};
pub use number::Number;

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The deepest level of a value. The attributes of an item are at level 1.
pub(crate) const DEPTH_MAX: usize = 32;

/// The value of an attribute. Scalars of the same type are ordered as in DynamoDB.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// `S`
    String(String),
    /// `N`
    Number(Number),
    /// `B`
    Binary(Vec<u8>),
    /// `BOOL`
    Bool(bool),
    /// `NULL`
    Null,
    /// `L`
    List(Vec<Self>),
    /// `M`
    Map(Item),
    /// `SS`, `NS` or `BS`: one or more distinct members of the given type, in ascending order.
    Set(ScalarType, Vec<Self>),
}

/// The types that keys and the members of sets can have. A discriminant is the first byte of encoded values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum ScalarType {
    /// `S`
    #[serde(rename = "S")]
    String = b'S',
    /// `N`
    #[serde(rename = "N")]
    Number = b'N',
    /// `B`
    #[serde(rename = "B")]
    Binary = b'B',
}

impl ScalarType {
    /// Parses `S`, `N` or `B`.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::String, Self::Number, Self::Binary]
            .into_iter()
            .find(|scalar| scalar.name() == name)
    }

    /// Returns `S`, `N` or `B`.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "S",
            Self::Number => "N",
            Self::Binary => "B",
        }
    }
}

impl Value {
    /// Returns DynamoDB's name for the type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "S",
            Self::Number(_) => "N",
            Self::Binary(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::List(_) => "L",
            Self::Map(_) => "M",
            Self::Set(ScalarType::String, _) => "SS",
            Self::Set(ScalarType::Number, _) => "NS",
            Self::Set(ScalarType::Binary, _) => "BS",
        }
    }

    /// Returns the type of a string, number or binary value.
    pub fn scalar_type(&self) -> Option<ScalarType> {
        ScalarType::from_name(self.type_name())
    }

    /// Returns the bytes that count towards limits and capacity.
    pub fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Number(number) => number.size(),
            Self::Binary(bytes) => bytes.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::List(list) => 3 + list.len() + list.iter().map(Self::size).sum::<usize>(),
            Self::Map(map) => 3 + map.len() + map.size(),
            Self::Set(_, members) => members.iter().map(Self::size).sum(),
        }
    }

    fn check_nesting(&self, depth: usize) -> Result<(), Error> {
        check_depth(depth)?;
        if let Self::List(list) = self {
            for value in list {
                value.check_nesting(depth + 1)?;
            }
        } else if let Self::Map(map) = self {
            for (_, value) in map.iter() {
                value.check_nesting(depth + 1)?;
            }
        }
        Ok(())
    }
}

fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        return Err(Error::validation(
            "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond supported limit",
        ));
    }
    Ok(())
}
