//! Compares the copies of one key in all regions.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use serde::Serialize;
use sterna_control::NoAnswer;
use sterna_core::NodeId;
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::Blob;

use crate::api::{Api, Caller, Error, KeyCopy, NodeHandle, Preview, check_stored_key};
use crate::console::Console;
use crate::console::questions::{KeyQuestion, Question, ask};

use super::agreement::{Agreement, compare_copies};

/// How long a region has to answer.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// If a replica has not answered after this time, the next one is asked, too.
const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// Why a region may not answer.
const SILENT: &str = "it is down, cut off or slow";

#[derive(Serialize)]
struct Comparison<'a> {
    key: Blob,
    agreement: Agreement,
    regions: Vec<RegionView<'a>>,
}

#[derive(Serialize)]
struct RegionView<'a> {
    region: &'a str,
    #[serde(flatten)]
    state: State,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum State {
    Answered {
        #[serde(skip_serializing_if = "Option::is_none")]
        variant: Option<usize>,
        #[serde(skip_serializing_if = "Option::is_none")]
        etag: Option<String>,
        #[serde(flatten)]
        preview: Preview,
    },
    NoAnswer {
        message: String,
    },
    NotStored {
        message: String,
    },
}

/// Checks that the caller may compare a key, and that the cluster can. The caller must be allowed to read the keyspace.
pub(crate) fn check_comparison<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    key: &[u8],
) -> Result<(), Error> {
    caller.check_key(key)?;
    // Redis clients may use the empty key.
    if !key.is_empty() {
        check_stored_key(&api.topology.limits, key)?;
    }
    Ok(())
}

/// Reads a key in every region, after [`check_comparison`] has passed.
pub(crate) async fn compare<N: NodeHandle>(
    console: &Console<N>,
    keyspace: &Keyspace,
    database: u8,
    key: Bytes,
    offset: u16,
) -> impl Serialize {
    let api = &console.api;
    let stored = if keyspace.merge == MergePolicy::Redis {
        sterna_evaluator::stored_key(database, &key)
    } else {
        key.clone()
    };
    let question = KeyQuestion {
        keyspace: keyspace.id,
        key: Blob(stored),
        offset,
    };
    let partition = keyspace.partition(api.partition_of(keyspace, &key));
    let placement = console.placement();
    let regions = api.topology.regions.iter();
    let (storing, others): (Vec<_>, Vec<_>) =
        regions.partition(|region| !placement.replicas(partition, region.id).is_empty());
    let requests = storing
        .iter()
        .map(|region| ask_region(console, placement.replicas(partition, region.id), &question));
    let answers = join_all(requests).await;
    let copies: Vec<_> = answers.iter().map(|answer| answer.as_ref().ok()).collect();
    let (agreement, variants) = compare_copies(&copies, |a, b| a.is_same(b));
    let answers = storing.iter().zip(answers).zip(variants);
    let answers = answers.map(|((region, answer), variant)| RegionView {
        region: &region.name,
        state: match answer {
            Ok(KeyCopy { preview, hash, .. }) => State::Answered {
                variant,
                etag: hash.map(|hash| format!("{hash:032x}")),
                preview,
            },
            Err(why) => State::NoAnswer {
                message: format!("{} has not answered: {why}", region.name),
            },
        },
    });
    let others = others.iter().map(|region| RegionView {
        region: &region.name,
        state: State::NotStored {
            message: format!("{} does not store `{}`", region.name, keyspace.name),
        },
    });
    Comparison {
        key: Blob(key),
        agreement,
        regions: answers.chain(others).collect(),
    }
}

/// Returns the first answer of any replica. Replicas known to be running are asked first, always in the same order.
async fn ask_region<N: NodeHandle>(
    console: &Console<N>,
    replicas: &[NodeId],
    question: &KeyQuestion,
) -> Result<KeyCopy, String> {
    let (me, peers) = (console.api.node.node(), console.api.node.stats().peers);
    let runs = |node: NodeId| match &console.playground {
        Some(playground) => playground.node(node).is_some(),
        None => node == me || peers.iter().any(|it| it.peer == node && it.is_connected),
    };
    let mut replicas = replicas.to_vec();
    replicas.sort_by_key(|node| (*node != me, !runs(*node)));
    // If no replica is known to be running, ask all at once, because relaying takes time.
    let running = replicas.iter().filter(|node| runs(**node)).count();
    let requests = replicas.iter().enumerate().map(|(turn, node)| {
        Box::pin(async move {
            let turn = if running > 0 { turn.min(2) } else { 0 };
            tokio::time::sleep(HEDGE_DELAY * u32::try_from(turn).unwrap_or(0)).await;
            ask_node(console, *node, question).await
        })
    });
    match tokio::time::timeout(WAIT_MAX, select_ok(requests)).await {
        Ok(answer) => answer.map(|(copy, _)| copy),
        Err(_elapsed) => Err(SILENT.to_owned()),
    }
}

async fn ask_node<N: NodeHandle>(
    console: &Console<N>,
    node: NodeId,
    question: &KeyQuestion,
) -> Result<KeyCopy, String> {
    // The nodes of `sterna dev` are in this process. So its user sees both sides of an emulated cut.
    if let Some(playground) = &console.playground {
        let node = playground.node(node).ok_or("its nodes are stopped")?;
        return question.answer(&node).await;
    }
    let question = Question::Key(question.clone());
    let answer = ask(console, node, &question, WAIT_MAX).await;
    answer.map(|it| it.value).map_err(|why| match why {
        NoAnswer::Unreachable => SILENT.to_owned(),
        NoAnswer::Failed(_) => why.to_string(),
    })
}
