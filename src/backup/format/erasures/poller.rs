//! Asks a cluster for its erasures.

use std::collections::{BTreeSet, VecDeque};
use std::iter;
use std::time::Duration;

use sterna_client::internal::segment;
use sterna_client::{Client, Error};
use sterna_command::backoff::Backoff;
use sterna_transfer::feed::request_timeout;
use sterna_wire::erasure::{Erasure, Erasures};
use sterna_wire::json::Status;

/// Fetches the erasures of a cluster, and later those that are new. If a node does not answer, it asks another one.
pub(crate) struct Poller {
    /// The first is asked next. The endpoint may be the only one that can be reached, so it has every other turn.
    nodes: VecDeque<Client>,
    /// The ids that the first node has given.
    known: BTreeSet<String>,
}

impl Poller {
    pub(crate) fn new(client: &Client, status: &Status) -> Self {
        let others = status.nodes.iter().filter(|it| it.node != status.node);
        let others = others.flat_map(|it| [client.at(&it.http), client.clone()]);

        Self {
            nodes: iter::once(client.clone()).chain(others).collect(),
            known: BTreeSet::new(),
        }
    }

    /// Returns the erasures that no earlier call has returned, and sometimes the others, too.
    pub(crate) async fn poll(&mut self, patience: Duration) -> Result<Vec<Erasure>, Error> {
        let mut backoff = Backoff::new(patience);
        while let Some(client) = self.nodes.front() {
            let client = client.clone().or_timeout(request_timeout(patience));
            let error = match self.fetch_new(&client).await {
                Ok(erasures) => return Ok(erasures),
                Err(error) => error,
            };

            self.forget();
            self.nodes.rotate_left(1);
            backoff.pause(error).await?;
        }
        Ok(Vec::new())
    }

    /// Makes the next call return all erasures.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
    }

    async fn fetch_new(&mut self, client: &Client) -> Result<Vec<Erasure>, Error> {
        let (mut erasures, mut total) = fetch(client, self.known.last().cloned()).await?;

        // Only the number shows an erasure that has arrived after one with a later id.
        if (self.known.len() + erasures.len()) as u64 != total {
            self.forget();
            (erasures, total) = fetch(client, None).await?;
            if (erasures.len() as u64) < total {
                return Err(Error::Server {
                    status: 503,
                    code: "unavailable".to_owned(),
                    message: "the list of erasures has changed while it was read".to_owned(),
                });
            }
        }

        self.known.extend(erasures.iter().map(|it| it.id.clone()));
        Ok(erasures)
    }
}

/// Reads all pages after an id. Also returns how many erasures there are in all.
async fn fetch(client: &Client, mut after: Option<String>) -> Result<(Vec<Erasure>, u64), Error> {
    let mut erasures = Vec::new();
    loop {
        let path = match &after {
            Some(id) => format!("/v1/erasures?after={}", segment(id.as_bytes())),
            None => "/v1/erasures".to_owned(),
        };
        let page: Erasures = client.get_json(&path).await?.body;

        erasures.extend(page.items);
        after = page.next;
        if after.is_none() {
            return Ok((erasures, page.total));
        }
    }
}
