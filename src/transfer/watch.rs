//! `sterna watch`: prints the changes of a keyspace.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use sterna_client::Outcome;
use sterna_client::internal::segment;
use sterna_command::cluster_version;
use sterna_command::options::NodeArgs;
use sterna_command::{CommandError, Exit, Result, RunningCommand};
use sterna_core::Consistency;

use crate::checkpoint;
use crate::confined::ConfinementCheck;
use crate::feed::{Feed, NOW, START};

/// The long-poll time. It is shorter than the grace period that the client adds to the timeout.
const WAIT: &str = "&wait=4s";
/// While no node answers, a note is printed at this interval.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Print what changes in a keyspace, as it changes.
///
/// Each line is a change record in JSON: the current state of a value, a counter, a member or a field. If a key changes
/// quickly, only its last state may be printed. Values that expire print nothing: their lines have `expires`.
///
/// The command waits until nodes are back, and goes on in another region if its own is down. The exit code is 1 if it was away
/// for so long that the cluster no longer knows all changes since, or if it has printed changes that were lost with their
/// region.
///
/// A confined keyspace needs an endpoint in one of its regions.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna watch                                   what changes in the keyspace `default` from now on
  sterna watch users --after start               all data first, then the changes
  sterna watch carts --prefix cart: | jq .key
  sterna watch users --after start --position-file users.position >> users.ndjson")]
pub struct WatchArgs {
    /// Keyspace
    #[arg(default_value = "default", value_name = "KEYSPACE")]
    keyspace: String,
    /// The same, as other commands take it
    #[arg(
        long = "keyspace",
        short = 'k',
        conflicts_with = "keyspace",
        value_name = "NAME"
    )]
    named_keyspace: Option<String>,
    /// Where to begin: `now`, `start` for all data, or a position that --position-file or the API gave
    #[arg(long, default_value = NOW, value_name = "POSITION")]
    after: String,
    /// Keep the position in this file, and go on from there the next time. After a crash, some lines may come again
    #[arg(long, value_name = "FILE")]
    position_file: Option<PathBuf>,
    /// Print only keys that begin with this string
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    prefix: String,
    /// When the time to live of a large Redis key changes, print only that, not the whole key again. Then keep keys until a line
    /// deletes them. `sterna import` does not do that
    #[arg(long)]
    expiry_of_keys: bool,
    /// If the changes since the position are no longer known, print all data again. Forget keys that do not appear there
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl WatchArgs {
    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        let status = cluster_version::status(&client).await?;
        let saved = (self.position_file.as_deref()).map_or(Ok(None), read_position)?;
        let position = saved.as_ref().unwrap_or(&self.after);
        let keyspace = self.named_keyspace.as_ref().unwrap_or(&self.keyspace);
        let mut confinement = ConfinementCheck::begin(&self.node, &status, keyspace).await?;
        let mut feed = Feed::new(&client, &status, keyspace, position, SILENCE_MAX)?.with_rewind();
        if self.expiry_of_keys {
            feed = feed.with_expiry_of_keys();
        }
        let prefix = format!("&prefix={}", segment(self.prefix.as_bytes()));

        // At `eventual`, a node that is cut off from its region would look idle. At `all_regions`, any cut would stop the watch.
        feed.catch_up(Consistency::Regional);
        loop {
            // The first answer to `now` is only a position. It is saved before anything is missed.
            let wait = if feed.position == NOW { "" } else { WAIT };
            feed.parameters = format!("{prefix}{wait}");
            let page = match feed.next().await {
                Ok(page) => page,
                Err(error) if error.is_code("position_lost") && self.restart => {
                    writeln!(notes, "note: {error}\nall data follows")?;
                    START.clone_into(&mut feed.position);
                    continue;
                }
                Err(error) if error.is_code("position_lost") => {
                    let how = "to print all data again, add --restart";
                    return Err(CommandError::Negative(format!("{error}\n{how}")));
                }
                Err(error) if error.outcome() == Outcome::Refused => return Err(error.into()),
                Err(error) => {
                    writeln!(notes, "note: still trying: {error}")?;
                    continue;
                }
            };
            confinement.repeat(&feed).await?;

            out.write_all(page.text().as_bytes())?;
            out.flush()?;
            if let Some(path) = &self.position_file {
                sync_output()?;
                checkpoint::replace(path, feed.position.as_bytes())?;
            }
        }
    }
}

/// If standard output is a file, syncs it: its lines must be durable before the position is.
fn sync_output() -> io::Result<()> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if output.metadata()?.is_file() {
        output.sync_data()?;
    }
    Ok(())
}

fn read_position(path: &Path) -> Result<Option<String>> {
    match File::open(path).and_then(sterna_wire::text::read) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|position| !position.is_empty())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CommandError::file("read", path)(error)),
    }
}
