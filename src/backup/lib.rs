//! `sterna backup` and `sterna restore`: full and incremental backups from the change feed. `format` describes their files.

mod catalog;
mod format;
mod list;
mod prune;
mod restore;
mod save;
mod store;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use sterna_command::options::duration;
use sterna_command::{CommandError, Exit, Result, RunningCommand};

use catalog::verify::verify;
use format::encryption::IdentityArgs;
use format::reader::Reader;
use list::list;
use prune::prune;
use save::create::CreateArgs;
use save::follow::follow;
use store::open;

pub use restore::RestoreArgs;

/// Back up all keyspaces to a directory, or to object storage.
///
/// Clients can go on meanwhile. The backup has everything that any region had acknowledged when it began, of all types.
///
/// It also has the options of the keyspaces. If an administrator makes it, it has the topology, the hashes of the tokens and the
/// revocations of certificates, too.
///
/// The cluster's erasures are saved beside the backups, so that no restore undoes them.
///
/// The first backup in a directory has all data, and the next ones only what has changed since. Each is a folder that never
/// changes afterwards, so you can copy it anywhere. Its files are text, compressed with zstd.
///
/// With --recipient, they are also encrypted, in the format of `age`. Only a restore needs the secret key.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "\
Examples:
  sterna backup /backups
  sterna backup /backups --full --rate 50
  sterna backup s3://bucket/shop                reads AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and so on
  sterna backup /backups --follow               keeps running, for restores to any second
  sterna backup /backups --recipient age1…      encrypted; `age-keygen -o secret.txt` makes the keys
  sterna backup list /backups --max-age 1d      exit code 1 if the newest one is older, or damaged
  sterna backup verify /backups
  sterna backup prune /backups --keep 14d
  sterna restore /backups")]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<BackupAction>,
    /// The directory for the backups of this cluster, which is created if it does not exist. Or a URL with `s3://`, `gs://` or `az://`
    #[arg(required = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    create: CreateArgs,
}

/// What to do with backups.
#[derive(Subcommand, Clone, Debug)]
enum BackupAction {
    /// Show all backups, the times that followers have saved, and the flushes and deleted tables that can be undone
    ///
    /// Without --max-age, the exit code is 1 if a backup is not listed because it is damaged.
    List {
        /// The directory or URL of the backups
        dir: PathBuf,
        /// Exit with 1 if the newest backup ended longer ago than this, such as 36h or 7d, or if it lacks a keyspace or cannot be
        /// restored. This reads its files, and those of the backups that it needs
        #[arg(long, value_parser = duration, value_name = "TIME")]
        max_age: Option<Duration>,
        /// If several clusters use this path, look only at the one with this id, which `sterna status` shows
        #[arg(long, value_name = "ID")]
        cluster_id: Option<String>,
        #[command(flatten)]
        identities: IdentityArgs,
    },
    /// Read all backups, and check that nothing is missing or damaged. If something is, or is archived, the exit code is 1
    ///
    /// Encrypted backups are compared with their checksums. With --identity, their content is checked, too.
    Verify {
        /// The directory or URL of the backups
        dir: PathBuf,
        #[command(flatten)]
        identities: IdentityArgs,
        /// Accept that old backups are archived, as in Glacier, and check only the others. The newest must not be archived
        #[arg(long)]
        skip_archived: bool,
    },
    /// Delete old backups
    ///
    /// A full backup and the changes after it are deleted together, when the last of them is old enough. The newest ones of each
    /// cluster always stay. If they are damaged, nothing is deleted, and the exit code is 1.
    ///
    /// More than 32 days without a backup may mean a wrong clock. Then --keep counts from the last backup before that pause, until
    /// the first one after it is old enough. Meanwhile the exit code is 1.
    ///
    /// It is also 1 if the path has no backups, if an old one stays because it is damaged, or if all stay because of a loss of data.
    Prune {
        /// The directory or URL of the backups
        dir: PathBuf,
        /// Delete backups that ended longer ago than this, such as 14d
        #[arg(long, value_parser = duration, value_name = "TIME")]
        keep: Duration,
        /// The clusters with these ids no longer exist, so their newest backups may be deleted, too
        #[arg(long, value_name = "IDS", value_delimiter = ',')]
        retired: Vec<String>,
    },
}

impl BackupArgs {
    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        match (&self.action, &self.dir) {
            (
                Some(BackupAction::List {
                    dir,
                    max_age,
                    cluster_id,
                    identities,
                }),
                _,
            ) => {
                let (store, identities) = (&*open(dir)?, &identities.load()?);
                let reader = Reader { store, identities };
                list(reader, *max_age, cluster_id.as_deref(), out, notes)
            }
            (
                Some(BackupAction::Verify {
                    dir,
                    identities,
                    skip_archived,
                }),
                _,
            ) => {
                let (store, identities) = (&*open(dir)?, &identities.load()?);
                verify(Reader { store, identities }, *skip_archived, out, notes)
            }
            (Some(BackupAction::Prune { dir, keep, retired }), _) => {
                prune(&*open(dir)?, *keep, retired, out, notes)
            }
            (None, Some(dir)) if self.create.follow => follow(&self.create, open(dir)?, out).await,
            (None, Some(dir)) => self.create.run(&*open(dir)?, out, notes).await,
            (None, None) => Err(CommandError::usage("write `sterna backup DIR`")),
        }
    }
}
