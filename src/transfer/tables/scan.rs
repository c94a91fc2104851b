//! Reads a table in pages, as lines that DynamoDB's import from S3 takes.

use std::time::Duration;

use serde_json::{Value, json};
use sterna_client::{Client, Error};
use sterna_command::backoff::Backoff;
use sterna_command::{CommandError, Result};
use sterna_wire::json_tree;

/// A page of items.
pub(crate) struct ItemLines {
    pub(crate) lines: Vec<String>,
    /// The key after which the next page begins, as JSON.
    pub(crate) next: Option<String>,
}

/// Reads the items after a key, with retries.
pub(crate) async fn scan(
    client: &Client,
    keyspace: &str,
    table: &str,
    after: Option<&str>,
    patience: Duration,
) -> Result<ItemLines> {
    // The node refuses a damaged key from a checkpoint.
    let start = after.map(|key| json_tree::parse(key.as_bytes()).unwrap_or_else(|_| key.into()));
    let request = json!({"TableName": table, "ConsistentRead": true, "ExclusiveStartKey": start});

    let mut backoff = Backoff::new(patience);
    let page = loop {
        match client.call_dynamodb(keyspace, "Scan", &request).await {
            Ok(page) => break page,
            Err(error) => backoff.pause(with_own_code(error)).await?,
        }
    };

    // Any other answer would look like the end of the table.
    let Some(items) = page.get("Items").and_then(Value::as_array) else {
        return Err(CommandError::Stopped(
            "the answer to a scan has no `Items`: check that the endpoint is a node of Sterna"
                .to_owned(),
        ));
    };

    Ok(ItemLines {
        lines: items
            .iter()
            .map(|item| format!("{{\"Item\":{item}}}\n"))
            .collect(),
        next: page.get("LastEvaluatedKey").map(Value::to_string),
    })
}

/// Gives the errors that SDKs retry a code that [`Backoff`] retries.
fn with_own_code(mut error: Error) -> Error {
    if let Error::Server { status, code, .. } = &mut error
        && (*status >= 500 || code == "ThrottlingException")
    {
        "unavailable".clone_into(code);
    }
    error
}
