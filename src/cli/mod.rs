//! The command line: all commands of `sterna`. `command.rs` lists them, and `options.rs` has the options that they share.
//!
//! | folder | contents |
//! |---|---|
//! | `serve`, `dev` | run one node, or a whole cluster, in this process |
//! | `init`, `doctor` | prepare the files of a cluster, and check its machines |
//! | `data` | read and write keys: `get`, `put`, `ls`, `counter` and others |
//! | `admin`, `topology` | inspect and change a running cluster |
//! | `import`, `backup` | load files; back up and restore |
//! | `migrate` | `import` and `export` for RDB files and running Redis servers |
//! | `transfer` | what `import`, `export`, `watch` and `backup` share |
//! | `bench`, `lab` | generate load, and run experiments |

mod admin;
mod backup;
mod bench;
mod cert;
mod command;
mod data;
mod dev;
mod doctor;
mod error;
mod export;
#[cfg(test)]
mod fake;
mod import;
mod init;
mod lab;
mod listing;
mod manual;
mod messages;
mod migrate;
mod options;
mod report;
mod serve;
mod signals;
mod table;
mod terminal;
mod topology;
mod transfer;
mod watch;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::FromArgMatches as _;
use tokio::runtime;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::storage::Cores;
use command::Command;
use error::{CommandError, Exit, Result};
use report::ReportStream;

/// Runs the command that the arguments of the process name, and reports an error with a message and an exit code.
pub fn main(version: &'static str) -> ExitCode {
    match run(version) {
        Ok(code) => code,
        Err(error) if error.is_closed_output() => ExitCode::SUCCESS,
        Err(error) => {
            let message = messages::clean(&error.to_string());
            // If stderr is closed, the exit code is all that is left.
            if writeln!(io::stderr(), "sterna: {message}").is_err() {
                return ExitCode::from(3);
            }
            error.exit_code()
        }
    }
}

fn run(version: &'static str) -> Result<ExitCode> {
    let mut out = terminal::guarded(io::stdout());
    let matches = Command::definition(version).try_get_matches();
    let command = match matches.and_then(|matches| Command::from_arg_matches(&matches)) {
        Ok(command) => command,
        Err(error) if error.use_stderr() => {
            // Only clap prints its errors in colour.
            if messages::are_arguments_clean() {
                error.exit();
            }
            _ = write!(io::stderr(), "{}", messages::clean(&error.to_string()));
            return Ok(ExitCode::from(2));
        }
        Err(help) => {
            help.print()?;
            out.flush()?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    start_logging(&command);
    if matches!(command, Command::Dev(_)) {
        // `dev` moves the cursor to redraw its table, and prints no data.
        out = Box::new(io::stdout());
    }
    if matches!(
        command,
        Command::Import(_)
            | Command::Backup(_)
            | Command::Restore(_)
            | Command::Verify(_)
            | Command::Scrub(_)
            | Command::Topology(_)
            | Command::Upgrade(_)
            | Command::Lab(_)
    ) {
        // A closed output would end these with code 0 before their work is done.
        out = Box::new(ReportStream(out));
    }
    let mut notes = ReportStream(terminal::guarded(io::stderr()));
    let mut runtime = runtime::Builder::new_multi_thread();
    if matches!(command, Command::Dev(_) | Command::Serve(_)) {
        runtime.worker_threads(Cores::detect().runtime_threads());
    }
    let runtime = (runtime.enable_all().build()).map_err(CommandError::Runtime)?;
    let exit = runtime.block_on(command.run(version, &mut out, &mut notes));
    // Do not wait for a store that is still being opened: opening is safe to interrupt.
    runtime.shutdown_background();
    let exit = exit?;
    out.flush()?;
    Ok(exit.into())
}

fn start_logging(command: &Command) {
    // With all nodes in one process, every message would appear nine times.
    let default_filter = if matches!(command, Command::Dev(_)) {
        "sterna=warn,warn"
    } else {
        "sterna=info,warn"
    };
    let filter: Targets = std::env::var("STERNA_LOG")
        .ok()
        .and_then(|filter| filter.parse().ok())
        .unwrap_or_else(|| default_filter.parse().unwrap_or_default());
    let stderr = tracing_subscriber::fmt::layer()
        .fmt_fields(messages::CleanFields)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry()
        .with(stderr)
        .with(filter)
        .init();
}
