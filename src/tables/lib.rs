//! Internal to the Sterna server, without a stable interface: tables for clients of DynamoDB.
//!
//! An [`Item`] consists of named [`Value`]s. [`ReadExpressions`] and [`WriteExpressions`] parse what a request says about items.
//! The package does no I/O.

mod error;
mod expression;
pub mod parameters;
mod value;

pub use error::{Error, ErrorKind};
pub use expression::{
    Condition, KeyCondition, KeyRange, Projection, ReadExpressions, ReadKind, SortRange, Update,
    WriteExpressions, WriteKind,
};
pub use value::{ITEM_BYTES_MAX, Item, Number, ScalarType, Value};
