//! The commands of the program.

use std::io::Write;
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use clap_complete::Shell;
use sterna_client::commands::{self, CommandError, Exit};
use tokio::runtime;

use super::ServerError;
use super::cert::CertCommand;
use super::dev::DevArgs;
use super::doctor::DoctorArgs;
use super::init::InitArgs;
use super::manual;
use super::serve::ServeArgs;

/// A command with its arguments.
#[derive(Subcommand, Debug)]
#[expect(
    missing_docs,
    reason = "clap would show them instead of the documentation of the arguments"
)]
pub enum Command {
    Dev(DevArgs),
    Init(InitArgs),
    Serve(ServeArgs),
    Doctor(DoctorArgs),
    #[command(flatten)]
    Client(Box<commands::Command>),
    /// Make certificates for the nodes of a cluster
    #[command(subcommand, display_order = 20)] // after `lab`
    Cert(CertCommand),
    /// Print a script with which a shell completes commands and options
    #[command(
        display_order = 21,
        after_help = "Example:\n  source <(sterna completions bash)"
    )]
    Completions {
        shell: Shell,
    },
    /// Write the manual pages of all commands to a directory
    #[command(hide = true)]
    Manual {
        dir: PathBuf,
    },
}

impl Command {
    /// Runs the command to its end. `program` describes the whole command line.
    pub fn run(
        &self,
        program: fn() -> clap::Command,
        out: &mut dyn Write,
    ) -> Result<ExitCode, ServerError> {
        let mut runtime = runtime::Builder::new_multi_thread();
        if matches!(self, Self::Dev(_) | Self::Serve(_)) {
            // Half of the processors are for the threads of the store. With more threads here, each event would wake
            // another one.
            let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
            runtime.worker_threads(processors.div_ceil(2));
        }
        let runtime = (runtime.enable_all().build()).map_err(CommandError::Runtime)?;
        let exit = match self {
            Self::Dev(args) => runtime.block_on(args.run(out)),
            Self::Serve(args) => runtime.block_on(args.run(out)),
            Self::Doctor(args) => runtime.block_on(args.run(out)),
            Self::Client(command) => runtime.block_on(command.run(out)).map_err(Into::into),
            Self::Cert(command) => command.run(out),
            Self::Init(args) => args.run(out),
            Self::Completions { shell } => manual::print_completions(program(), *shell, out),
            Self::Manual { dir } => manual::write_pages(program(), dir),
        };
        // Does not wait for a store that is still being opened. That may be interrupted at any time.
        runtime.shutdown_background();
        let exit: Exit = exit?;
        out.flush()?;
        Ok(exit.into())
    }
}
