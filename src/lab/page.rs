//! Writes the results as one HTML page, which works without a network.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;
use sterna_command::{CommandError, Result};

const PAGE: &str = include_str!("assets/page.html");
const ELEMENTS: &str = include_str!("assets/elements.js");
/// The modules that draw experiments.
pub(super) const RUNS: &[&str] = &[
    ELEMENTS,
    include_str!("assets/plot.js"),
    include_str!("assets/run.js"),
];
/// The modules that draw a plan.
pub(super) const PLAN: &[&str] = &[ELEMENTS, include_str!("assets/plan.js")];
/// uPlot 1.6.32 by Leon Sorokin, MIT licence.
const PLOT_SCRIPT: &str = include_str!("embedded/vendor/uplot.js");
/// The style sheet of uPlot.
const PLOT_STYLE: &str = include_str!("embedded/vendor/uplot.css");

/// Writes `report.html` to a directory.
pub(super) fn write(dir: &Path, modules: &[&str], data: &impl Serialize) -> Result<PathBuf> {
    let lines = modules
        .iter()
        .flat_map(|module| module.split_inclusive('\n'));
    let script: String = lines.filter(|line| !line.starts_with("import ")).collect();
    let page = PAGE
        .replace("/* plot style */", PLOT_STYLE)
        .replace("/* plot script */", PLOT_SCRIPT)
        .replace("/* script */", &script)
        .replace("/* data */", &script_json(data));
    let file = dir.join("report.html");
    fs::write(&file, page).map_err(CommandError::file("write", &file))?;
    Ok(file)
}

/// JSON for a script element. It has no `<`, because both `</script` and `<!--` change where the element ends.
fn script_json(data: &impl Serialize) -> String {
    let json = sterna_wire::json_tree::encode(data);
    json.replace('<', "\\u003c")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_a_title_stays_text() {
        let title = "<!--<script></script>";
        let json = script_json(&title);
        assert!(!json.contains('<'), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), title);
    }
}
