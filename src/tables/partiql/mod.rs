//! PartiQL, as DynamoDB has it. `docs/reference/partiql.md` describes the language.
//!
//! [`parser`] turns a statement and its parameters into the trees of [`crate::expression`]. What the statement means depends on the key of
//! its table: [`write`](mod@write) then makes the request of an operation for one item, and [`plan`] finds the ranges that a `SELECT` reads.

mod cursor;
mod lexer;
mod literal;
mod parser;
mod plan;
mod select;
#[cfg(test)]
mod tests;
mod where_clause;
mod whole_keys;
mod write;

pub(crate) use parser::{Keyword, parse};
pub(crate) use plan::{Plan, Range};
pub(crate) use select::Select;
pub(crate) use write::{Change, Write};

/// A statement, with the values of its parameters.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Statement {
    /// The name of the table, or its ARN.
    pub(crate) table: String,
    pub(crate) body: Body,
}

/// What a statement does with its table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    Select(Select),
    Write(Write),
}
