//! Restores the tables of a keyspace unseen, and then switches each name to its new table.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use sterna_command::{CommandError, Result};
use sterna_transfer::sender::{RecordError, Row, Sender};
use sterna_wire::Blob;
use sterna_wire::change_record::{ChangeRecord, NewestTables, TableChange};
use sterna_wire::feed::FillStep;

/// The cluster abandons a fill after six hours without a renewal.
const RENEW_EVERY: Duration = Duration::from_secs(1_800);
/// How long a restore that has failed tries to abandon its fills.
const ABANDON_WAIT: Duration = Duration::from_secs(5);

/// The hidden tables of one restore in one keyspace.
pub(super) struct Fills<'a> {
    sender: &'a Sender,
    saved: &'a NewestTables,
    /// The name that the only table gets instead of its own.
    new_name: Option<Bytes>,
    id: u128,
}

impl<'a> Fills<'a> {
    pub(super) fn new(
        sender: &'a Sender,
        saved: &'a NewestTables,
        new_name: Option<Bytes>,
    ) -> Self {
        Self {
            sender,
            saved,
            new_name,
            id: fastrand::u128(..),
        }
    }

    /// Begins the fills, keeps them open while `write` sends their items, and seals them.
    pub(super) async fn fill<T>(&self, write: impl Future<Output = Result<T>>) -> Result<T> {
        self.advance(FillStep::Begin).await?;

        let written = tokio::select! {
            written = write => written?,
            error = self.renew() => return Err(error),
        };

        self.advance(FillStep::Seal).await?;
        Ok(written)
    }

    /// Returns the items that are refused. Fails if a fill has ended.
    pub(super) async fn send_items(&self, rows: Vec<Row>) -> Result<Vec<RecordError>> {
        self.send(FillStep::Items, rows).await
    }

    pub(super) async fn switch(&self) -> Result<()> {
        self.advance(FillStep::Switch).await
    }

    /// Frees the space of the tables that are still hidden. If this fails, the end of their leases does it.
    pub(super) async fn abandon(&self) {
        drop(tokio::time::timeout(ABANDON_WAIT, self.advance(FillStep::Abandon)).await);
    }

    async fn renew(&self) -> CommandError {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            if let Err(error) = self.advance(FillStep::Renew).await {
                return error;
            }
        }
    }

    /// Does a step for all tables.
    async fn advance(&self, step: FillStep) -> Result<()> {
        let rows = self.saved.iter().filter_map(|(name, table)| {
            let change = TableChange::Define(table.version.revision, table.description.clone()?);
            let name = self.new_name.as_ref().unwrap_or(name);
            let record = ChangeRecord::of_table(name, table.version.generation, change);
            Some(Row {
                line: table.number,
                item: json!(record).to_string(),
                key: Blob(record.key),
            })
        });

        match self.send(step, rows.collect()).await?.pop() {
            Some((_, reason)) => Err(CommandError::Stopped(reason)),
            None => Ok(()),
        }
    }

    async fn send(&self, step: FillStep, rows: Vec<Row>) -> Result<Vec<RecordError>> {
        let sender = Sender {
            client: self.sender.client.clone(),
            path: format!(
                "{}?fill={:x}&step={}",
                self.sender.path,
                self.id,
                step.name()
            ),
            ..*self.sender
        };
        Ok(sender.send(rows).await?)
    }
}
