//! Removes the names of an erasure from the slow logs of all nodes.

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sterna_control::metadata::{self, MetadataKey};
use sterna_core::{Data, Duration, KeyspaceId, NodeId, Outcome, ReadWhat, Write, WriteOp};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::erasure::{ErasedNames, NameHash};
use sterna_wire::json_tree;
use tokio::time::sleep;

use crate::api::{Api, Error, ErrorKind, NodeHandle};

use super::Target;

/// How long a node may take to answer. Long round trips extend it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node looks whether it has missed an erasure.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);

/// What an erasure asks of another node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErasureQuestion {
    /// Has it remove the commands with these keys from its slow logs. They are hashed, because the question also goes to regions without
    /// the keyspace.
    ForgetCommands {
        keyspace: KeyspaceId,
        names: Vec<NameHash>,
    },
}

impl<N: NodeHandle> Api<N> {
    pub(crate) fn on_erasure_question(&self, question: &ErasureQuestion) {
        let ErasureQuestion::ForgetCommands { keyspace, names } = question;

        let mut erased = ErasedNames::default();
        erased.add_hashes(&self.erasure_salt(), names);

        if let Some(slow_log) = self.slow_log.get() {
            slow_log.forget(*keyspace, &|argument| erased.contains_key(argument));
        }
    }

    /// A node that does not answer is usually down, and has lost its slow log. In case it is only cut off, it gets a note: see
    /// [`Self::follow_missed_erasures`].
    pub(super) async fn forget_commands(
        &self,
        keyspace: &Keyspace,
        target: &Target,
    ) -> Result<(), Error> {
        if keyspace.merge != MergePolicy::Redis {
            return Ok(());
        }

        let question = ErasureQuestion::ForgetCommands {
            keyspace: keyspace.id,
            names: target.slow_log_hashes(&self.erasure_salt()),
        };
        self.on_erasure_question(&question);

        let json = &Bytes::from(json_tree::encode(&question));
        let others = self.topology.nodes().filter(|it| it.id != self.node.node());
        let questions = others.map(|node| async move {
            let answer = self.node.ask(node.id, json.clone(), ANSWER_TIMEOUT).await;
            answer.is_err().then_some(node.id)
        });
        let silent = join_all(Vec::from_iter(questions))
            .await
            .into_iter()
            .flatten();

        let now = Bytes::from(self.node.now().0.to_string());
        let put = Vec::from_iter(silent.map(|node| (note_name(node), now.clone())));
        if put.is_empty() {
            return Ok(());
        }

        let op = WriteOp::ChangeMap {
            put,
            add: Vec::new(),
            remove: Vec::new(),
        };
        let (cluster, write) = (self.node.cluster(), |key| Write::new(key, op));
        let outcome = metadata::write(cluster, None, MetadataKey::MissedErasures, write).await;
        if matches!(outcome, Outcome::Written(_)) {
            return Ok(());
        }

        let message = "the erasure is not complete: it cannot reach the slow logs of some nodes. See `sterna status`, and then try again";
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// Clears the slow logs whenever this node has a new note that it has missed an erasure, for as long as it is polled.
    #[expect(clippy::infinite_loop, reason = "its caller drops it")]
    pub(crate) async fn follow_missed_erasures(self) {
        let (mut version, mut last_note) = (None, None);

        loop {
            sleep(CATCH_UP_PAUSE).await;

            // A node without a replica of the metadata has no version, so it cannot rule out a new note.
            let current = self.node.view().metadata_version;
            if current.is_some() && current == version {
                continue;
            }

            let what = ReadWhat::Field(note_name(self.node.node()));
            let read = metadata::read(self.node.cluster(), None, MetadataKey::MissedErasures, what);
            let Some(Data::Field(note, _)) = read.await else {
                continue;
            };

            if let Some(slow_log) = self.slow_log.get().filter(|_| note != last_note) {
                slow_log.clear();
            }
            (version, last_note) = (current, note);
        }
    }
}

fn note_name(node: NodeId) -> Bytes {
    node.0.to_string().into()
}
