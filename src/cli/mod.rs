//! The command line: all commands of `sterna`. `command.rs` lists them.
//!
//! | folder | contents |
//! |---|---|
//! | `serve`, `dev` | run one node, or a whole cluster, in this process |
//! | `init`, `doctor` | prepare the files of a cluster, and check its machines |
//! | `data` | read and write keys: `get`, `put`, `ls`, `counter` and others |
//! | `admin`, `topology` | inspect and change a running cluster |
//!
//! The larger commands are packages: `sterna_transfer`, `sterna_backup` and `sterna_lab`. What all share is in `sterna_command`.

mod admin;
mod cert;
mod command;
mod data;
mod dev;
mod doctor;
mod init;
mod json_log;
mod logging;
mod manual;
mod messages;
mod privacy;
mod report;
mod serve;
mod topology;

use std::io::{self, IsTerminal as _, Write};
use std::process::ExitCode;

use clap::FromArgMatches as _;
use sterna_command::{CommandError, Result, terminal};
use sterna_storage::Cores;
use tokio::runtime;
use tracing::Level;

use command::Command;
use json_log::{JsonLines, Line};
use logging::LogFormat;
use report::ReportStream;

/// Runs the command that the arguments of the process name, and reports an error with a message and an exit code.
pub fn main(version: &'static str) -> ExitCode {
    let matches = Command::definition(version).try_get_matches();
    let format = matches.as_ref().map(LogFormat::of).unwrap_or_default();

    let result = match matches.and_then(|matches| Command::from_arg_matches(&matches)) {
        Ok(command) => run(command, format, version),
        Err(error) => print_usage(&error),
    };
    match result {
        Ok(code) => code,
        Err(error) if error.is_closed_output() => ExitCode::SUCCESS,
        Err(error) => {
            let message = match format {
                LogFormat::Text => format!("sterna: {}", messages::clean(&error.to_string())),
                LogFormat::Json => Line::new(Level::ERROR, &error.to_string()).to_string(),
            };
            // If stderr is closed, the exit code is all that is left.
            if writeln!(io::stderr().lock(), "{message}").is_err() {
                return ExitCode::from(3);
            }
            error.exit_code()
        }
    }
}

/// Prints a mistake in the arguments, or the help or version that they ask for.
fn print_usage(error: &clap::Error) -> Result<ExitCode> {
    if !error.use_stderr() {
        error.print()?;
        io::stdout().flush()?;
        return Ok(ExitCode::SUCCESS);
    }

    // Only clap prints its errors in colour.
    if messages::are_arguments_clean() {
        error.exit();
    }
    _ = write!(io::stderr(), "{}", messages::clean(&error.to_string()));
    Ok(ExitCode::from(2))
}

fn run(mut command: Command, format: LogFormat, version: &'static str) -> Result<ExitCode> {
    logging::start(&command, format);

    if let Command::Get(get) = &mut command {
        get.is_for_terminal = io::stdout().is_terminal();
    }

    let mut out = terminal::guarded(io::stdout());
    let mut notes = terminal::guarded(io::stderr());
    if format == LogFormat::Json {
        notes = Box::new(JsonLines::new(io::stderr()));

        // A node prints no results, and collectors read both of its streams as one.
        if matches!(command, Command::Serve(_)) {
            out = Box::new(JsonLines::new(io::stdout()));
        }
    }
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
    let mut notes = ReportStream(notes);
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
