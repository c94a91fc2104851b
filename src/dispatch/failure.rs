//! Why an attempt has no replies, and what its client is told.

use std::borrow::Cow;

use sterna_core::evaluation::{Reply, TaskOutcome};
use sterna_core::{Outcome, Unavailable};
use sterna_wire::resp;

/// Why an attempt has no replies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// What follows from it.
    pub kind: FailureKind,
    /// The cause, and what to do.
    pub message: Cow<'static, str>,
}

/// Except after [`FailureKind::Unknown`], the attempt had no effect and never will.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// No leader has served it.
    Unavailable,
    /// The node has too much to do.
    Overloaded,
    /// The region lacks data, or a read has got no answer.
    NotYet,
    /// It may have had an effect.
    Unknown,
    /// Another attempt would fail, too. The client's error begins with this word.
    Refused(&'static str),
}

impl FailureKind {
    /// The kind of an outcome that has no replies.
    pub fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Unavailable(Unavailable::Overloaded) => Self::Overloaded,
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

    /// Whether nothing was done, and another attempt may succeed.
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::Unavailable | Self::Overloaded | Self::NotYet)
    }
}

impl Failure {
    /// The text of the error: a word that command batches know, and what to do.
    pub fn text(&self) -> String {
        let word = match self.kind {
            FailureKind::Unknown => {
                return "UNKNOWN the command may have taken effect: read on this connection before you repeat it".into();
            }
            // Libraries repeat commands by themselves after these two.
            FailureKind::Unavailable => "LOADING",
            FailureKind::Overloaded | FailureKind::NotYet => "TRYAGAIN",
            FailureKind::Refused(word) => word,
        };
        format!("{word} {}", self.message)
    }
}

/// The replies to the first statements of a command batch. There are none if it must be sent again.
///
/// # Errors
/// The outcome itself, if it is not that of an evaluated command batch.
pub fn replies_of(outcome: Outcome) -> Result<Vec<Reply>, Box<Outcome>> {
    if let Outcome::Evaluated(TaskOutcome::Replies(replies)) = outcome {
        return Ok(replies);
    }
    if let Outcome::Evaluated(TaskOutcome::Resp(bytes)) = &outcome {
        let mut rest = bytes.clone();
        let replies = std::iter::from_fn(|| resp::decode(&mut rest)).collect();
        if rest.is_empty() {
            return Ok(replies);
        }
    }
    if outcome == Outcome::Evaluated(TaskOutcome::SendAgain) {
        return Ok(Vec::new());
    }
    Err(Box::new(outcome))
}
