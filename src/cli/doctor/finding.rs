//! One line of the doctor's report.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Severity {
    Ok,
    /// The cluster works, but worse than it could, or not for long.
    Warning,
    /// The node cannot do its work.
    Fault,
}

/// The result of a check, with advice if it is a problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// A part of this machine, or another node.
    subject: String,
    text: String,
}

impl Severity {
    pub(super) fn of(self, subject: &str, text: impl Into<String>) -> Finding {
        Finding {
            severity: self,
            subject: subject.to_owned(),
            text: text.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Ok => "ok",
            Severity::Warning => "WARNING",
            Severity::Fault => "FAULT",
        };
        write!(f, "{severity:<8} {:<15} {}", self.subject, self.text)
    }
}
