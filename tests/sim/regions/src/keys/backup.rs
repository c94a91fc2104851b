//! A backup: lines of the change feed, which are restored to an empty region.

use std::collections::BTreeMap;
use std::convert::Infallible;

use fastrand::Rng;
use sterna_consensus::Position;
use sterna_core::evaluation::EvalRound;
use sterna_core::state::{KeyTime, feed_with_cursor};
use sterna_core::{
    CLUSTER_VERSION, Command, CursorQuery, FeedAnswer, FeedCursor, FeedExpiry, FeedPosition,
    FeedQuery, Memory, Origin, RegionId, StateMachine, Timestamp, Wall,
};
use sterna_evaluator::{Evaluator, change_record_of, commands_of, compaction};
use sterna_wire::change_record::{Change, ChangeRecord};

use crate::network::{SimResult, records, rules, text};
use crate::reader::change_bytes_max;

use super::client::{self, Kind, PARTITION};

#[derive(Debug)]
pub(super) struct Backup {
    expiry: FeedExpiry,
    position: FeedPosition,
    cursor: FeedCursor,
    lines: Vec<ChangeRecord>,
}

impl Backup {
    pub(super) fn new(expiry: FeedExpiry) -> Self {
        Self {
            expiry,
            position: FeedPosition::START,
            cursor: FeedCursor::default(),
            lines: Vec::new(),
        }
    }

    /// Reads a page, if the region has what was read before. Returns whether the backup is current.
    pub(super) fn read(&mut self, store: &Memory, now: Wall, rng: &mut Rng) -> SimResult<bool> {
        let query = FeedQuery {
            position: self.position.clone(),
            prefix: bytes::Bytes::new(),
            limit: rng.usize(1..60),
            bytes_max: 10_000,
            visits_max: rng.usize(1..60),
        };
        let query = CursorQuery {
            query,
            cursor: self.cursor.clone(),
            expiry: self.expiry,
            change_bytes_max: change_bytes_max(rng),
        };

        let store = &records(PARTITION, store)?;
        let (answer, cursor) = feed_with_cursor(PARTITION, 1, query, now, store).map_err(text)?;
        match answer {
            FeedAnswer::Page(page) => {
                let items = page.items.into_iter();
                let lines = items.filter_map(|(key, shown)| change_record_of(&key, shown));
                self.lines.extend(lines);
                self.position = page.next;
                self.cursor = cursor;
                return Ok(page.is_current);
            }
            FeedAnswer::Lost => *self = Self::new(self.expiry),
            FeedAnswer::Behind => {}
        }
        Ok(false)
    }

    /// Reads what it lacks from a region, and checks that a restore shows what clients see there.
    pub(super) fn check(&mut self, store: &Memory, time: KeyTime, rng: &mut Rng) -> SimResult {
        let now = time.now;
        let restored = self.restored(store, now, rng)?;
        let what = format!("K1: from a backup with expiry={:?}", self.expiry);
        client::compare(
            &client::stored(store, time)?,
            &client::stored(&restored, KeyTime { now, closed: now })?,
            &what,
        )
    }

    /// Reads what it lacks from a region, and restores all of it.
    pub(super) fn restored(
        &mut self,
        store: &Memory,
        now: Wall,
        rng: &mut Rng,
    ) -> SimResult<Memory> {
        let mut pages = 0..10_000;
        while !self.read(store, now, rng)? {
            pages.next().ok_or("the change feed does not end")?;
        }
        let mut marks = BTreeMap::new();
        marks.extend(
            (1..)
                .zip(&self.lines)
                .map(|(number, line)| compaction::mark(number, line)),
        );
        let last = |subject| Ok::<_, Infallible>(marks.get(&subject).copied());
        // As with `?ttl=none`, which must never remove a time to live that the key really has.
        let undoes_default = rng.bool();
        let mut commands = Vec::new();
        for (number, line) in (1..).zip(&self.lines) {
            let Ok(Some(line)) = compaction::surviving(number, line.clone(), last) else {
                continue;
            };
            let found = commands_of(&line, now);
            commands.extend(found.map_err(|why| format!("K1: {line:?} is refused: {why}"))?);
            if undoes_default && matches!(line.change, Change::Put { expires: None, .. }) {
                commands.push(vec!["PERSIST".into(), line.key]);
            }
        }
        let (region, mut store) = (RegionId(9), Memory::default());
        let time = KeyTime { now, closed: now };
        let round = EvalRound {
            tasks: vec![client::batch(commands, Kind::Pipeline)],
            ..client::round(region, time)
        };
        let evaluation = client::evaluate(&mut Evaluator::default(), 1, round, &store)?;
        let origin = Origin {
            region,
            incarnation: 1,
        };
        let log = [
            Command::StartIncarnation { origin },
            Command::Raise {
                cluster_version: CLUSTER_VERSION,
            },
            Command::Write {
                clock: Timestamp::ZERO,
                rules: rules(false),
                writes: evaluation.writes,
            },
        ];
        let mut machine = StateMachine::open(PARTITION, 1, &store).map_err(text)?;
        for (index, command) in (1..).zip(&log) {
            let at = Position { term: 1, index };
            machine.apply(at, command, &mut store).map_err(text)?;
        }
        machine.save(&mut store);
        Ok(store)
    }
}
