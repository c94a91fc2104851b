//! Reads the pages of a listing, for `ls`, `export` and `conflicts`.

use clap::Args;
use serde::de::DeserializeOwned;
use sterna_client::internal::Page;
use sterna_client::{Client, Error};
use sterna_core::Consistency;

/// How current a listing must be.
#[derive(Args, Clone, Debug)]
pub struct ListingArgs {
    /// `regional` has all that the region had acknowledged when the command began, and `all_regions` all that any region had.
    /// `eventual` may lack any of that, but needs no majority of the region's nodes [default: that of the keyspace, and at least
    /// regional]
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Consistency>,
}

impl ListingArgs {
    /// Begins a listing at the given level, or else at the default for its keyspace.
    pub async fn listing_of(&self, client: &Client, keyspace: &str) -> Result<Listing, Error> {
        let consistency = match self.consistency {
            Some(chosen) => chosen,
            None => default_level(client, keyspace).await?,
        };

        let client = client.clone().with_consistency(Some(consistency));
        Ok(Listing { client })
    }
}

/// The level of a keyspace, but never `eventual`: whoever gets exit code 0 takes the listing for complete.
async fn default_level(client: &Client, keyspace: &str) -> Result<Consistency, Error> {
    let status = crate::cluster_version::status(client).await?;

    // If there is no such keyspace, the first page says so.
    let entry = status.keyspaces.iter().find(|it| it.name == keyspace);
    let level = entry.and_then(|it| it.consistency.parse().ok());

    Ok(level.map_or(Consistency::Regional, |it| Consistency::Regional.max(it)))
}

/// A paged listing.
pub struct Listing {
    /// A client with the consistency level of the listing.
    pub client: Client,
}

impl Listing {
    /// Reads the page of at most `limit` items that begins at `cursor`.
    pub async fn page<T: DeserializeOwned>(
        &self,
        path: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Page<T>, Error> {
        let page = self.client.page(path, limit, "cursor", cursor).await?;
        Ok(page.body)
    }
}
