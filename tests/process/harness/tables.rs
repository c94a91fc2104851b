//! Single calls of DynamoDB.

use serde_json::{Value, json};

use super::http::Response;
use super::{ProcessCluster, until};

/// The entry of an ordinary keyspace for tables, with one partition.
pub(crate) const TABLES_KEYSPACE: &str = "[[keyspace]]\nname = \"tables\"\nmerge = \"tables\"\n";

/// The head of a call, for [`ProcessCluster::http`].
pub(crate) fn call_head(keyspace: &str, operation: &str) -> String {
    format!("POST /v1/dynamodb/{keyspace}\nx-amz-target: DynamoDB_20120810.{operation}")
}

/// The parameters of `CreateTable` for a table with the key `id`.
pub(crate) fn table_declaration(name: &str) -> Value {
    json!({
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    })
}

impl ProcessCluster {
    /// Makes a call in [`TABLES_KEYSPACE`].
    pub(crate) fn call_tables(&self, node: &str, operation: &str, body: &Value) -> Response {
        self.http(node, &call_head("tables", operation), &body.to_string())
    }

    /// Creates a table as soon as its keyspace is ready for that.
    pub(crate) async fn create_table(&self, node: &str, keyspace: &str, name: &str) {
        // With this id, a repetition counts as a retry.
        let head = call_head(keyspace, "CreateTable") + "\namz-sdk-invocation-id: creation";
        let body = table_declaration(name).to_string();
        until("the table is created", async || {
            self.http(node, &head, &body).status == 200
        })
        .await;
    }
}
