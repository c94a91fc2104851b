//! Reads the pages of a listing, for `ls`, `export` and `conflicts`.

use clap::Args;
use serde::de::DeserializeOwned;
use sterna_client::internal::Page;
use sterna_client::{Client, Error};
use sterna_core::Consistency;

/// How current a listing must be.
#[derive(Args, Clone, Debug)]
pub(super) struct ListingArgs {
    /// `regional` has all that the region had acknowledged when the command began. `eventual` may lack any of that, but needs no
    /// majority of the region's nodes
    #[arg(long, default_value = "regional", value_parser = consistency, value_name = "LEVEL")]
    pub(super) consistency: Consistency,
}

fn consistency(text: &str) -> Result<Consistency, String> {
    match text.parse()? {
        consistency @ (Consistency::Eventual | Consistency::Regional | Consistency::Strong) => {
            Ok(consistency)
        }
        Consistency::AllRegions => {
            Err("a listing reads one region: use regional or eventual".into())
        }
    }
}

impl ListingArgs {
    pub(super) fn listing(&self, client: &Client) -> Listing {
        let client = client.clone().with_consistency(Some(self.consistency));
        Listing { client }
    }
}

/// A paged listing. It falls back to `eventual` at nodes of an earlier release.
pub(super) struct Listing {
    client: Client,
}

impl Listing {
    /// Reads the page of at most `limit` items that begins at `cursor`.
    pub(super) async fn page<T: DeserializeOwned>(
        &mut self,
        path: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Page<T>, Error> {
        let page = match self.client.page(path, limit, "cursor", cursor).await {
            Err(error) if error.is_code("bad_level") => {
                tracing::warn!(
                    "this node runs an earlier release, which lists at `eventual`: the latest writes may be missing"
                );
                self.client = self.client.clone().with_consistency(None);
                self.client.page(path, limit, "cursor", cursor).await
            }
            page => page,
        };
        Ok(page?.body)
    }
}
