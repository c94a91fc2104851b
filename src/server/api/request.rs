//! The options of a request, with their defaults and limits.

use std::time::Duration;

use sterna_core::{Consistency, Operation, Request, Session, Wall, WhenBehind};
use sterna_placement::Keyspace;

use crate::node::SharedClientStatus;

use super::access::{Caller, Privilege};

/// Limit of timeouts and waits.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// Limit of times to live and of the staleness.
pub(crate) const DURATION_MAX: Duration = Duration::from_hours(24 * 3650);
/// Default timeout if the consistency level needs only this region.
const TIMEOUT_REGIONAL: Duration = Duration::from_secs(2);
/// Default timeout if the request needs other regions.
pub(super) const TIMEOUT_ALL_REGIONS: Duration = Duration::from_secs(10);
/// Default time that a read waits for changes from other regions.
const WAIT: Duration = Duration::from_secs(1);

/// The options of a request. `None` means the default.
#[derive(Debug)]
pub(crate) struct RequestOptions {
    /// The default is the keyspace's.
    pub(crate) consistency: Option<Consistency>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) session: Session,
    /// The read must include every write that any region accepted up to this long ago.
    pub(crate) staleness_max: Option<Duration>,
    /// How long a read waits for changes from other regions.
    pub(crate) wait: Option<Duration>,
    /// What to do if the changes from other regions do not arrive in time.
    pub(crate) when_behind: WhenBehind,
    pub(crate) names: &'static OptionNames,
}

/// What a protocol calls its options, for the advice in error messages.
#[derive(Debug)]
pub(crate) struct OptionNames {
    pub(crate) session: &'static str,
    pub(crate) staleness_max: &'static str,
    /// The option and value for the consistency level `regional`.
    pub(crate) regional: &'static str,
    /// The option for the causal context of a key with siblings.
    pub(crate) context: &'static str,
    pub(crate) idempotency_key: &'static str,
}

/// Who sends a request, its keyspace, and its options with all defaults.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) keyspace: &'a Keyspace,
    /// `None` means the keyspace's default.
    pub(crate) consistency: Option<Consistency>,
    pub(crate) timeout: Duration,
    pub(crate) session: Session,
    /// The read must include every write that any region accepted up to this time.
    pub(super) fresh_as_of: Option<Wall>,
    pub(super) wait: Duration,
    pub(super) when_behind: WhenBehind,
    pub(super) names: &'static OptionNames,
    /// Whether the client still waits, if its connection is watched for that.
    pub(crate) client: Option<&'a SharedClientStatus>,
}

impl<'a> RequestContext<'a> {
    pub(super) fn new(
        caller: &'a Caller,
        privilege: Privilege,
        keyspace: &'a Keyspace,
        options: RequestOptions,
        now: Wall,
    ) -> Self {
        let needs_others =
            options.consistency.unwrap_or(keyspace.consistency) == Consistency::AllRegions;
        let mut timeout = options.timeout.unwrap_or(if needs_others {
            TIMEOUT_ALL_REGIONS
        } else {
            TIMEOUT_REGIONAL
        });
        let wait = match options.wait {
            Some(wait) => wait,
            None if needs_others || privilege == Privilege::Write => timeout,
            None => WAIT,
        };
        // The wait for changes from other regions does not use up the timeout.
        if !options.session.is_empty() || options.staleness_max.is_some() {
            timeout += wait;
        }
        let fresh_as_of = options
            .staleness_max
            .map(|age| Wall(now.0.saturating_sub(micros(age))));
        Self {
            caller,
            keyspace,
            consistency: options.consistency,
            timeout,
            session: options.session,
            fresh_as_of,
            wait,
            when_behind: options.when_behind,
            names: options.names,
            client: None,
        }
    }

    /// The consistency level that the client has chosen, or else that of the keyspace.
    pub(super) fn level(&self) -> Consistency {
        self.consistency.unwrap_or(self.keyspace.consistency)
    }

    /// A copy with the consistency level `regional`.
    pub(super) fn regional(&self) -> Self {
        Self {
            consistency: Some(Consistency::Regional),
            ..self.clone()
        }
    }

    pub(super) fn to_request(&self, operation: Operation) -> Request {
        Request {
            region: None,
            keyspace: self.keyspace.id,
            operation,
            consistency: self.consistency,
            session: self.session.clone(),
            fresh_as_of: self.fresh_as_of,
            wait: self.wait,
            when_behind: self.when_behind,
        }
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
