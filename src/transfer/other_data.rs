//! Finds the data that an export of values leaves out: counters, collections, and the other databases of Redis clients.
//!
//! It reads the change feed, which shows all of that in one pass. Listings would need a pass for each type and for each database.

use std::io;

use serde_json::json;
use sterna_command::Result;
use sterna_placement::MergePolicy;
use sterna_wire::Blob;
use sterna_wire::change_record::{ChangeRecord, Content};

use crate::feed::Feed;

/// Describes the first key that an export of values leaves out. The feed must be at its start.
pub(crate) async fn find(mut feed: Feed, policy: Option<MergePolicy>) -> Result<Option<String>> {
    loop {
        let page = feed.next().await?;

        for text in &page.items {
            let record: ChangeRecord = serde_json::from_str(text.get()).map_err(io::Error::from)?;
            if let Some(what) = describe(&record, policy) {
                return Ok(Some(format!("key {} {what}", json!(Blob(record.key)))));
            }
        }

        if page.is_current {
            return Ok(None);
        }
    }
}

/// What a record shows about its key. `None` for a deletion, and for what an export of values has.
fn describe(record: &ChangeRecord, policy: Option<MergePolicy>) -> Option<String> {
    let content = record.content()?;
    if record.database != 0 {
        return Some(format!("is in database {}", record.database));
    }

    let is_redis = policy == Some(MergePolicy::Redis);
    let kind = match content {
        Content::Value(_) | Content::Siblings(_) => return None,
        // For Redis clients, a counter is a string like any other.
        Content::Counter(_) if is_redis => return None,
        Content::Counter(_) => "counter",
        Content::Field(..) | Content::FieldCounter(..) | Content::ExpiringField(..) => {
            if is_redis {
                "hash"
            } else {
                "map"
            }
        }
        Content::Member(_) => "set",
        Content::Score(..) => "sorted set",
        Content::Item(..) => "list",
        Content::Entry(..) | Content::Group(..) => "stream",
    };
    Some(format!("has a {kind}"))
}
