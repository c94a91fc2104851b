//! `INFO` in a script. It has the fields that a partition's leader knows without its node, and so no statistics.

use std::fmt::Write as _;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use crate::db::Db;
use crate::error::Result;
use crate::{REDIS_VERSION, is_allowed};

/// The wanted sections, if `command` is `INFO`.
pub(super) fn sections(command: &[Bytes]) -> Option<&[Bytes]> {
    let (name, sections) = command.split_first()?;
    name.eq_ignore_ascii_case(b"info").then_some(sections)
}

pub(super) fn reply(db: &mut Db<'_>, wanted: &[Bytes]) -> Result<Reply> {
    let has = |name: &str| {
        wanted
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    };
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(has);
    // With several partitions, scripts follow the rules of Redis Cluster.
    let is_cluster = db.slots.is_some();
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:{}\r\nserver_name:sterna\r\nsterna_version:{}\r\nserver_time_usec:{}\r\n",
        if is_cluster { "cluster" } else { "standalone" },
        env!("CARGO_PKG_VERSION"),
        db.now * 1000,
    );
    let mut keyspace = String::new();
    if (wants_all || has("keyspace"))
        && !is_cluster
        && is_allowed(&db.access, &["dbsize".into()])
        && let Some(census) = db.census()?
    {
        for (database, count) in census.databases.iter().filter(|(_, it)| it.keys > 0) {
            let (keys, expiring) = (count.keys, count.expiring);
            // Writing to a string does not fail.
            _ = write!(
                keyspace,
                "db{database}:keys={keys},expires={expiring},avg_ttl=0\r\n"
            );
        }
    }
    let all = [
        ("Server", server),
        ("Memory", format!("maxmemory_policy:{}\r\n", db.eviction())),
        ("Persistence", "loading:0\r\naof_enabled:1\r\n".into()),
        (
            "Replication",
            "role:master\r\nconnected_slaves:0\r\n".into(),
        ),
        (
            "Cluster",
            format!("cluster_enabled:{}\r\n", u8::from(is_cluster)),
        ),
        ("Keyspace", keyspace),
    ];
    let chosen = all.iter().filter(|(name, _)| wants_all || has(name));
    let texts: Vec<String> = chosen
        .map(|(name, fields)| format!("# {name}\r\n{fields}"))
        .collect();
    Ok(Reply::Verbatim(
        format!("txt:{}", texts.join("\r\n")).into(),
    ))
}
