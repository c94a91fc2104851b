//! The version of Redis that Sterna reports. Libraries choose their commands by it.

/// The version as in `INFO` and `HELLO`.
pub const REDIS_VERSION: &str = "7.4.0";
/// The version with one byte for each part, as scripts see it.
pub(crate) const REDIS_VERSION_NUMBER: u32 = 0x0007_0400;
