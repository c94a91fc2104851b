//! The receipt of an erasure with a purge: what is gone, since when and from where, and what is not.

use serde::Serialize;
use serde_json::{Value, json};
use sterna_wire::erasure::{EraseReply, EraseRequest, Place};
use sterna_wire::purge::CompletedPurge;

use super::names::{has_invisible, visible_json};
use super::time;

#[derive(Serialize)]
pub(super) struct Receipt<'a> {
    pub(super) cluster: String,
    pub(super) keyspace: &'a str,
    pub(super) names: &'a EraseRequest,
    pub(super) erasure: EraseReply,
    pub(super) purge: CompletedPurge,
}

impl Receipt<'_> {
    pub(super) fn json(&self) -> Value {
        let mut receipt = json!(self);
        if let Some(fields) = receipt.as_object_mut() {
            fields.insert("remains".to_owned(), json!(self.remains()));
        }
        receipt
    }

    pub(super) fn text(&self) -> String {
        let (erasure, purge) = (&self.erasure, &self.purge);
        let erased_at = time(erasure.at_ms.unwrap_or_default());

        let mut lines = vec![
            "Receipt of an erasure".to_owned(),
            String::new(),
            format!("Erasure:   {}", erasure.id.as_deref().unwrap_or_default()),
            format!("Cluster:   {}", self.cluster),
            format!("Keyspace:  {}", self.keyspace),
            format!("Asked for: {}", describe_names(self.names)),
            format!("Found:     {}", describe_result(self.names, erasure)),
            format!(
                "Deleted:   by {erased_at}, in the regions {}",
                erasure.regions.join(", ")
            ),
            format!(
                "Purged:    by {}, from {}",
                time(purge.ended_ms),
                super::purge::scope(purge)
            ),
            String::new(),
            "What may remain:".to_owned(),
        ];
        lines.extend(self.remains().iter().map(|it| format!("- {it}")));
        lines.join("\n") + "\n"
    }

    fn remains(&self) -> Vec<String> {
        let erased_at = time(self.erasure.at_ms.unwrap_or_default());
        let mut remains = describe_findings(&self.erasure);
        remains.extend(super::purge::remains(&self.purge));

        remains.push(format!(
            "Backups from before {erased_at} have the data until `sterna backup prune` deletes them. A restore into this cluster leaves it \
             out. So does one into another cluster, once a later backup has been written to the same path."
        ));

        if let Some(until_ms) = self.erasure.erased.stream_keys_until_ms {
            remains.push(format!(
                "The table's stream has the keys of the items, without their other attributes, until {}. The first purge after that \
                 removes them from the files.",
                time(until_ms)
            ));
        }
        if !self.purge.unchecked_nodes.is_empty() {
            remains.push(format!(
                "The disks of the removed nodes {} were not checked. They have the data until they are wiped.",
                self.purge.unchecked_nodes.join(", ")
            ));
        }

        let always = [
            "What was removed from other keys with ordinary deletes is gone from the nodes, but a restore brings it back.",
            "The cluster and its backups keep salted hashes of the erased keys for good, so that a restore can leave them out.",
            "The freed blocks of disks, snapshots of volumes, and disks that were replaced may have the data until they are overwritten.",
            "Audit logs and the logs of nodes may have the erased keys, without their values, until they are deleted.",
            "Exports, and programs that have read the data or the change feed, have their own copies.",
        ];
        remains.extend(always.map(str::to_owned));
        remains
    }
}

/// A sentence or two for each reason why the person's data may still be readable.
pub(super) fn describe_findings(reply: &EraseReply) -> Vec<String> {
    let Some(findings) = &reply.findings else {
        let text = "A node of an earlier release has taken part, so nobody has checked for concurrent writes, for names that were not \
                    found, or for copies in other keyspaces. Repeat the erasure when all nodes are upgraded.";
        return vec![text.to_owned()];
    };
    let mut texts = Vec::new();

    if !findings.not_found.is_empty() {
        let advice = if findings.not_found.iter().any(has_invisible) {
            "There are invisible characters in these names. If they come from a file, repeat the erasure with --file."
        } else {
            "If that is a misspelling, the data is still there."
        };
        let names = list(&findings.not_found);
        texts.push(format!("Nothing was found under {names}. {advice}"));
    }

    for place in &findings.also_in {
        let place = describe_place(place);
        texts.push(format!(
            "The {place} has data under these names, which was not erased. If it is the same person's, erase it there, too."
        ));
    }

    for unchecked in &findings.unchecked {
        let (place, reason) = (describe_place(&unchecked.place), &unchecked.reason);
        texts.push(format!(
            "The {place} was not searched for these names: {reason}."
        ));
    }
    texts
}

fn describe_place(Place { keyspace, table }: &Place) -> String {
    match table {
        Some(table) => format!("table {table} of keyspace {keyspace}"),
        None => format!("keyspace {keyspace}"),
    }
}

pub(super) fn describe_names(request: &EraseRequest) -> String {
    if let Some(prefix) = &request.prefix {
        format!("all keys that begin with {}", visible_json(&json!(prefix)))
    } else if let Some(table) = &request.table {
        let keys = list(&request.partition_keys);
        format!(
            "all items of the table {} with the partition keys {keys}",
            json!(table)
        )
    } else {
        let keys = Vec::from_iter(request.keys.iter().map(|it| json!(it)));
        format!("the keys {}", list(&keys))
    }
}

fn list(names: &[Value]) -> String {
    Vec::from_iter(names.iter().map(visible_json)).join(", ")
}

pub(super) fn describe_result(request: &EraseRequest, reply: &EraseReply) -> String {
    let counted =
        |count: u64, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let erased = reply.erased;

    let mut parts = vec![counted(
        erased.keys,
        if request.table.is_some() {
            "item"
        } else {
            "key"
        },
    )];
    parts.extend((erased.conflicts > 0).then(|| counted(erased.conflicts, "kept conflict")));
    parts.extend((erased.stream_images > 0).then(|| {
        format!(
            "the images in {}",
            counted(erased.stream_images, "stream record")
        )
    }));
    parts.extend((erased.repeats > 0).then(|| "and what clients wrote meanwhile".to_owned()));
    parts.join(", ")
}
