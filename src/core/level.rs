//! The level of a cluster: one number that says which formats and messages all its nodes know.

/// The highest level that this release knows. It also knows all lower ones.
///
/// A cluster keeps its level until `sterna upgrade finish` raises it. Below that, nodes of the previous release take part, and each
/// node may go back to it. So a new stored or sent form, a new lane, and a new option of the topology file need a new level:
/// - Add a row to the table in `docs/format.md`, and raise this number once for each release.
/// - Read the form always, but write it only if the cluster has the level (`Revision::level` in the stored topology).
/// - Never change the old forms, and go on writing them where they suffice.
pub const LEVEL: u16 = 6;
