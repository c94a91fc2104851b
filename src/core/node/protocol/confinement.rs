//! Keeps the names and values of confined keyspaces from the nodes outside their regions.
//!
//! Every message passes [`Layout::screen`] as it leaves a node. Its matches have no catch-all arm, so a new kind of message must say whose
//! data it carries. Senders avoid what it would hold back, so it matters mostly while nodes have different layouts, and for what was
//! queued before a change. Answers to inquiries are opaque here: whoever makes them leaves the data out.

use sterna_consensus::Body;

use super::changed_keys::TrackingMessage;
use super::message::{Answer, Message};
use super::parcel::{Content, Parcel, Topic};
use crate::evaluation::TaskOutcome;
use crate::node::cluster::Layout;
use crate::node::link::LinkMessage;
use crate::request::{Data, Outcome, Refusal, Request};
use crate::state::growth::{CopyPosition, GrowthData};
use crate::{KeyspaceId, NodeId};

impl Layout {
    /// What may be sent of a message to a node: all of it, the part without confined data, or nothing.
    pub fn screen(&self, to: NodeId, mut message: Message) -> Option<Message> {
        if self.confined.is_empty() {
            return Some(message);
        }

        let may_see = |keyspace: KeyspaceId| self.may_see(to, keyspace);
        let may_get =
            |request: &Request| may_see(request.keyspace) || !request.operation.is_about_data();
        let passes = match &mut message {
            Message::Consensus(batch) => {
                // The batch also has the messages of other keyspaces, which must not stall.
                let messages = &mut batch.messages;
                messages.retain(|(it, message)| may_see(it.keyspace) || !has_entries(message));
                !messages.is_empty()
            }
            // Even a status may name the key at which a scan stands.
            Message::Region { partition, .. } => may_see(partition.keyspace),
            Message::Link(message) => match message {
                LinkMessage::Segment(segment, _) => may_see(segment.partition.keyspace),
                LinkMessage::Probe(_)
                | LinkMessage::Receipt(_)
                | LinkMessage::Usage(..)
                | LinkMessage::Ping(_)
                | LinkMessage::Pong(_) => true,
            },
            Message::Snapshot(chunk) => may_see(chunk.partition.keyspace),
            Message::Request { request, .. } => may_get(request),
            Message::Forward(forward) | Message::Traceable(forward, _) => may_get(&forward.request),
            Message::Response {
                answer, keyspace, ..
            } => {
                if !keyspace.is_some_and(may_see) {
                    redact(answer);
                }
                true
            }
            Message::Tracking(message) => match **message {
                TrackingMessage::Changed(partition, ..) => may_see(partition.keyspace),
                TrackingMessage::Subscribe(_) => true,
            },
            Message::Published(publication) => may_see(publication.keyspace),
            Message::Subscribers(counts) => topics_pass(counts, may_see),
            Message::Parcel(parcel) => self.may_relay(to, parcel),
            Message::Inquiry(inquiry) => inquiry
                .keyspace
                .is_none_or(|it| may_see(it) && self.may_see(inquiry.target, it)),
            Message::Hello(_)
            | Message::Greeting(..)
            | Message::Goodbye { .. }
            | Message::IsMember { .. }
            | Message::Removed(_)
            | Message::FetchSnapshot { .. }
            | Message::ClusterVersion(_)
            | Message::Leading(_)
            | Message::ProcessEnds { .. }
            | Message::Report(_)
            | Message::Inventory(_)
            | Message::CloseTime(..)
            | Message::Connections(_)
            | Message::LogPositions(_)
            | Message::SnapshotGone { .. }
            | Message::DiskDelay(_)
            | Message::Unheard
            | Message::Handicaps(_)
            | Message::Colocate
            | Message::ClientStatuses(_) => true,
        };
        passes.then_some(message)
    }

    /// Whether a parcel may go to its receiver through a node, which may be the receiver itself.
    pub(crate) fn may_relay(&self, via: NodeId, parcel: &Parcel) -> bool {
        let may_see = |keyspace| self.may_see(via, keyspace) && self.may_see(parcel.to, keyspace);
        match &parcel.content {
            Content::Reset { .. } => true,
            Content::Counts(counts) => topics_pass(counts, may_see),
            Content::Published(bundle) => bundle.publications.iter().all(|it| may_see(it.keyspace)),
        }
    }
}

/// The name of a channel is often that of a key or a user.
fn topics_pass(counts: &[(Topic, u32)], may_see: impl Fn(KeyspaceId) -> bool) -> bool {
    counts.iter().all(|(topic, _)| may_see(topic.keyspace))
}

fn has_entries(message: &sterna_consensus::Message) -> bool {
    matches!(&message.body, Body::AppendEntries { entries, .. } if !entries.is_empty())
}

/// Leaves of an answer only what it says about the effect of its request.
fn redact(answer: &mut Answer) {
    let outcome = match answer {
        Answer::Done(outcome) | Answer::Timed(outcome, _) | Answer::Unconfirmed(outcome, _) => {
            outcome
        }
        Answer::NotLeader(_) | Answer::Fenced(_) | Answer::Waiting | Answer::ClockAhead => return,
    };

    // The home region leads a growth even from outside. It need not know at which key the copy stands.
    if let Outcome::Read(Data::Growth(data), _) = outcome
        && let GrowthData::Progress(progress) = &mut **data
    {
        progress.position = CopyPosition::default();
        return;
    }

    match outcome {
        Outcome::Read(Data::Purge(_), _)
        | Outcome::Replicated(_)
        | Outcome::Refused(_)
        | Outcome::NotYet
        | Outcome::Unavailable(_)
        | Outcome::Unknown
        | Outcome::Evaluated(TaskOutcome::SendAgain) => {}
        Outcome::Read(..) | Outcome::Denied(_) => {
            *outcome = Outcome::Refused(Refusal::KeyspaceElsewhere);
        }
        // These may have had an effect, so a refusal would be untrue.
        Outcome::Written(_) | Outcome::Evaluated(_) => *outcome = Outcome::Unknown,
    }
}
