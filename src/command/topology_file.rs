//! Reads topology files.

use std::path::Path;

use sterna_placement::Topology;

use crate::Result;
use crate::text_file::read_text;

/// Reads and checks a topology file.
pub fn load_topology(file: &Path) -> Result<Topology> {
    let text = read_text(file)?;
    Ok(Topology::parse(&file.display().to_string(), &text)?)
}
