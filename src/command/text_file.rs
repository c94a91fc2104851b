//! Reads the text files that users give to commands.

use std::fs::File;
use std::path::Path;

use sterna_wire::text;

use crate::{CommandError, Result};

/// Reads a whole file in UTF-8, or in UTF-16 with a byte order mark.
pub fn read_text(file: &Path) -> Result<String> {
    let text = File::open(file).and_then(text::read);
    text.map_err(CommandError::file("read", file))
}
