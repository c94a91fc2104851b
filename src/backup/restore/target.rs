//! The keyspace to which a restore writes: whether it can take the data, and whether all its regions have got it.

use std::iter;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use sterna_client::internal::{keyspace_path, segment};
use sterna_client::{Client, Error, Outcome};
use sterna_command::backoff::{Backoff, explain_wait};
use sterna_command::merge_policy::policy_of;
use sterna_command::replicas::replicas_among;
use sterna_command::{CommandError, Result};
use sterna_core::Consistency;
use sterna_placement::MergePolicy;
use sterna_transfer::feed::{Feed, NOW, START, cut_off, nearest, nodes, request_timeout};
use sterna_wire::change_record::{Change, ChangeRecord, TableChange};
use sterna_wire::header;
use sterna_wire::json::{KeyspaceEntry, Status};
use sterna_wire::status::FullStatus;

/// How often a restore that waits for other regions looks whether they are cut off.
const STATUS_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Target<'a> {
    pub(super) keyspace: &'a KeyspaceEntry,
    /// `None` for a policy of a later release.
    pub(super) merge: Option<MergePolicy>,
    /// The node that the user named, and its view of the cluster.
    endpoint: &'a Client,
    status: &'a Status,
    /// The nearest region that has the keyspace. It gets the writes.
    pub(super) region: String,
    /// The node that gets the writes.
    pub(super) client: Client,
    patience: Duration,
    /// The regions without which the restore of an empty keyspace has begun.
    skipped: OnceLock<Vec<String>>,
}

impl<'a> Target<'a> {
    pub(super) fn new(
        endpoint: &'a Client,
        status: &'a Status,
        keyspace: &'a KeyspaceEntry,
        patience: Duration,
    ) -> Result<Self> {
        let (region, client) = nearest(endpoint, status, &keyspace.name)?;
        Ok(Self {
            keyspace,
            merge: policy_of(keyspace),
            endpoint,
            status,
            region,
            client,
            patience,
            skipped: OnceLock::new(),
        })
    }

    pub(super) fn has_tables(&self) -> bool {
        self.merge == Some(MergePolicy::Tables)
    }

    /// A feed with all that the region has acknowledged.
    pub(super) fn feed(&self, position: &str) -> Result<Feed> {
        let name = &self.keyspace.name;
        let feed = Feed::new(self.endpoint, self.status, name, position, self.patience)?;
        let mut feed = feed.within_region();
        feed.catch_up(Consistency::Regional);
        Ok(feed)
    }

    /// Fails if the token may not read and write all keys. Other errors are left to later requests, which are retried.
    pub(super) async fn check_token(&self) -> Result<()> {
        let client = with_patience(&self.client, self.patience);
        let name = &self.keyspace.name;
        let path = keyspace_path("changes", name);
        let write = client.post_items(&path, &[]).await.err();
        let read = client.get_text(&format!("{path}?after={NOW}")).await.err();
        if let Some(error) = read.as_ref().filter(|it| it.is_code("unavailable")) {
            explain_wait(error);
        }

        for (error, need) in [(write, "`write`"), (read, "`read` and no prefix")] {
            if let Some(error) = error.filter(|error| error.is_code("forbidden")) {
                return Err(CommandError::Stopped(format!(
                    "nothing was changed: the token needs {need} for keyspace `{name}`: {error}\n\
                     make one with `sterna token create --name restore --read --write`"
                )));
            }
        }
        Ok(())
    }

    /// Fails if the region is so low on disk space that it may accept only deletes.
    pub(super) async fn check_disks(&self) -> Result<()> {
        let mut nodes = nodes(self.endpoint, self.status, &self.keyspace.name)?;
        nodes.retain(|(region, _)| *region == self.region);
        let replicas = replicas_among(self.keyspace, nodes.len());
        let replies = nodes.into_iter().map(async |(_, client)| {
            let client = with_patience(&client, self.patience);
            client.get_json::<FullStatus>("/v1/status").await
        });
        let replies = join_all(replies).await.into_iter().flatten();

        let low = replies.filter(|it| it.body.is_disk_low).map(|reply| {
            let status = reply.body.identified.answer;
            format!("\n{}: {}", status.node, status.not_ready.join("; "))
        });
        let low: Vec<String> = low.collect();
        // A minority of the replicas hands its partitions over to the others.
        if low.len() <= replicas / 2 {
            return Ok(());
        }
        Err(CommandError::Stopped(format!(
            "nothing was changed: {} has no room for the data{}",
            self.region,
            low.concat()
        )))
    }

    /// Waits until the region has all writes that other regions have acknowledged. A restore can only delete what has arrived.
    ///
    /// An empty keyspace does not wait for regions that are cut off: a recovery must not depend on them.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let mut feed = self.feed(NOW)?;
        feed.catch_up(Consistency::AllRegions);
        let skip = async {
            tokio::time::sleep(STATUS_EVERY).await;
            while !self.skip_cut_off().await.unwrap_or(false) {
                tokio::time::sleep(STATUS_EVERY).await;
            }
        };
        let caught_up = tokio::select! {
            page = feed.next() => page,
            () = Box::pin(skip) => return Ok(()),
        };
        let error = match caught_up {
            Ok(_) => return Ok(()),
            Err(error) if error.outcome() == Outcome::Refused => return Err(error.into()),
            Err(error) => error,
        };
        if self.skip_cut_off().await.unwrap_or(false) {
            return Ok(());
        }
        let why = cut_off(&self.client.status().await?, self.other_regions());
        let why = why.unwrap_or_else(|| error.to_string());
        Err(CommandError::Stopped(format!(
            "nothing was changed: {why}\nrestore when all regions of `{}` are connected. With --consistency regional, what only other \
             regions have is merged with the restored data later",
            self.keyspace.name
        )))
    }

    /// Fails unless all partitions of all regions have a quorum, and are connected to this region.
    pub(super) async fn check_regions(&self) -> Result<()> {
        let regions = self.keyspace.regions.iter().map(String::as_str);
        if let Some(why) = cut_off(&self.client.status().await?, regions) {
            return Err(CommandError::Stopped(why));
        }
        let mut feed = self.feed(NOW)?;
        feed.catch_up(Consistency::AllRegions);
        feed.next().await?;
        Ok(())
    }

    /// Gives up the regions that are cut off, if there are any and the keyspace is empty. Returns whether it did.
    async fn skip_cut_off(&self) -> Result<bool> {
        let status = self.client.status().await?;
        let Some(why) = cut_off(&status, self.other_regions()) else {
            return Ok(false);
        };
        if !self.is_empty().await? {
            return Ok(false);
        }
        let is_cut_off = |region: &&str| cut_off(&status, iter::once(*region)).is_some();
        let regions = Vec::from_iter(self.other_regions().filter(is_cut_off).map(str::to_owned));
        self.skipped.get_or_init(|| regions);
        tracing::warn!(
            "{why}: `{}` arrives there later, and merges with what is there",
            self.keyspace.name
        );
        Ok(true)
    }

    /// Whether the keyspace has nothing but the names of dropped tables.
    pub(super) async fn is_empty(&self) -> Result<bool> {
        let mut feed = self.feed(START)?;
        loop {
            let page = feed.next().await?;
            let mut records = page
                .items
                .iter()
                .map(|text| serde_json::from_str::<ChangeRecord>(text.get()));
            let is_empty = records.all(|record| {
                record.is_ok_and(|it| matches!(it.change, Change::Table(_, TableChange::Drop)))
            });
            if page.is_current || !is_empty {
                return Ok(is_empty);
            }
        }
    }

    /// A session that has seen the restored data. `None` if the keyspace was never written.
    pub(super) async fn session(&self) -> Result<Option<String>> {
        Ok(self.feed(NOW)?.next().await?.session)
    }

    /// The other regions that do not confirm the restored data in time, each with its error.
    pub(super) async fn lacking_regions(
        &self,
        session: String,
        patience: Duration,
    ) -> Result<Vec<(&'a str, Error)>> {
        let client = with_patience(&self.client, patience);
        let client = &client.with_header(header::SESSION, Some(session))?;
        let waits = self.other_regions().map(|region| async move {
            let path = format!("/v1/wait?region={}", segment(region.as_bytes()));
            let mut backoff = Backoff::new(patience);
            loop {
                let error = client.get_text(&path).await.err()?;
                if let Err(error) = backoff.pause(error).await {
                    return Some((region, error));
                }
            }
        });
        Ok(join_all(waits).await.into_iter().flatten().collect())
    }

    /// The region that gets the writes, and those that must confirm them.
    pub(super) fn route(&self) -> (&str, Vec<&'a str>) {
        (&self.region, self.other_regions().collect())
    }

    pub(super) fn skipped(&self) -> &[String] {
        self.skipped.get().map_or(&[], Vec::as_slice)
    }

    /// The regions for which the restore waits.
    fn other_regions(&self) -> impl Iterator<Item = &'a str> {
        let regions = self.keyspace.regions.iter().map(String::as_str);
        let skipped = self.skipped();
        regions
            .filter(move |region| *region != self.region && skipped.iter().all(|it| it != region))
    }
}

fn with_patience(client: &Client, patience: Duration) -> Client {
    client.clone().with_timeout(Some(request_timeout(patience)))
}
