//! The `sterna` binary: parses the command line, runs the command, and reports errors with a message and an exit code.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory as _, Parser};
use sterna::cli::{Command, ServerError};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The version, and the commit if it is known. Only this file knows the commit, so that a new one does not rebuild the library.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let of_checkout = git_version::git_version!(
        args = ["--always", "--exclude=*", "--abbrev=40"],
        fallback = ""
    );
    // `build.rs` sets the second if the source is no checkout.
    let commit = option_env!("STERNA_COMMIT").or(option_env!("STERNA_PACKAGED_COMMIT"));
    match commit.unwrap_or(of_checkout) {
        "" => env!("CARGO_PKG_VERSION").to_owned(),
        commit => format!("{} ({commit:.12})", env!("CARGO_PKG_VERSION")),
    }
});

/// Sterna: a multi-region, geo-replicated key-value store.
///
/// Every region accepts writes. A write commits in its own region, is replicated to the others, and is merged there.
/// Start a development cluster with `sterna dev`, and use it with the other commands or with curl.
/// `sterna init` prepares a cluster on several hosts.
#[derive(Parser, Debug)]
#[command(version = VERSION.as_str(), max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(error) if error.is_closed_output() => ExitCode::SUCCESS,
        Err(error) => {
            // If stderr is closed, the exit code is all that is left.
            if writeln!(io::stderr(), "sterna: {error}").is_err() {
                return ExitCode::from(3);
            }
            error.exit_code()
        }
    }
}

fn run() -> Result<ExitCode, ServerError> {
    let mut out = io::stdout();
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => error.exit(),
        Err(help) => {
            let written = help.print().and_then(|()| out.flush());
            return written.map_or_else(|error| Err(error.into()), |()| Ok(ExitCode::SUCCESS));
        }
    };
    // With all nodes in one process, every message would appear nine times.
    let default_filter = if matches!(cli.command, Command::Dev(_)) {
        "sterna=warn,warn"
    } else {
        "sterna=info,warn"
    };
    let filter: Targets = std::env::var("STERNA_LOG")
        .ok()
        .and_then(|filter| filter.parse().ok())
        .unwrap_or_else(|| default_filter.parse().unwrap_or_default());
    let stderr = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry()
        .with(stderr)
        .with(filter)
        .init();
    cli.command.run(Cli::command, &mut out)
}
