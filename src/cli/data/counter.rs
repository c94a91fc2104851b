//! `sterna counter`: numbers that every region can add to.

use std::io::Write;

use clap::{Args, Subcommand};
use serde_json::json;
use sterna_client::internal::JsonReply;
use sterna_client::{Client, Error};
use sterna_command::{Exit, Result};
use sterna_wire::header;
use sterna_wire::json::Counter;

use super::options::{KeyArgs, ReadKeyArgs};

/// Read, add to, or reset a counter.
///
/// The value is the sum of what all regions have added.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna counter add likes:7 1
  sterna counter add stock:7 -3 --idempotency-key order-4711
  sterna counter get likes:7
  sterna counter reset likes:7")]
pub(crate) struct CounterArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Clone, Debug)]
enum Action {
    /// Print the value; 0 if there is no counter
    Get(ReadKeyArgs),
    /// Add a number and print the new value, if the token may read it
    Add {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        idempotency: IdempotencyArgs,
        /// A whole number such as 3 or -3
        #[arg(value_name = "N", allow_negative_numbers = true)]
        delta: i64,
    },
    /// Set the counter to zero; additions of other regions that have not arrived yet still count
    Reset(KeyArgs),
}

/// Makes an addition safe to retry.
#[derive(Args, Clone, Debug)]
pub(super) struct IdempotencyArgs {
    /// A name for this addition, 1 to 255 visible ASCII characters. Retries with the same name count once, even in another region
    #[arg(long, value_name = "ID")]
    idempotency_key: Option<String>,
}

impl IdempotencyArgs {
    pub(super) fn apply(&self, client: Client) -> Result<Client, Error> {
        client.with_header(header::IDEMPOTENCY_KEY, self.idempotency_key.as_ref())
    }
}

impl CounterArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        match &self.action {
            Action::Get(read) => print(out, &read.key, &read.get("counter", "").await?),
            Action::Add {
                key,
                idempotency,
                delta,
            } => {
                let client = idempotency.apply(key.request.client()?)?;
                let body = json!({ "add": delta });
                let reply = client.post_json(&key.path("counter")?, &body).await?;
                print(out, key, &reply)
            }
            Action::Reset(key) => key.clear(out, "counter").await,
        }
    }
}

/// Prints the value. An addition has none if the token may not read.
fn print(out: &mut dyn Write, key: &KeyArgs, reply: &JsonReply<Option<Counter>>) -> Result<Exit> {
    let value = reply.body.as_ref().map(|it| it.value.to_string());
    if key.request.json {
        // Formatted here, because `json!` holds at most 64 bits.
        let session = json!(reply.metadata.session);
        let value = value.as_deref().unwrap_or("null");
        writeln!(out, "{{\"session\":{session},\"value\":{value}}}")?;
    } else if let Some(value) = value {
        writeln!(out, "{value}")?;
    }
    key.request.print_session(&reply.metadata)?;
    Ok(Exit::Success)
}
