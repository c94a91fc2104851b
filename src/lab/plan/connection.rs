//! The reads and writes of a plan, in each protocol.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use sterna_client::Client;
use sterna_client::internal::redis;
use sterna_command::{CommandError, Result};
use sterna_core::Consistency::{self, AllRegions};
use sterna_core::evaluation::Reply;
use sterna_placement::NodeDescriptor;
use sterna_wire::header;

use super::protocol::Protocol;

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The one table in each keyspace for tables.
const TABLE: &str = "plan";

/// The connections to one keyspace through one node. Requests overlap, and each needs a connection of its own.
pub(super) struct Pool<'a> {
    protocol: Protocol,
    client: Client,
    node: &'a NodeDescriptor,
    keyspace: String,
    idle: RefCell<Vec<Connection>>,
}

pub(super) struct Connection {
    keyspace: String,
    transport: Transport,
}

enum Transport {
    Http(Client),
    Redis(redis::Connection),
    Dynamodb(Client),
}

impl<'a> Pool<'a> {
    pub(super) fn new(
        protocol: Protocol,
        client: &Client,
        node: &'a NodeDescriptor,
        keyspace: &str,
    ) -> Self {
        Self {
            protocol,
            client: client.at(&node.http),
            node,
            keyspace: keyspace.to_owned(),
            idle: RefCell::default(),
        }
    }

    /// Lends a connection to `work`. After a failure it is dropped, because a reply may still be on its way.
    pub(super) async fn with<T>(
        &self,
        work: impl AsyncFnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let idle = self.idle.borrow_mut().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.open().await?,
        };

        let value = work(&mut connection).await?;
        self.idle.borrow_mut().push(connection);
        Ok(value)
    }

    async fn open(&self) -> Result<Connection> {
        let transport = match self.protocol {
            Protocol::Http => Transport::Http(self.client.clone()),
            Protocol::Dynamodb => Transport::Dynamodb(self.client.clone()),
            Protocol::Redis => {
                let address = self.node.redis.as_deref().unwrap_or_default();
                let opened = redis::Connection::open(address, None).await;
                let mut redis = opened.map_err(|error| failure("connecting", error))?;

                call(&mut redis, "AUTH", &[self.keyspace.as_bytes(), b"any"]).await?;
                Transport::Redis(redis)
            }
        };

        Ok(Connection {
            keyspace: self.keyspace.clone(),
            transport,
        })
    }
}

impl Connection {
    /// Creates the table, if the protocol needs one and it does not exist yet.
    pub(super) async fn create_table(&self) -> Result<()> {
        let Transport::Dynamodb(client) = &self.transport else {
            return Ok(());
        };

        let table = json!({
            "TableName": TABLE,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        });
        let created = client.call_dynamodb(&self.keyspace, "CreateTable", &table);
        match created.await {
            Err(error) if !error.is_code("ResourceInUseException") => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns whether the key exists. Only HTTP names the level; in the other protocols, the keyspace decides it.
    pub(super) async fn read(&mut self, key: &str, level: Consistency) -> Result<bool> {
        match &mut self.transport {
            Transport::Http(client) => {
                let client = client.clone().with_consistency(Some(level));
                Ok(client.get(&self.keyspace, key.as_bytes()).await?.is_some())
            }
            Transport::Redis(redis) => {
                let reply = call(redis, "GET", &[key.as_bytes()]).await?;
                Ok(matches!(reply, Reply::Bulk(_)))
            }
            Transport::Dynamodb(client) => {
                let request =
                    json!({"TableName": TABLE, "Key": {"id": {"S": key}}, "ConsistentRead": true});
                let reply = client.call_dynamodb(&self.keyspace, "GetItem", &request);
                Ok(reply.await?.get("Item").is_some())
            }
        }
    }

    /// Writes at a level that the protocol [offers](Protocol::writes_at), in a cluster of so many regions.
    pub(super) async fn write(
        &mut self,
        key: &str,
        value: Bytes,
        level: Consistency,
        regions: usize,
    ) -> Result<()> {
        match &mut self.transport {
            Transport::Http(client) => {
                let client = client.clone().with_consistency(Some(level));
                client.put(&self.keyspace, key.as_bytes(), value).await?;
            }
            Transport::Redis(redis) => {
                call(redis, "SET", &[key.as_bytes(), &value]).await?;
                if level == AllRegions {
                    wait_for_regions(redis, regions - 1).await?;
                }
            }
            Transport::Dynamodb(client) => {
                // A string of the same size, because a binary attribute would need base64.
                let text = String::from_iter(value.iter().map(|byte| char::from(b'a' + byte % 26)));
                let request =
                    json!({"TableName": TABLE, "Item": {"id": {"S": key}, "value": {"S": text}}});
                let reply = client.call_dynamodb(&self.keyspace, "PutItem", &request);
                reply.await?;
            }
        }
        Ok(())
    }

    /// Writes at the keyspace's level, and returns a session token that covers the write.
    pub(super) async fn write_in_session(&mut self, key: &str, value: Bytes) -> Result<String> {
        let token = match &mut self.transport {
            Transport::Http(client) => {
                let written = client.put(&self.keyspace, key.as_bytes(), value).await?;
                written.session
            }
            Transport::Redis(redis) => {
                call(redis, "SET", &[key.as_bytes(), &value]).await?;
                if let Reply::Bulk(token) = call(redis, "STERNA.SESSION", &[]).await? {
                    Some(String::from_utf8_lossy(&token).into_owned())
                } else {
                    None
                }
            }
            Transport::Dynamodb(_) => None,
        };
        token.ok_or_else(no_session)
    }

    /// Returns whether the key exists once the region has all that a session token covers.
    pub(super) async fn read_in_session(&mut self, key: &str, token: String) -> Result<bool> {
        match &mut self.transport {
            Transport::Http(client) => {
                let client = client.clone().with_header(header::SESSION, Some(token))?;
                Ok(client.get(&self.keyspace, key.as_bytes()).await?.is_some())
            }
            Transport::Redis(redis) => {
                let timeout = TIMEOUT.as_millis().to_string();
                let arguments = [token.as_bytes(), timeout.as_bytes()];
                call(redis, "STERNA.SESSION", &arguments).await?;

                let reply = call(redis, "GET", &[key.as_bytes()]).await?;
                Ok(matches!(reply, Reply::Bulk(_)))
            }
            Transport::Dynamodb(_) => Err(no_session()),
        }
    }
}

/// Waits until all other regions have the writes of this connection.
async fn wait_for_regions(redis: &mut redis::Connection, others: usize) -> Result<()> {
    let timeout = TIMEOUT.as_millis().to_string();
    let reply = call(redis, "STERNA.WAIT", &[timeout.as_bytes()]).await?;

    // After its timeout, the command answers with a smaller number instead of an error.
    if matches!(reply, Reply::Integer(count) if usize::try_from(count) == Ok(others)) {
        Ok(())
    } else {
        Err(failure(
            "STERNA.WAIT",
            "a region did not get the write in time",
        ))
    }
}

/// Sends a Redis command. A reply that is an error becomes one.
async fn call(redis: &mut redis::Connection, name: &str, arguments: &[&[u8]]) -> Result<Reply> {
    let command = [&[name.as_bytes()][..], arguments].concat();
    let reply = redis.call(&command).await;
    let reply = reply.map_err(|error| failure(name, error))?;

    match redis::error_of(&reply) {
        Some(error) => Err(failure(name, error)),
        None => Ok(reply),
    }
}

fn failure(step: &str, error: impl std::fmt::Display) -> CommandError {
    CommandError::Stopped(format!("{step} failed on a Redis endpoint: {error}"))
}

fn no_session() -> CommandError {
    CommandError::Stopped("a write gave no session token".to_owned())
}
