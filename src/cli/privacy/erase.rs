//! `sterna erase`: deletes keys or items in all regions, with all that their keyspace keeps of them.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use sterna_client::Client;
use sterna_client::internal::segment;
use sterna_command::options::{KeyspaceName, NodeArgs, parse_name};
use sterna_command::{CommandError, Exit, Result};
use sterna_wire::Blob;
use sterna_wire::erasure::{EraseReply, EraseRequest, Erased};

use crate::cli::topology::plan::ask;

use super::names::{read_names, visible_json};
use super::progress::Progress;
use super::purge::purge;
use super::receipt::{Receipt, describe_findings, describe_names, describe_result};

/// Delete keys or items in all regions, so that not even a restore brings them back.
///
/// This is the command for a person's request to erase their data. It deletes all that any region has acknowledged under these
/// names: values of every type and in every database, siblings, kept conflicts, the images in the streams of a table, and lines
/// in slow logs. It needs all regions of the keyspace. It cannot be undone. It ends with a check that no region has written
/// the data again, and fails if clients keep doing so. What is written under these names later is ordinary data.
///
/// It lists the names that it has not found, and the other keyspaces and tables that have the same names. It erases nothing there.
///
/// The data is then still in the nodes' files. With --purge, the command also removes it from those (see `sterna purge --help`),
/// and writes a receipt. Make a backup afterwards, unless a follower runs: that tells the backups' path about the erasure.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna erase -k users user:42 cart:42 --purge
  sterna erase -k sessions --prefix 'user:42:' --purge --receipt request-1207.txt
  sterna erase -k users --file names.txt --purge
  sterna erase -k tables --table orders ada@example.com")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    keyspace: KeyspaceName,
    /// Up to 1,000 keys. With --table, these are partition keys, and all their items are erased
    #[arg(value_name = "KEY", required_unless_present_any = ["prefix", "file"])]
    names: Vec<String>,
    /// A text file with one key on each line, in UTF-8 or UTF-16, and with any kind of line end
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Erase all keys that begin with this. It reads the whole keyspace twice, and searches the others for the prefix
    #[arg(long, conflicts_with_all = ["names", "file", "table"])]
    prefix: Option<String>,
    /// The table that has the items
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// The type of the partition key, which is needed only if the table has been deleted. Write binary keys in base64
    #[arg(long, requires = "table", value_parser = ["S", "N", "B"], value_name = "TYPE")]
    key_type: Option<String>,
    /// The keys or the prefix are written as hex digits, such as 00ff
    #[arg(long, conflicts_with = "table")]
    hex: bool,
    /// Then purge the files of all nodes, and write a receipt
    #[arg(long)]
    purge: bool,
    /// The new file for the receipt [default: erasure-ID.txt, or erasure-ID.json with --json]
    #[arg(long, requires = "purge", value_name = "FILE")]
    receipt: Option<PathBuf>,
    /// Do not ask before a prefix is erased. Scripts need this
    #[arg(long, short)]
    yes: bool,
    /// Print JSON, and write the receipt as JSON
    #[arg(long)]
    json: bool,
}

impl EraseArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let request = self.request()?;
        let client = self.node.regional_client()?;
        if self.purge {
            self.check_receipt_path()?;
        }
        self.confirm(&request, notes)?;

        let erasure = self.erase(&client, request.clone(), notes).await?;
        let result = describe_result(&request, &erasure);
        if erasure.erased == Erased::default() {
            let keyspace = self.keyspace.name();
            writeln!(
                notes,
                "nothing was found in keyspace {keyspace}: if you expected data, check the spelling and --keyspace"
            )?;
        }
        for finding in describe_findings(&erasure) {
            writeln!(notes, "note: {finding}")?;
        }

        // Without the check, a concurrent write may have kept the data alive.
        let is_checked = erasure.findings.is_some();

        if !self.purge && self.json {
            writeln!(out, "{}", visible_json(&json!(erasure)))?;
        } else if !self.purge {
            writeln!(out, "Erased {result} in {}.", erasure.regions.join(", "))?;
            writeln!(
                out,
                "The nodes' files have the data until the next purge: see `sterna purge --help`."
            )?;
        } else {
            writeln!(notes, "erased {result}; now the purge begins")?;
            let receipt = Receipt {
                cluster: client.status().await?.cluster,
                keyspace: self.keyspace.name(),
                names: &request,
                purge: purge(&client, None, notes).await?,
                erasure,
            };
            self.write_receipt(&receipt, out, notes)?;
            return Ok(Exit::success_if(is_checked && receipt.purge.is_complete()));
        }
        Ok(Exit::success_if(is_checked))
    }

    fn request(&self) -> Result<EraseRequest> {
        let blob = |text: &String| parse_name(text, self.hex).map(Blob);
        let mut request = EraseRequest {
            prefix: self.prefix.as_ref().map(blob).transpose()?,
            table: self.table.clone(),
            ..EraseRequest::default()
        };

        let mut names = self.names.clone();
        if let Some(file) = &self.file {
            names.extend(read_names(file)?);
        }

        if self.table.is_some() {
            let typed = |text| {
                self.key_type
                    .as_ref()
                    .map_or(json!(text), |kind| json!({ kind: text }))
            };
            request.partition_keys = names.iter().map(typed).collect();
        } else {
            request.keys = names.iter().map(blob).collect::<Result<_>>()?;
        }
        Ok(request)
    }

    /// Finds out now, and not after the purge, that the receipt cannot be written.
    fn check_receipt_path(&self) -> Result<()> {
        let probe = format!("erasure-{}.txt", std::process::id());
        let path = self.receipt.as_deref().unwrap_or(Path::new(&probe));

        let created = File::create_new(path).and_then(|_| std::fs::remove_file(path));
        created.map_err(|error| {
            let place = self.receipt.as_ref().map(|it| it.display().to_string());
            let place = place.unwrap_or_else(|| "the current directory".to_owned());
            CommandError::usage(format!(
                "nothing was erased: cannot write the receipt to {place}: {error}. Name a new file with --receipt"
            ))
        })
    }

    /// A prefix that is too short would destroy much, and the backups would not bring it back.
    fn confirm(&self, request: &EraseRequest, notes: &mut dyn Write) -> Result<()> {
        if self.prefix.is_none() || self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(CommandError::usage(
                "nothing was erased: to erase a prefix without a terminal, add --yes",
            ));
        }

        let question = format!(
            "Erase {} in keyspace {}? No restore brings them back.",
            describe_names(request),
            self.keyspace.name()
        );
        if ask(notes, &question)? {
            return Ok(());
        }
        Err(CommandError::Negative("nothing was erased".to_owned()))
    }

    async fn erase(
        &self,
        client: &Client,
        mut request: EraseRequest,
        notes: &mut dyn Write,
    ) -> Result<EraseReply> {
        let path = format!("/v1/erasures/{}", segment(self.keyspace.name().as_bytes()));
        let mut progress = Progress::new(notes);

        loop {
            let reply: EraseReply = client.post_json(&path, &json!(request)).await?.body;
            if reply.next.is_none() {
                return Ok(reply);
            }

            let text = format!("erased {} so far", describe_result(&request, &reply));
            progress.show(reply.percent, text)?;
            request.after = reply.next;
        }
    }

    /// The receipt is printed first, so that it is not lost with its file.
    fn write_receipt(
        &self,
        receipt: &Receipt<'_>,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<()> {
        let (text, extension) = if self.json {
            (format!("{}\n", visible_json(&receipt.json())), "json")
        } else {
            (receipt.text(), "txt")
        };
        let printed = out.write_all(text.as_bytes());

        let id = receipt.erasure.id.as_deref().unwrap_or_default();
        let default = || format!("erasure-{id}.{extension}").into();
        let path = self.receipt.clone().unwrap_or_else(default);

        let write = |mut file: File| {
            file.write_all(text.as_bytes())
                .and_then(|()| file.sync_all())
        };
        let mut private = File::options();
        private.write(true).create_new(true).mode(0o600);
        let written = private.open(&path).and_then(write);
        written.map_err(CommandError::file("write the receipt to", &path))?;

        printed?;
        Ok(writeln!(notes, "the receipt is in {}", path.display())?)
    }
}
