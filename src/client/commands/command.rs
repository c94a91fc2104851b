//! All commands that use running clusters.

use std::io::{self, Write};
use std::pin::Pin;

use clap::Subcommand;

use super::bench::BenchArgs;
use super::conflicts::ConflictsArgs;
use super::counter::CounterArgs;
use super::kv::{DeleteArgs, GetArgs, PutArgs};
use super::lab::LabArgs;
use super::link::LinkArgs;
use super::ls::LsArgs;
use super::map::MapArgs;
use super::scrub::ScrubArgs;
use super::set::SetArgs;
use super::status::{RegionsArgs, StatusArgs};
use super::token::TokenArgs;
use super::topology::TopologyArgs;
use super::transfer::{BackupArgs, ExportArgs, ImportArgs, RestoreArgs, WatchArgs};
use super::upgrade::UpgradeArgs;
use super::verify::VerifyArgs;
use super::wait::WaitArgs;
use super::{CommandError, Exit};

/// A command with its arguments.
#[derive(Subcommand, Debug)]
#[expect(
    missing_docs,
    reason = "clap would show them instead of the documentation of the arguments"
)]
pub enum Command {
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
}

type RunningCommand<'a> = Pin<Box<dyn Future<Output = Result<Exit, CommandError>> + 'a>>;

impl Command {
    /// Carries out the command.
    pub fn run<'a>(&'a self, out: &'a mut dyn Write) -> RunningCommand<'a> {
        match self {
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
        }
    }
}
