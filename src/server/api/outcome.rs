//! Turns the outcome of an operation into the error that the client gets.

use sterna_core::evaluation::{KeyAnswer, KeyError, TaskOutcome};
use sterna_core::node::View;
use sterna_core::{
    Condition, Consistency, Denied, Limits, Outcome, Refusal, RegionId, Unavailable, Write, WriteOp,
};
use sterna_placement::{Keyspace, Topology};

use crate::metrics::OutcomeLabel;
use crate::node::lost_data_advice;

use super::error::{Error, ErrorKind};
use super::request::{OptionNames, RequestContext};
use super::sizes::{key_too_long, too_many_elements, value_too_long};

/// The kinds of writes whose errors need different advice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteKind {
    /// A write that is safe to retry.
    Idempotent,
    /// A write that requires the key to have no value.
    IfAbsent,
    /// An addition to counters with an `Idempotency-Key`.
    AddOnce,
    /// An addition to counters that counts each time it is sent.
    Add,
}

impl WriteKind {
    pub(super) fn of(write: &Write) -> Self {
        let adds = match &write.op {
            WriteOp::Add(_) => true,
            WriteOp::ChangeMap { add, .. } => !add.is_empty(),
            WriteOp::Put { .. }
            | WriteOp::Delete { .. }
            | WriteOp::ResetCounter
            | WriteOp::ChangeSet { .. }
            | WriteOp::Clear(_)
            | WriteOp::Change(_)
            | WriteOp::Update(_)
            | WriteOp::LifecycleUpdate(..)
            | WriteOp::CausalUpdate(..)
            | WriteOp::DependentUpdate(..)
            | WriteOp::PatchedUpdate(..)
            | WriteOp::Edit(_)
            | WriteOp::Tables(_)
            | WriteOp::SetCounter(..)
            | WriteOp::PutSiblings { .. }
            | WriteOp::Flush(_) => false,
        };
        match (adds, write.condition) {
            (true, _) if write.idempotency.is_some() => Self::AddOnce,
            (true, _) => Self::Add,
            (false, Some(Condition::Absent)) => Self::IfAbsent,
            (false, Some(Condition::Matches(_)) | None) => Self::Idempotent,
        }
    }

    /// Replaces the message where this kind of write needs other advice.
    pub(super) fn advise(self, error: Error, outcome: &Outcome, names: &OptionNames) -> Error {
        let repeat = names.idempotency_key;
        let message = match (outcome, self) {
            (Outcome::Unknown, Self::AddOnce) => {
                format!("the write may be seen later: repeat it only with the same {repeat}").into()
            }
            (Outcome::Unknown, Self::Add) => format!(
                "the write may be seen later, and repeating it may count twice, even after a read: always add with an {repeat}"
            )
            .into(),
            (Outcome::Denied(Denied::Condition(_)), Self::IfAbsent) => {
                "nothing was written: there is already a value; read it and decide again".into()
            }
            _ => return error,
        };
        Error { message, ..error }
    }
}

/// Converts the outcome of a failed operation into an error. `here` is this node's region.
pub(super) fn outcome_error(
    outcome: &Outcome,
    request: &RequestContext<'_>,
    topology: &Topology,
    here: RegionId,
) -> Error {
    let limits = &topology.limits;
    match outcome {
        Outcome::Refused(Refusal::KeyspaceElsewhere)
            if request.keyspace.regions.contains(&here) =>
        {
            Error::new(
                ErrorKind::KeyspaceElsewhere,
                "this node accepts no writes to the keyspace: it runs with --export-only, or the keyspace is leaving its region. Ask a \
             node of another region",
            )
        }
        Outcome::Refused(refusal) => refused(*refusal, request, topology),
        // The `ETag` of a Redis key is a hash of only its value, against which a client could test guesses.
        Outcome::Denied(Denied::Condition(_)) if !request.caller.may_read() => {
            denied(Denied::Condition(None), request.names, limits)
        }
        Outcome::Denied(denied) => self::denied(*denied, request.names, limits),
        Outcome::NotYet => not_yet(request, region_name(topology, here)),
        Outcome::Written(_)
        | Outcome::Read(..)
        | Outcome::Replicated(_)
        | Outcome::Unavailable(_)
        | Outcome::Unknown
        | Outcome::Evaluated(_) => plain_error(outcome),
    }
}

/// Changes that the request must see have not arrived.
fn not_yet(request: &RequestContext<'_>, here: &str) -> Error {
    let names = request.names;
    let consistency = request.consistency.unwrap_or(request.keyspace.consistency);
    let how = if consistency == Consistency::AllRegions {
        format!("with {}", names.regional)
    } else if !request.session.is_empty() {
        format!("without {}", names.session)
    } else if request.fresh_as_of.is_some() {
        format!("without {}", names.staleness_max)
    } else {
        return plain_error(&Outcome::NotYet);
    };
    Error::new(
        ErrorKind::NotYet,
        format!(
            "{here} has not yet received all changes that this request must see: try again, or wait longer. If another region is \
             lost, go on {how}: you then see what has arrived in {here}"
        ),
    )
}

fn denied(denied: Denied, names: &OptionNames, limits: &Limits) -> Error {
    match denied {
        Denied::Condition(etag) => Error {
            etag,
            ..Error::new(
                ErrorKind::ConditionFailed,
                "nothing was written: the value does not match the condition; read it and decide again",
            )
        },
        Denied::Siblings => Error::new(
            ErrorKind::TooManySiblings,
            format!(
                "nothing was written: the key would have more than {} concurrent values, or too many bytes of them; \
                 read it, and write with its {}",
                limits.siblings_max, names.context
            ),
        ),
        Denied::CounterRange => Error::new(
            ErrorKind::CounterRange,
            "nothing was added: this region's part of the counter would exceed a signed 64-bit integer; add less",
        ),
        Denied::OtherWrite => Error::new(
            ErrorKind::IdempotencyKeyReused,
            format!(
                "nothing was written: this {} belongs to another change; use a new one for each change, and the same \
                 only to repeat it",
                names.idempotency_key
            ),
        ),
    }
}

fn refused(refusal: Refusal, request: &RequestContext<'_>, topology: &Topology) -> Error {
    let limits = &topology.limits;
    match refusal {
        Refusal::NoKeyspace => Error::new(
            ErrorKind::NoKeyspace,
            "the node does not know this keyspace: it was dropped, or the nodes do not have the same topology yet",
        ),
        Refusal::KeyspaceElsewhere => {
            let ids = request.keyspace.regions.iter();
            let names: Vec<&str> = ids.map(|id| region_name(topology, *id)).collect();
            let message = format!(
                "the keyspace is not stored in this region: ask a node of {}",
                names.join(", ")
            );
            Error::new(ErrorKind::KeyspaceElsewhere, message)
        }
        Refusal::KeySize => key_too_long(limits),
        Refusal::ValueSize
            if request.keyspace.is_strong
                && limits.value_bytes_max > Limits::STRONG_WRITE_BYTES_MAX =>
        {
            Error::new(
                ErrorKind::ValueSize,
                format!(
                    "a write to a strong keyspace may have at most {} bytes, with its key",
                    Limits::STRONG_WRITE_BYTES_MAX
                ),
            )
        }
        Refusal::ValueSize => value_too_long(limits),
        Refusal::TooManyParts => too_many_elements(limits),
        Refusal::Consistency => Error::new(
            ErrorKind::BadLevel,
            "conditions are checked within one region: use `regional` instead of `all_regions`",
        ),
        Refusal::MergePolicy => Error::new(
            ErrorKind::Unsupported,
            "the nodes do not agree whether this keyspace is for Redis clients: check that all have the same topology file",
        ),
        Refusal::SessionAhead => Error::new(
            ErrorKind::BadSession,
            format!(
                "the session is too far ahead of this node's clock: start a new one, without {}",
                request.names.session
            ),
        ),
    }
}

/// The error when no leader of a strong keyspace answered. It names the regions in which no node is reachable.
pub(super) fn no_majority(keyspace: &Keyspace, topology: &Topology, view: &View) -> Error {
    let regions = keyspace
        .regions
        .iter()
        .filter_map(|id| topology.region(*id));
    let silent = regions.filter(|it| it.nodes.iter().all(|node| view.silent.contains(&node.id)));
    let names: Vec<&str> = silent.map(|region| region.name.as_str()).collect();
    let why = if names.is_empty() {
        "If this persists, see `sterna status`".to_owned()
    } else {
        format!("This node hears nothing from {}", names.join(" and "))
    };
    let message = format!(
        "nothing happened: the strong keyspace `{}` needs a majority of its replicas in all its regions, and no leader answered in \
         time. {why}",
        keyspace.name
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// The error for a keyspace that waits for its lost data. `None` if it does not.
pub(super) fn lost_data(
    keyspace: &Keyspace,
    view: &View,
    topology: &Topology,
    here: RegionId,
) -> Option<Error> {
    let is_waiting = view
        .without_data
        .iter()
        .any(|it| it.keyspace == keyspace.id);
    is_waiting.then(|| {
        let message = format!(
            "nothing happened: {}",
            lost_data_advice(&keyspace.name, region_name(topology, here))
        );
        Error::new(ErrorKind::Unavailable, message)
    })
}

/// The label of an outcome in metrics.
pub(super) fn outcome_label(outcome: &Outcome) -> OutcomeLabel {
    if let Outcome::Evaluated(TaskOutcome::Key(answer, _)) = outcome
        && let KeyAnswer::Failed(why) = &**answer
    {
        return if matches!(why, KeyError::Full(_) | KeyError::DiskFull) {
            OutcomeLabel::Unavailable
        } else {
            OutcomeLabel::Refused
        };
    }
    match outcome {
        Outcome::Written(_)
        | Outcome::Read(..)
        | Outcome::Replicated(_)
        | Outcome::Evaluated(_) => OutcomeLabel::Ok,
        Outcome::Refused(_) | Outcome::Denied(_) => OutcomeLabel::Refused,
        Outcome::Unavailable(Unavailable::Overloaded) => OutcomeLabel::Overloaded,
        Outcome::NotYet | Outcome::Unavailable(_) => OutcomeLabel::Unavailable,
        Outcome::Unknown => OutcomeLabel::Unknown,
    }
}

/// The error for an outcome whose text does not depend on the request.
pub(super) fn plain_error(outcome: &Outcome) -> Error {
    match outcome {
        Outcome::NotYet => Error::new(
            ErrorKind::NotYet,
            "this region has not received all changes that the request must see: try again, wait longer, or use the region that wrote them",
        ),
        Outcome::Unavailable(reason) => unavailable(*reason),
        Outcome::Unknown => Error::new(
            ErrorKind::UnknownOutcome,
            "the write may be seen later, even after a read: write again, with a condition if only one attempt may succeed",
        ),
        Outcome::Written(_)
        | Outcome::Read(..)
        | Outcome::Replicated(_)
        | Outcome::Refused(_)
        | Outcome::Denied(_)
        | Outcome::Evaluated(_) => Error::wrong_answer(),
    }
}

pub(super) fn unavailable(reason: Unavailable) -> Error {
    let message = match reason {
        Unavailable::NoLeader => {
            "nothing happened: no leader answered in time. If this persists, too few replicas of the partition are up in this region"
        }
        Unavailable::Region => {
            "nothing happened: another region cannot be reached; try again, or use the consistency level `regional`"
        }
        Unavailable::Stopping => {
            "nothing happened: this node is stopping; use another node of the region"
        }
        Unavailable::DiskFull => {
            "nothing was written: the disk of the partition's leader has less free space than `disk_low_bytes`"
        }
        Unavailable::Growing => {
            let message = "nothing happened: the keyspace is switching to more partitions; try again. If this persists, see `sterna topology status`";
            return Error::new(ErrorKind::Switching, message);
        }
        Unavailable::Damaged => {
            "nothing happened: the data on the node's disk is damaged; try again"
        }
        Unavailable::Overloaded => {
            let message = "nothing happened: too many requests are in flight at this node, or wait for the disks, for room in a full cache or for a large key; try again in a second, and send less if this lasts";
            return Error::new(ErrorKind::Overloaded, message);
        }
    };
    Error::new(ErrorKind::Unavailable, message)
}

/// The name of a region; `unknown` if it has left the cluster.
pub(crate) fn region_name(topology: &Topology, id: RegionId) -> &str {
    topology.region_name(id).unwrap_or("unknown")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RedisStats;

    /// After a write, a Redis connection gets these messages with the code `ERR`.
    #[test]
    fn metrics_recognise_an_outage_by_its_message() {
        use Unavailable::{Damaged, DiskFull, NoLeader, Overloaded, Region, Stopping};
        let outages =
            [NoLeader, Region, Stopping, DiskFull, Damaged, Overloaded].map(Outcome::Unavailable);
        for outcome in outages.iter().chain([&Outcome::NotYet]) {
            let errors = RedisStats::default().errors;
            errors.count(format!("ERR {}", plain_error(outcome).message).as_bytes());
            assert_eq!(errors.failures(), 1, "{outcome:?}");
        }
    }
}
