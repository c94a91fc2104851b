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
mod waits;

use std::io::{self, IsTerminal as _, Write};
use std::process::ExitCode;

use clap::FromArgMatches as _;
use rustix::fs::Mode;
use sterna_command::{CommandError, Result, terminal};
use sterna_storage::Cores;
use tokio::runtime;
use tracing::Level;

use command::Command;
use json_log::{JsonLines, Line};
use logging::LogFormat;
use report::{ClosedOutput, ReportStream};

/// Runs the command that the arguments of the process name, and reports an error with a message and an exit code.
pub fn main(version: &'static str) -> ExitCode {
    let matches = Command::definition(version).try_get_matches();
    let format = matches.as_ref().map(LogFormat::of).unwrap_or_default();

    let (result, on_closed) = match matches.and_then(|it| Command::from_arg_matches(&it)) {
        Ok(command) => {
            let on_closed = ClosedOutput::of(&command);
            (run(command, format, version), on_closed)
        }
        Err(error) => (print_usage(&error), ClosedOutput::Stop),
    };
    match result {
        Ok(code) => code,
        Err(error) if error.is_closed_output() && on_closed == ClosedOutput::Stop => {
            ExitCode::SUCCESS
        }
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

/// Lets only the owner read the files that a command makes, because most of them have the data of clients.
fn keep_files_private(command: &Command) {
    // Other users must read these files: the user of a node reads its topology and its certificates, and everybody the manual pages.
    // The commands give keys, and the directory of `init`, private modes themselves.
    let installs_files = matches!(
        command,
        Command::Init(_) | Command::Cert(_) | Command::Manual { .. }
    );

    if !installs_files {
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
}

fn run(mut command: Command, format: LogFormat, version: &'static str) -> Result<ExitCode> {
    logging::start(&command, format)?;
    keep_files_private(&command);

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
    if ClosedOutput::of(&command) == ClosedOutput::GoOn {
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
