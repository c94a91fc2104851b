//! What the files of a backup contain, and how they are read. `README.md` lists their fields.

pub(crate) mod comparison;
pub(crate) mod description;
pub(crate) mod encryption;
pub(crate) mod erasures;
pub(crate) mod files;
pub(crate) mod manifest;
mod migrate;
pub(crate) mod reader;
pub(crate) mod segment;
pub(crate) mod series;
pub(crate) mod sighting;
pub(crate) mod time;
