//! Failures of attempts, and their error replies.

use std::borrow::Cow;

use sterna_core::evaluation::{Reply, TaskOutcome};
use sterna_core::{Outcome, Unavailable};

/// Why an attempt failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// Decides whether a retry is safe.
    pub kind: FailureKind,
    /// The cause, and advice for the user.
    pub message: Cow<'static, str>,
}

/// The class of a failure. Except after [`FailureKind::Unknown`], the attempt had no effect and never will.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// No leader served the attempt.
    Unavailable,
    /// The keyspace switches to more partitions.
    Switching,
    /// The node is overloaded.
    Overloaded,
    /// The region has not caught up, or a read timed out.
    NotYet,
    /// The attempt may have had an effect.
    Unknown,
    /// A retry would fail, too. Holds the error code, such as `NOPERM`.
    Refused(&'static str),
}

impl FailureKind {
    /// Classifies an outcome that has no replies.
    pub fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Unavailable(Unavailable::Overloaded) => Self::Overloaded,
            Outcome::Unavailable(Unavailable::Growing) => Self::Switching,
            Outcome::Unavailable(_) => Self::Unavailable,
            Outcome::NotYet => Self::NotYet,
            Outcome::Unknown => Self::Unknown,
            Outcome::Refused(_)
            | Outcome::Denied(_)
            | Outcome::Written(_)
            | Outcome::Read(..)
            | Outcome::Replicated(_)
            | Outcome::Evaluated(_) => Self::Refused("ERR"),
        }
    }

    /// Whether the attempt had no effect, and a retry may succeed.
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::Unavailable | Self::Switching | Self::Overloaded | Self::NotYet
        )
    }
}

impl Failure {
    /// The text of the error reply: an error code, then the message.
    pub fn text(&self) -> String {
        let word = match self.kind {
            FailureKind::Unknown => {
                return "UNKNOWN the command may have taken effect: read on this connection before you repeat it".into();
            }
            // Client libraries retry automatically after these two codes.
            FailureKind::Unavailable | FailureKind::Switching => "LOADING",
            FailureKind::Overloaded | FailureKind::NotYet => "TRYAGAIN",
            FailureKind::Refused(word) => word,
        };
        format!("{word} {}", self.message)
    }
}

/// Extracts the replies to a prefix of a batch's statements. The list is empty if the batch must be sent again.
///
/// # Errors
/// The outcome itself, if it is not that of an evaluated command batch.
pub fn replies_of(outcome: Outcome) -> Result<Vec<Reply>, Box<Outcome>> {
    if let Outcome::Evaluated(TaskOutcome::Replies(replies)) = outcome {
        return Ok(replies);
    }
    if outcome == Outcome::Evaluated(TaskOutcome::SendAgain) {
        return Ok(Vec::new());
    }
    Err(Box::new(outcome))
}
