//! Patterns for names: see [`sterna_core::glob`].

pub(crate) use sterna_core::glob::matches;
