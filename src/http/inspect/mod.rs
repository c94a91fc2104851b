//! The key browser: a search by prefix over all types, and one key side by side in every region.

mod agreement;
mod compare;
mod search;

pub(super) use compare::{KeyQuestion, compare};
pub(super) use search::search;
