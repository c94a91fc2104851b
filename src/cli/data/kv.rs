//! `sterna get`, `put` and `delete`: plain values.

use std::io::{self, Read as _, Write};
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use sterna_client::internal::{ReadResult, Sibling};
use sterna_client::{Client, Error, Metadata};
use sterna_command::{CommandError, Exit, Result, table};
use sterna_wire::{Blob, header};

use super::options::{KeyArgs, ReadArgs, RequestArgs, TtlArgs};

/// Print the value of a key.
///
/// Prints the bytes of the value and no newline after them. Without a value it prints nothing, and the exit code is 1.
///
/// A keyspace with `merge = "siblings"` keeps concurrent values. If there are several, they are printed as a table, and
/// the exit code is 1; use --json or --winner in scripts. The error stream gets a context: pass it to `put` or
/// `delete` to replace the values that were read.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna get user:1
  sterna get user:1 --consistency all_regions --json
  sterna get --hex 00ff --keyspace sessions > value.bin
  sterna get cart --keyspace siblings --winner
  sterna get user:1 --max-staleness 2s --when-behind refuse
  sterna get user:1 --session new")]
pub(crate) struct GetArgs {
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    read: ReadArgs,
    /// Print only the last written of several concurrent values
    #[arg(long)]
    winner: bool,
    /// A terminal gets a newline after the value. The caller says this, because the output that it passes need not be the process's own.
    #[arg(skip)]
    pub(crate) is_for_terminal: bool,
}

/// Conditions and context of a write.
#[derive(Args, Clone, Debug)]
struct WriteArgs {
    /// Write only if the value still has this ETag, which `sterna get --json` prints
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    /// Write only if there is no value
    #[arg(long, conflicts_with = "if_match")]
    if_none_match: bool,
    /// Replace the concurrent values that `sterna get` printed with this context
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    context: Option<String>,
}

/// Write a value.
///
/// When the command returns, a majority of the region's replicas has the value on disk. The other regions receive it
/// shortly after.
///
/// If --if-match or --if-none-match does not hold, nothing is written and the exit code is 1.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna put user:1 '{\"name\":\"Ada\"}'
  sterna put photo --file photo.jpg
  date | sterna put now -
  sterna put dash -- -                    (the value `-`)
  sterna put --hex 00ff value
  sterna put otp:7 4711 --ttl 90s
  sterna put lock:7 me --if-none-match --ttl 30s
  sterna put cart 'milk, tea' --keyspace siblings --context AQID...")]
pub(crate) struct PutArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    ttl: TtlArgs,
    /// Read the value from a file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Key and value; the value `-` reads standard input
    #[arg(value_name = "KEY VALUE", num_args = 0..=2, allow_negative_numbers = true)]
    words: Vec<String>,
    /// Key and value may also follow `--`; then `-` is a value like any other
    #[arg(value_name = "KEY VALUE", num_args = 0..=2, last = true)]
    literal: Vec<String>,
}

/// Delete a value. It is no error if there is none.
///
/// If --if-match or --if-none-match does not hold, nothing is deleted and the exit code is 1.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna delete user:1
  sterna delete --hex 00ff --keyspace sessions
  sterna delete cart --keyspace siblings --context AQID...
  sterna delete lock:7 --if-match 5f3a9c0119ab4c7d")]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    write: WriteArgs,
}

impl GetArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let request = &self.key.request;
        let mut path = self.key.path("kv")?;
        if self.winner {
            path += "?siblings=winner";
        }
        match self.read.apply(request.client()?)?.read(&path).await? {
            ReadResult::Value(found) => {
                if request.json {
                    self.print_json(out, "value", json!(Blob(found.value)), &found.metadata)?;
                } else {
                    out.write_all(&found.value)?;
                    if self.is_for_terminal && !found.value.ends_with(b"\n") {
                        writeln!(out)?;
                    }
                }
                self.print_tokens(&found.metadata)?;
                Ok(Exit::Success)
            }
            ReadResult::Siblings(siblings, metadata) => {
                if request.json {
                    self.print_json(out, "siblings", json!(siblings), &metadata)?;
                } else {
                    print_siblings(out, &siblings)?;
                }
                self.print_tokens(&metadata)?;
                Ok(Exit::success_if(request.json))
            }
            ReadResult::Absent(metadata) => {
                self.print_tokens(&metadata)?;
                Err(CommandError::Negative(format!(
                    "no value `{}` in keyspace `{}` (counters, sets and maps are read by their own commands)",
                    self.key.key,
                    request.keyspace(),
                )))
            }
        }
    }

    /// Prints one object with the key, what was found, and its version.
    fn print_json(
        &self,
        out: &mut dyn Write,
        name: &str,
        found: Value,
        metadata: &Metadata,
    ) -> Result<()> {
        let mut object = json!(metadata);
        if let Some(fields) = object.as_object_mut() {
            fields.retain(|_, value| value.as_str() != Some(""));
            let key = self.key.request.name(&self.key.key)?;
            fields.insert("key".to_owned(), json!(Blob(key)));
            fields.insert(name.to_owned(), found);
        }
        writeln!(out, "{object}")?;
        Ok(())
    }

    /// Prints the context and the session token for the next request.
    fn print_tokens(&self, metadata: &Metadata) -> Result<()> {
        if let (Some(context), false) = (&metadata.context, self.key.request.json) {
            writeln!(io::stderr(), "context: {context}")?;
        }
        self.key.request.print_session(metadata)
    }
}

fn print_siblings(out: &mut dyn Write, siblings: &[Sibling]) -> Result<()> {
    let rows = siblings.iter().map(|sibling| {
        vec![
            sibling.region.clone(),
            sibling.timestamp.clone(),
            table::or_dash(sibling.expires.clone()),
            table::value(&sibling.value),
        ]
    });
    table::write(out, &["region", "timestamp", "expires", "value"], rows)
}

impl WriteArgs {
    /// Adds these options to all requests of a client.
    fn apply(&self, client: Client) -> Result<Client, Error> {
        let quoted = |etag: &String| format!("\"{}\"", etag.trim_matches('"'));
        client
            .with_header("if-match", self.if_match.as_ref().map(quoted))?
            .with_header("if-none-match", self.if_none_match.then_some("*"))?
            .with_header(header::CONTEXT, self.context.as_ref())
    }
}

/// A condition that does not hold is a negative result.
fn write_error(error: Error) -> CommandError {
    if error.is_code("condition_failed") {
        CommandError::Negative(error.to_string())
    } else {
        CommandError::Client(error)
    }
}

impl PutArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let words: Vec<&String> = self.words.iter().chain(&self.literal).collect();
        let (key, value) = match words[..] {
            [key] => (key, None),
            [key, value] => (key, Some(value)),
            _ => return Err(CommandError::usage("write `sterna put KEY VALUE`")),
        };
        let value = match (value, &self.file) {
            (Some(value), None) if value == "-" && self.literal.is_empty() => {
                let mut bytes = Vec::new();
                io::stdin()
                    .read_to_end(&mut bytes)
                    .map_err(CommandError::file("read", "standard input".as_ref()))?;
                Bytes::from(bytes)
            }
            (Some(value), None) => Bytes::from(value.clone()),
            (None, Some(path)) => std::fs::read(path)
                .map_err(CommandError::file("read", path))?
                .into(),
            (Some(_), Some(_)) | (None, None) => {
                return Err(CommandError::usage(
                    "give the value once: VALUE, --file FILE, or - for standard input",
                ));
            }
        };
        let client = self.write.apply(self.ttl.apply(self.request.client()?)?)?;
        let key = self.request.name(key)?;
        let written = client.put(self.request.keyspace(), &key, value).await;
        self.request
            .print_write(out, &written.map_err(write_error)?)
    }
}

impl DeleteArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let request = &self.key.request;
        let client = self.write.apply(request.client()?)?;
        let deleted = client.delete_path(&self.key.path("kv")?).await;
        request.print_write(out, &deleted.map_err(write_error)?)
    }
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, run};

    use super::*;
    use crate::cli::Command;

    #[tokio::test]
    async fn a_key_is_put_got_listed_and_deleted() {
        let fake = Fake::start(&[("eu", 1)]).await;
        assert_eq!(run::<Command>(&fake, "put a/b one").await.unwrap(), "");
        assert_eq!(run::<Command>(&fake, "get a/b").await.unwrap(), "one");
        let shown = run::<Command>(&fake, "get --hex 612f62 --json")
            .await
            .unwrap();
        assert_eq!(
            shown.trim(),
            r#"{"etag":"1","key":"a/b","region":"eu","session":"seen-1","timestamp":"1.0","value":"one"}"#
        );
        run::<Command>(&fake, "put --hex ff two").await.unwrap();
        let mut lines: Vec<String> = (run::<Command>(&fake, "ls --values --json")
            .await
            .unwrap()
            .lines())
        .map(str::to_owned)
        .collect();
        lines.sort();
        assert_eq!(lines.len(), 2);
        assert!(lines[1].contains(r#"{"b64":"/w=="}"#), "{lines:?}");
        run::<Command>(&fake, "delete a/b").await.unwrap();
        let gone = run::<Command>(&fake, "get a/b").await.unwrap_err();
        assert_eq!(
            gone.to_string(),
            "no value `a/b` in keyspace `default` (counters, sets and maps are read by their own commands)"
        );
    }

    #[tokio::test]
    async fn a_dash_after_the_end_of_options_is_a_value() {
        let fake = Fake::start(&[("eu", 1)]).await;
        for put in ["put dash -- -", "put -- dash -", "put --hex 64617368 -- -"] {
            run::<Command>(&fake, "put dash other").await.unwrap();
            run::<Command>(&fake, put).await.unwrap();
            assert_eq!(
                run::<Command>(&fake, "get dash").await.unwrap(),
                "-",
                "{put}"
            );
        }
    }

    #[tokio::test]
    async fn a_listing_goes_through_all_pages() {
        let fake = Fake::start(&[("eu", 1)]).await;
        for n in 0..2_500 {
            fake.put("eu", "default", format!("k{n}").as_bytes(), Some(b"v"));
        }
        assert_eq!(
            run::<Command>(&fake, "ls").await.unwrap().lines().count(),
            2_500
        );
        assert_eq!(
            run::<Command>(&fake, "ls --limit 1100")
                .await
                .unwrap()
                .lines()
                .count(),
            1_100
        );
        assert_eq!(
            run::<Command>(&fake, "ls --cursor 2499")
                .await
                .unwrap()
                .lines()
                .count(),
            1
        );
    }

    #[tokio::test]
    async fn options_are_sent_as_headers() {
        let fake = Fake::start(&[("eu", 1)]).await;
        let put = "put k v --ttl 90s --session new --if-match 5f --json";
        let reply = run::<Command>(&fake, put).await.unwrap();
        assert!(reply.contains(r#""session":"seen-1""#), "{reply}");
        run::<Command>(&fake, "put k v --if-none-match")
            .await
            .unwrap();
        run::<Command>(
            &fake,
            "get k --session seen-1 --max-staleness 2s --wait-for 1m --when-behind refuse",
        )
        .await
        .unwrap();
        for (header, value) in [
            ("sterna-ttl", "90000ms"),
            ("sterna-session", "seen-1"),
            ("sterna-max-staleness", "2000ms"),
            ("sterna-wait", "60000ms"),
            ("sterna-when-behind", "refuse"),
            ("if-match", "\"5f\""),
            ("if-none-match", "*"),
        ] {
            assert_eq!(fake.headers(header), [value], "{header}");
        }
    }

    #[tokio::test]
    async fn a_condition_that_does_not_hold_is_a_negative_result() {
        let fake = Fake::start(&[("eu", 1)]).await;
        fake.state().faults.push_back("condition_failed");
        let error = run::<Command>(&fake, "put k v --if-none-match")
            .await
            .unwrap_err();
        assert!(matches!(error, CommandError::Negative(_)), "{error}");
    }
}
