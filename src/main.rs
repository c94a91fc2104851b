//! The `sterna` binary: its allocator, its version, and what a panic does. `sterna::cli` has the commands.

use std::panic;
use std::process::{self, ExitCode};
use std::sync::LazyLock;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The version, and the commit if it is known. Only this file knows the commit, so that a new one does not rebuild the library.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let of_checkout = git_version::git_version!(
        args = ["--always", "--exclude=*", "--abbrev=40"],
        fallback = ""
    );
    // `build.rs` sets `STERNA_PACKAGED_COMMIT` if the source is not a Git checkout.
    let commit = option_env!("STERNA_COMMIT").or(option_env!("STERNA_PACKAGED_COMMIT"));
    match commit.unwrap_or(of_checkout) {
        "" => env!("CARGO_PKG_VERSION").to_owned(),
        commit => format!("{} ({commit:.12})", env!("CARGO_PKG_VERSION")),
    }
});

fn main() -> ExitCode {
    abort_on_panic();
    sterna::cli::main(&VERSION)
}

/// A node must not go on without one of its threads. `panic = "abort"` cannot see to that in the builds that tests share, because
/// tests need unwinding.
fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::abort();
    }));
}
