//! Writes the results as one HTML page, which works without a network.

use std::fs;
use std::path::{Path, PathBuf};

use super::result::Results;
use crate::cli::{CommandError, Result};

const PAGE: &str = include_str!("page.html");
const SCRIPT: &str = include_str!("page.js");
/// uPlot 1.6.32 by Leon Sorokin, MIT licence.
const PLOT_SCRIPT: &str = include_str!("../../console/assets/vendor/uplot.js");
/// The style sheet of uPlot.
const PLOT_STYLE: &str = include_str!("../../console/assets/vendor/uplot.css");

/// Writes `report.html` to a directory.
pub(super) fn write(dir: &Path, results: &[Results]) -> Result<PathBuf> {
    // Escape `</`, so that no string in the data can close the script element.
    let data = serde_json::to_string(results)
        .unwrap_or_default()
        .replace("</", "<\\/");
    let page = PAGE
        .replace("/* plot style */", PLOT_STYLE)
        .replace("/* plot script */", PLOT_SCRIPT)
        .replace("/* script */", SCRIPT)
        .replace("/* data */", &data);
    let file = dir.join("report.html");
    fs::write(&file, page).map_err(CommandError::file("write", &file))?;
    Ok(file)
}
