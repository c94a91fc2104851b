//! What clients of tables ask for. Beside the accounts, they use a table whose items expire, one that they drop again and again, and one
//! whose items all regions write.

use fastrand::Rng;
use sterna_core::state::tables::{definition, item};
use sterna_core::tables::{ActionKind, ActionResult, StreamView};
use sterna_core::{COMMAND_MICROS_MAX, RegionId};
use sterna_tables::{Coordinator, Error, ErrorKind, Item, Partitions};
use sterna_test_support::bank::{self, Answer};
use sterna_test_support::history::SimResult;
use sterna_test_support::tables::{action, description, key, number};

use crate::layout::{TABLES, partitions_of};
use crate::simulation::{SECOND, Simulation};

use super::backup::back_up;
use super::streams::Seen;

pub(super) const CONTESTED: &str = "contested";
pub(super) const SESSIONS: &str = "sessions";
pub(super) const SCRATCH: &str = "scratch";
const EXPIRY_ATTRIBUTE: &str = "t";
/// A time that no clock of a run reaches, in seconds.
const DISTANT: u64 = 100_000_000;

#[derive(Clone, Debug)]
pub(super) enum Work {
    Bank(bank::Work),
    /// Puts a new item that expires at this second.
    PutSession(u64),
    PutScratch,
    DropScratch,
    /// Puts or deletes one of a few items.
    Contest,
    /// Reads on in a stream.
    Follow(Seen),
    /// Reads all accounts from the change feed.
    Backup,
}

impl Work {
    /// Work on the two tables that have no accounts.
    pub(super) fn draw_transient(rng: &mut Rng, now: u64) -> Self {
        match rng.u8(..10) {
            // Several regions delete an item long after its time. These are due within seconds all the same.
            0..4 => Self::PutSession((now - COMMAND_MICROS_MAX) / SECOND + 2 - rng.u64(..10)),
            4..6 => Self::PutSession(DISTANT),
            6..9 => Self::PutScratch,
            _ => Self::DropScratch,
        }
    }

    pub(super) async fn run(
        &self,
        coordinator: &Coordinator<'_>,
        partitions: &dyn Partitions,
        group: RegionId,
        call: u64,
    ) -> Result<Answer, Error> {
        match self {
            Self::Bank(work) => work.run(coordinator, group, call).await,
            Self::PutSession(expiry) => put(coordinator, SESSIONS, call, Some(*expiry)).await,
            Self::Contest => {
                put(
                    coordinator,
                    CONTESTED,
                    call % 7,
                    (!call.is_multiple_of(4)).then_some(DISTANT + call),
                )
                .await
            }
            Self::Follow(seen) => seen.read_on(coordinator, call).await,
            Self::Backup => back_up(partitions, group).await,
            Self::PutScratch => put(coordinator, SCRATCH, call, Some(DISTANT)).await,
            Self::DropScratch => {
                coordinator.drop_table(SCRATCH, |_| Ok(true)).await?;
                Ok(Answer::Done)
            }
        }
    }

    /// Whether another client's drop explains an error.
    pub(super) fn has_met_drop(&self, error: &Error) -> bool {
        matches!(self, Self::PutScratch | Self::DropScratch)
            && matches!(
                error.kind,
                ErrorKind::ResourceNotFound | ErrorKind::ResourceInUse
            )
    }
}

/// Without an expiry, it deletes the item. Creates the table instead, if there is none.
async fn put(
    coordinator: &Coordinator<'_>,
    name: &str,
    call: u64,
    expiry: Option<u64>,
) -> Result<Answer, Error> {
    let table = match coordinator.table(name).await {
        Err(error) if error.kind == ErrorKind::ResourceNotFound => {
            let mut expiring = description();
            expiring.time_to_live = Some(EXPIRY_ATTRIBUTE.to_owned());
            expiring.stream = Some(StreamView::NewAndOldImages);
            coordinator
                .define(name, &|present| {
                    Ok(present.unwrap_or_else(|| expiring.clone()))
                })
                .await?;
            return Ok(Answer::Done);
        }
        found => found?,
    };

    let mut item = key_of(call);
    let kind = expiry.map_or(ActionKind::Delete, |expiry| {
        item.insert(EXPIRY_ATTRIBUTE.to_owned(), number(expiry));
        ActionKind::Put(item.encode())
    });
    let put = action(&table, &item, kind, String::new())?;
    match coordinator.write(vec![put], None).await?.as_slice() {
        [ActionResult::Done { .. }] => Ok(Answer::Booked),
        results => Err(Error::validation(format!("a put ends with {results:?}"))),
    }
}

fn key_of(call: u64) -> Item {
    key(call.cast_signed(), 0)
}

impl Simulation {
    /// Checks, after the last sweep, that exactly those acknowledged sessions are stored whose time has not come.
    pub(crate) fn check_sessions(&mut self) -> SimResult {
        for (call, expiry) in std::mem::take(&mut self.tables.sessions) {
            match (self.has_session(call)?, expiry == DISTANT) {
                (true, true) => self.count("kept items"),
                (false, false) => self.count("expired items"),
                (true, false) => return Err(format!("the item of call {call} does not expire")),
                (false, true) => return Err(format!("the item of call {call} is lost")),
            }
        }
        Ok(())
    }

    fn has_session(&self, call: u64) -> SimResult<bool> {
        let key = description()
            .key
            .of_item(&key_of(call))
            .map_err(|error| format!("{error:?}"))?;
        for partition in partitions_of(&self.layout, TABLES) {
            let disk = &self
                .holder(partition)
                .ok_or("no replica has the tables")?
                .disk;
            let stored = definition(partition, SESSIONS, disk)
                .and_then(|it| item(partition, &key.record(&it.table), disk));
            if stored.map_err(|error| error.to_string())?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
