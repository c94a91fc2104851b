//! The list of commands, and the groups in which `sterna --help` shows them.

use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::Pin;

use clap::{CommandFactory as _, Parser};
use clap_complete::Shell;

use super::admin::link::LinkArgs;
use super::admin::scrub::ScrubArgs;
use super::admin::status::{RegionsArgs, StatusArgs};
use super::admin::token::TokenArgs;
use super::backup::{BackupArgs, RestoreArgs};
use super::bench::BenchArgs;
use super::cert::CertCommand;
use super::data::conflicts::ConflictsArgs;
use super::data::counter::CounterArgs;
use super::data::kv::{DeleteArgs, GetArgs, PutArgs};
use super::data::ls::LsArgs;
use super::data::map::MapArgs;
use super::data::set::SetArgs;
use super::dev::DevArgs;
use super::doctor::DoctorArgs;
use super::export::ExportArgs;
use super::import::ImportArgs;
use super::init::InitArgs;
use super::lab::LabArgs;
use super::serve::ServeArgs;
use super::topology::TopologyArgs;
use super::watch::WatchArgs;

use super::admin::upgrade::UpgradeArgs;
use super::admin::verify::VerifyArgs;
use super::data::wait::WaitArgs;
use super::{CommandError, Exit, manual};

/// Sterna: a multi-region, geo-replicated key-value store.
///
/// Every region accepts writes. A write commits in its own region, is replicated to the others, and is merged there.
/// Start a development cluster with `sterna dev`, and use it with the other commands or with curl.
/// `sterna init` prepares a cluster on several hosts.
#[derive(Parser, Debug)]
#[command(max_term_width = 100)]
pub(super) enum Command {
    Dev(DevArgs),
    Init(InitArgs),
    Serve(ServeArgs),
    Doctor(DoctorArgs),
    Get(GetArgs),
    Put(PutArgs),
    Delete(DeleteArgs),
    Ls(LsArgs),
    Counter(CounterArgs),
    Set(SetArgs),
    Map(MapArgs),
    Conflicts(ConflictsArgs),
    Wait(WaitArgs),
    Status(StatusArgs),
    Regions(RegionsArgs),
    Link(LinkArgs),
    Verify(VerifyArgs),
    Scrub(ScrubArgs),
    Import(ImportArgs),
    Export(ExportArgs),
    Watch(WatchArgs),
    Backup(BackupArgs),
    Restore(RestoreArgs),
    Bench(BenchArgs),
    Lab(LabArgs),
    Token(TokenArgs),
    Topology(TopologyArgs),
    Upgrade(UpgradeArgs),
    /// Make certificates for the nodes of a cluster
    #[command(subcommand)]
    Cert(CertCommand),
    /// Print a script with which a shell completes commands and options
    #[command(after_help = "Example:\n  source <(sterna completions bash)")]
    Completions {
        shell: Shell,
    },
    /// Write the manual pages of all commands to a directory
    #[command(hide = true)]
    Manual {
        dir: PathBuf,
    },
}

type RunningCommand<'a> = Pin<Box<dyn Future<Output = Result<Exit, CommandError>> + 'a>>;

impl Command {
    /// The definition of the whole command line.
    pub(super) fn definition(version: &'static str) -> clap::Command {
        Self::command().version(version)
    }

    /// Carries out the command.
    pub(super) fn run<'a>(
        &'a self,
        version: &'static str,
        out: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        match self {
            Self::Dev(args) => Box::pin(args.run(out)),
            Self::Init(args) => Box::pin(async move { args.run(out) }),
            Self::Serve(args) => Box::pin(args.run(out)),
            Self::Doctor(args) => Box::pin(args.run(out)),
            Self::Get(args) => Box::pin(args.run(out)),
            Self::Put(args) => Box::pin(args.run(out)),
            Self::Delete(args) => Box::pin(args.run(out)),
            Self::Ls(args) => Box::pin(args.run(out)),
            Self::Counter(args) => Box::pin(args.run(out)),
            Self::Set(args) => Box::pin(args.run(out)),
            Self::Map(args) => Box::pin(args.run(out)),
            Self::Conflicts(args) => Box::pin(args.run(out)),
            Self::Wait(args) => Box::pin(args.run(out)),
            Self::Status(args) => Box::pin(args.run(out)),
            Self::Regions(args) => Box::pin(args.run(out)),
            Self::Link(args) => Box::pin(args.run(out)),
            Self::Verify(args) => Box::pin(args.run(out)),
            Self::Scrub(args) => Box::pin(args.run(out)),
            Self::Import(args) => Box::pin(async move { args.run(out, &mut io::stderr()).await }),
            Self::Export(args) => Box::pin(async move { args.run(out, &mut io::stderr()).await }),
            Self::Watch(args) => Box::pin(async move { args.run(out, &mut io::stderr()).await }),
            Self::Backup(args) => Box::pin(async move { args.run(out, &mut io::stderr()).await }),
            Self::Restore(args) => Box::pin(async move { args.run(out, &mut io::stderr()).await }),
            Self::Bench(args) => Box::pin(args.run(out)),
            Self::Lab(args) => Box::pin(args.run(out)),
            Self::Token(args) => Box::pin(args.run(out)),
            Self::Topology(args) => Box::pin(args.run(out)),
            Self::Upgrade(args) => Box::pin(args.run(out)),
            Self::Cert(command) => Box::pin(async move { command.run(out) }),
            Self::Completions { shell } => Box::pin(async move {
                manual::print_completions(Self::definition(version), *shell, out)
            }),
            Self::Manual { dir } => {
                Box::pin(async move { manual::write_pages(Self::definition(version), dir) })
            }
        }
    }
}
