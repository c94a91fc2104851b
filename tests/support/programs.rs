//! Other programs that some tests need. Only the gate installs them, so they may be missing.

use std::io::{Write as _, stderr};

/// The directories with programs. Debian has servers where only the administrator looks.
pub fn search_path() -> String {
    format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Whether a program is missing. If so, this calls [`skip`], and the test must return.
pub fn lacks(program: &str) -> bool {
    let path = search_path();
    if std::env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
        return false;
    }
    skip(&format!("the program {program}"));
    true
}

/// Tells the user what the current test lacks. With `STERNA_REQUIRE_PROGRAMS`, which the gate sets, the test fails instead.
pub fn skip(missing: &str) {
    let is_required = std::env::var_os("STERNA_REQUIRE_PROGRAMS").is_some();
    assert!(!is_required, "this test needs {missing}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test runner hides what `eprintln!` prints in a test that passes.
    _ = writeln!(stderr(), "not tested: {test} needs {missing}");
}
