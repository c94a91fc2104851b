//! A client of one region and protocol. It writes its own ledger, reads all ledgers, and panics if a reply breaks a guarantee.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::ledger::{Ledger, Outcome, Protocol};
use super::long_run_duration;
use crate::crash::redis_keys::request;
use crate::harness::{HttpClient, ProcessCluster, RedisClient, setting};

/// The mean pause between two transactions. A short run should end soon, and a long one should leave the processors to other work.
const SHORT_RUN_PACE_MS: u64 = 200;
const LONG_RUN_PACE_MS: u64 = 1_000;
/// With so many random bytes in each transaction, a backlog takes a while on a thin link.
const PADDING_BYTES: usize = 1_000;
/// After this time, a region that began empty serves clients even if it is still torn.
const FILL_WAIT: Duration = Duration::from_secs(30);

/// A position for each ledger. That of a missing ledger is 0.
#[derive(Clone, Debug, Default)]
pub(super) struct Positions(pub(super) BTreeMap<Ledger, u64>);

/// What the clients and the test tell each other.
#[derive(Default)]
pub(super) struct Shared {
    /// The clients that run, by their ledgers. A client stops when its entry is removed.
    pub(super) progress: BTreeMap<Ledger, Progress>,
    /// What every region must show sooner or later.
    pub(super) required: Positions,
    /// Sessions from before this time may miss writes.
    pub(super) sessions_excused_until: Option<Instant>,
}

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// What the client has read, or written with an acknowledgement.
    pub(super) positions: Positions,
    /// How many sessions of other regions it has continued.
    pub(super) continued_sessions: u64,
    pub(super) last_error: Option<String>,
    session: Option<Session>,
}

/// A session token, and what its client had read and written when it got the token.
#[derive(Clone)]
struct Session {
    token: String,
    owner: Ledger,
    positions: Positions,
    issued_at: Instant,
}

pub(super) struct LedgerClient {
    ledger: Ledger,
    address: String,
    http_address: String,
    shared: Arc<Mutex<Shared>>,
    progress: Progress,
    /// The last transaction that may have taken effect.
    position_max: u64,
    /// What the sessions that it has continued entitle it to read.
    session_positions: Positions,
    /// It keeps a token until its region accepts it, because a region that lags would never accept the newest.
    pending_session: Option<Session>,
    /// When its region began empty, until that is ready and not torn.
    filling_since: Option<Instant>,
    rng: Rng,
}

impl Positions {
    pub(super) fn of(&self, ledger: &Ledger) -> u64 {
        self.0.get(ledger).copied().unwrap_or(0)
    }

    pub(super) fn raise_to(&mut self, other: &Self) {
        for (ledger, position) in &other.0 {
            self.0
                .insert(ledger.clone(), self.of(ledger).max(*position));
        }
    }

    /// The ledgers of a protocol in which `other` is further.
    pub(super) fn behind(&self, other: &Self, protocol: Protocol) -> Vec<Ledger> {
        let ledgers = other.0.keys().filter(|it| it.protocol == protocol);
        ledgers
            .filter(|it| self.of(it) < other.of(it))
            .cloned()
            .collect()
    }
}

impl LedgerClient {
    pub(super) fn new(
        cluster: &ProcessCluster,
        node: &str,
        ledger: Ledger,
        shared: Arc<Mutex<Shared>>,
        rng: Rng,
    ) -> Self {
        Self {
            address: ledger.protocol.address(cluster, node),
            http_address: cluster.endpoint(node),
            ledger,
            shared,
            progress: Progress::default(),
            position_max: 0,
            session_positions: Positions::default(),
            pending_session: None,
            filling_since: Some(Instant::now()),
            rng,
        }
    }

    /// Runs until it is stopped. Returns what it has read and written.
    pub(super) fn run(mut self) -> Positions {
        let default_ms = long_run_duration().map_or(SHORT_RUN_PACE_MS, |_| LONG_RUN_PACE_MS);
        let pace_ms = setting("STERNA_CHAOS_PACE_MS").unwrap_or(default_ms);

        loop {
            self.progress.last_error = self.step().err().map(|error| error.to_string());
            match self.shared.lock().unwrap().progress.get_mut(&self.ledger) {
                Some(progress) => progress.clone_from(&self.progress),
                None => return self.progress.positions,
            }
            thread::park_timeout(Duration::from_millis(
                self.rng.u64(pace_ms / 2..=pace_ms * 3 / 2),
            ));
        }
    }

    fn step(&mut self) -> io::Result<()> {
        if self.filling_since.is_some() && self.is_filled()? {
            self.filling_since = None;
        }
        self.write()?;

        // DynamoDB's protocol has no sessions.
        let mut session_result = Ok(());
        if self.ledger.protocol == Protocol::Redis {
            if self.rng.u8(0..4) > 0 {
                session_result = self.offer_session().and_then(|()| self.continue_session());
            }
            if self.rng.bool() {
                // All regions send these commands for the same keys, which may have any type.
                drop(RedisClient::try_call(
                    &self.address,
                    &request(&mut self.rng),
                ));
            }
        }

        for ledger in self.ledgers_to_read() {
            self.read(&ledger)?;
        }
        session_result
    }

    fn is_filled(&self) -> io::Result<bool> {
        let mut client = HttpClient::connect(&self.http_address)?;
        if client.try_send("GET /readyz", "")?.status != 200 {
            return Ok(false);
        }

        let metrics = client.try_send("GET /metrics", "")?.body;
        let mut torn = metrics
            .lines()
            .filter(|line| line.starts_with("sterna_replication_torn_partitions"));
        Ok(torn.all(|line| line.ends_with(" 0")))
    }

    fn write(&mut self) -> io::Result<()> {
        let number = self.progress.positions.of(&self.ledger) + 1;
        let padding = String::from_iter((0..PADDING_BYTES).map(|_| self.rng.alphanumeric()));

        match self.ledger.write(&self.address, number, &padding) {
            Ok(Outcome::Acknowledged) => {
                self.position_max = number;
                self.progress
                    .positions
                    .0
                    .insert(self.ledger.clone(), number);
                Ok(())
            }
            Ok(Outcome::Failed(reason)) => {
                // Perhaps the ledger is not at the position that this client knows.
                self.read(&self.ledger.clone())?;
                Err(io::Error::other(reason))
            }
            Err(error) => {
                self.position_max = number;
                Err(error)
            }
        }
    }

    /// The ledgers in which it expects news, or else a random one that is being written.
    fn ledgers_to_read(&mut self) -> Vec<Ledger> {
        let shared = self.shared.lock().unwrap();
        let protocol = self.ledger.protocol;
        let mut expected = shared.required.clone();
        expected.raise_to(&self.session_positions);

        let mut ledgers = self.progress.positions.behind(&expected, protocol);
        if ledgers.is_empty() {
            let active =
                Vec::from_iter(shared.progress.keys().filter(|it| it.protocol == protocol));
            ledgers.extend(self.rng.choice(active).cloned());
        }
        ledgers
    }

    fn read(&mut self, ledger: &Ledger) -> io::Result<()> {
        let snapshot = ledger.read(&self.address)?;
        if self
            .filling_since
            .is_some_and(|time| time.elapsed() > FILL_WAIT)
        {
            return Err(io::Error::other("the region is still torn"));
        }

        let position = snapshot.position;
        let read = format!("{} reads {ledger:?} at {position}", self.ledger.name);
        assert_eq!(
            snapshot.contents, snapshot.expected,
            "W1, R3, T3, P4 or P6: {read}"
        );

        let earlier = self.progress.positions.of(ledger);
        assert!(position >= earlier, "P1 or P2: {read}, after {earlier}");

        let promised = self.session_positions.of(ledger);
        assert!(
            position >= promised,
            "W2: {read}, with a session that had {promised}"
        );

        let is_possible = *ledger != self.ledger || position <= self.position_max;
        assert!(is_possible, "P5: {read}, but that transaction has failed");

        self.progress.positions.0.insert(ledger.clone(), position);
        Ok(())
    }

    /// Gets a token for the clients of other regions.
    fn offer_session(&mut self) -> io::Result<()> {
        // A token covers the writes of other regions only if its connection has read them.
        let issued_at = Instant::now();
        let mut client = RedisClient::try_connect(&self.address)?;
        client.try_last("GET total")?;

        self.progress.session = Some(Session {
            token: client.try_last("STERNA.SESSION")?,
            owner: self.ledger.clone(),
            positions: self.progress.positions.clone(),
            issued_at,
        });
        Ok(())
    }

    fn continue_session(&mut self) -> io::Result<()> {
        let Some(session) = self
            .pending_session
            .take()
            .or_else(|| self.choose_session())
        else {
            return Ok(());
        };
        let reply = RedisClient::try_call(
            &self.address,
            &format!("STERNA.SESSION {} 50", session.token),
        );

        // The writes of the session may have been lost with its region.
        let shared = self.shared.lock().unwrap();
        if !shared.progress.contains_key(&session.owner) {
            return Ok(());
        }
        if let Err(error) = reply {
            let error = format!(
                "the session {} of {}: {error}",
                session.token, session.owner.name
            );
            self.pending_session = Some(session);
            return Err(io::Error::other(error));
        }

        self.progress.continued_sessions += 1;
        if shared
            .sessions_excused_until
            .is_none_or(|time| session.issued_at > time)
        {
            self.session_positions.raise_to(&session.positions);
        }
        Ok(())
    }

    fn choose_session(&mut self) -> Option<Session> {
        let shared = self.shared.lock().unwrap();
        let sessions = shared
            .progress
            .values()
            .filter_map(|it| it.session.as_ref());
        let foreign = Vec::from_iter(sessions.filter(|it| it.owner != self.ledger));
        self.rng.choice(foreign).cloned()
    }
}
