//! Completes an erasure. It is here because the slow logs of all nodes are part of it.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sterna_core::{Data, Duration, KeyspaceId, NodeId, Outcome, ReadWhat, Write, WriteOp};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::erasure::{EraseReply, EraseRequest, ErasedNames, NameHash};
use tokio::time::sleep;

use crate::api::{
    Api, Deleted, Erasing, Error, ErrorKind, MetadataKey, NodeHandle, RequestContext, Target,
    region_name,
};

use super::Console;
use super::questions::{Question, ask};
use super::survey::ANSWER_TIMEOUT;

/// How often a node looks whether it has missed an erasure.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);

/// The keys whose commands the slow logs must forget. They are hashed, because the question also goes to regions without the keyspace.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ErasedCommands {
    keyspace: KeyspaceId,
    names: Vec<NameHash>,
}

impl ErasedCommands {
    pub(super) fn forget<N: NodeHandle>(&self, api: &Api<N>) {
        let mut erased = ErasedNames::default();
        erased.add_hashes(&api.erasure_salt(), &self.names);

        if let Some(slow_log) = api.slow_log.get() {
            slow_log.forget(self.keyspace, &|argument| erased.contains_key(argument));
        }
    }
}

/// Works on an erasure for a few seconds.
pub(crate) async fn erase<N: NodeHandle>(
    console: &Console<N>,
    body: &EraseRequest,
    request: &RequestContext<'_>,
) -> Result<EraseReply, Error> {
    let (api, keyspace) = (&console.api, request.keyspace);
    let mut erasing = Erasing::new(api, request, body).await?;
    api.require_purges()?;

    let Deleted {
        next,
        percent,
        erased,
        findings,
    } = erasing.delete().await?;

    let mut complete = None;
    if next.is_none() {
        forget_commands(console, keyspace, &erasing.target).await?;
        complete = Some(api.record_erasure(keyspace, &erasing.target).await?);
    }

    let regions = keyspace.regions.iter();
    Ok(EraseReply {
        next,
        percent,
        erased,
        findings,
        at_ms: complete.as_ref().map(|it| it.at_ms),
        id: complete.map(|it| it.id),
        regions: regions
            .map(|it| region_name(&api.topology, *it).to_owned())
            .collect(),
    })
}

/// A node that does not answer is usually down, and has lost its slow log. In case it is only cut off, it gets a note: see [`catch_up`].
async fn forget_commands<N: NodeHandle>(
    console: &Console<N>,
    keyspace: &Keyspace,
    target: &Target,
) -> Result<(), Error> {
    let api = &console.api;
    if keyspace.merge != MergePolicy::Redis {
        return Ok(());
    }

    let question = &Question::ForgetCommands(ErasedCommands {
        keyspace: keyspace.id,
        names: target.slow_log_hashes(&api.erasure_salt()),
    });
    let questions = api.topology.nodes().map(|node| async move {
        let answer = ask::<N, ()>(console, node.id, question, ANSWER_TIMEOUT).await;
        answer.is_err().then_some(node.id)
    });
    let silent = join_all(questions).await.into_iter().flatten();

    let now = Bytes::from(api.node.now().0.to_string());
    let put = Vec::from_iter(silent.map(|node| (note_name(node), now.clone())));
    if put.is_empty() {
        return Ok(());
    }

    let op = WriteOp::ChangeMap {
        put,
        add: Vec::new(),
        remove: Vec::new(),
    };
    let write = |key| Write::new(key, op);
    let outcome = api
        .write_metadata(api.own_region, MetadataKey::MissedErasures, write)
        .await;
    if matches!(outcome, Outcome::Written(_)) {
        return Ok(());
    }

    let message = "the erasure is not complete: it cannot reach the slow logs of some nodes. See `sterna status`, and then try again";
    Err(Error::new(ErrorKind::Unavailable, message))
}

fn note_name(node: NodeId) -> Bytes {
    node.0.to_string().into()
}

/// Clears the slow logs whenever this node has a new note that it has missed an erasure, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn catch_up<N: NodeHandle>(api: Api<N>) -> Infallible {
    let (mut version, mut last_note) = (None, None);

    loop {
        sleep(CATCH_UP_PAUSE).await;
        let current = api.node.view().metadata_version;
        if current == version {
            continue;
        }

        let what = ReadWhat::Field(note_name(api.node.node()));
        let read = api.read_metadata(None, MetadataKey::MissedErasures, what);
        let Some(Data::Field(note, _)) = read.await else {
            continue;
        };

        if let Some(slow_log) = api.slow_log.get().filter(|_| note != last_note) {
            slow_log.clear();
        }
        (version, last_note) = (current, note);
    }
}
