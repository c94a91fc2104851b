//! Runs the console's browser test, which is in `tests/external/console`.

use std::env;
use std::io::{Write, stderr};
use std::path::Path;
use std::process::Command;

use crate::harness::process::words;

#[test]
fn the_console_works_in_a_browser() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/external/console");
    if let Some(missing) = missing(&directory) {
        // The test runner hides what `eprintln!` prints in a test that passes.
        writeln!(stderr(), "not tested: the console in a browser: {missing}").unwrap();
        return;
    }
    let output = Command::new("node")
        .args(["--test-reporter=spec", "console.test.js"])
        .current_dir(directory)
        .env("STERNA", env!("CARGO_BIN_EXE_sterna"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", words(&output));
}

fn missing(directory: &Path) -> Option<&'static str> {
    let runs = |program: &str| Command::new(program).arg("--version").output().is_ok();
    if !runs(&env::var("CHROMIUM").unwrap_or("chromium".to_owned())) {
        Some("there is no program chromium; install it, or set CHROMIUM to its path")
    } else if !runs("node") {
        Some("there is no program node")
    } else if !directory.join("node_modules").exists() {
        Some("type `npm ci --prefix tests/external/console` first")
    } else {
        None
    }
}
