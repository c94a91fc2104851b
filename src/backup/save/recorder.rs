//! Reads the feeds of all keyspaces after a backup, and collects their changes for the next segment.
//!
//! A feed has states, not history, so only the states that were read can be restored. Each keyspace is read by itself: one that is
//! unavailable does not hold up the others.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use sterna_client::Client;
use sterna_command::merge_policy::policy_of;
use sterna_command::{CommandError, Result};
use sterna_core::{Consistency, Wall};
use sterna_placement::MergePolicy;
use sterna_transfer::feed::{Feed, START, find_keyspace, has_distributed_transactions, nodes};
use sterna_wire::json::Status;
use sterna_wire::{header, millis};
use tokio::time::{Instant, sleep, sleep_until};

use super::confined::Confinement;
use super::last_writes::{self, Answer, CONCURRENT_QUESTIONS, Question, Records, SavedState};
use super::not_begun::has_not_begun;
use crate::format::comparison::{Comparison, SavedWrites};
use crate::format::description::Description;
use crate::format::encryption::{Recipients, position_without_keys};
use crate::format::erasures::Watermarks;
use crate::format::files::{FORMAT, FORMAT_ENCRYPTED, format_for};
use crate::format::manifest::{Keyspace, Manifest};
use crate::format::segment::{Header, Track, compress};
use crate::format::series::FOLDER_SUFFIX;
use crate::format::sighting::{self, Arrival, Sighting};
use crate::format::time::{PRECISION_MICROS, now, time_of};

/// How often a feed is read. This, the staleness and the time of a request must add up to less than two seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How far the region that is read may lag behind the others.
const STALENESS_MICROS: u64 = 750_000;
/// How old the state may be that a node shows in its status.
const STATUS_AGE_MICROS: u64 = 400_000;
/// After this time, another node is asked.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often the log says that a confined keyspace is not read.
const CONFINED_WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Compressed bytes at which reading pauses until a segment takes them.
const PENDING_BYTES_MAX: usize = 16 << 20;
/// How long the cluster keeps the last writes before a deletion, and the follower keeps asking for them.
const LAST_WRITES_KEPT_MICROS: u64 = 60_000_000;
/// The tracks of last writes have ids from here on, far from those of keyspaces.
const FIRST_LAST_WRITES_TRACK: u64 = 1 << 32;

/// What the user has chosen for a follower.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) consistency: Consistency,
    pub(super) recipients: Recipients,
    pub(super) confinement: Confinement,
}

pub(super) struct Recorder {
    client: Client,
    pub(super) settings: Settings,
    may_read_tokens: bool,
    /// When the base ended.
    began: Wall,
    /// The last status, and the node that gave it.
    status: RefCell<(Client, Status)>,
    /// The confined keyspaces that were removed from that status.
    left_out: RefCell<BTreeSet<String>>,
    /// When that status arrived. Keyspaces that were created later are not read yet.
    checked_at: Cell<Wall>,
    /// Since when the cluster may have had a keyspace that the access token lacks.
    hidden_since: Cell<Option<Wall>>,
    header: RefCell<Header>,
    /// The compressed records of the next segment, by track.
    records: RefCell<BTreeMap<u64, Vec<u8>>>,
    /// The tracks whose last page was empty, and left them with whole transactions.
    settled: RefCell<BTreeSet<u64>>,
    next_last_writes_track: Cell<u64>,
    /// The erasures that are saved so far.
    pub(super) erasures: RefCell<Watermarks>,
    pub(super) pending_bytes_max: usize,
    /// Whether the cluster has forgotten changes, so that some keyspace needs a new base.
    pub(super) is_lost: Cell<bool>,
}

/// What the read of one page says about a keyspace.
enum Progress {
    Current,
    /// More pages follow.
    Behind,
    /// Another keyspace has taken its name.
    Replaced,
}

impl Recorder {
    pub(super) fn new(client: Client, status: Status, base: &Manifest, settings: Settings) -> Self {
        let began = time_of(&base.ended);
        let tracks = status.keyspaces.iter().map(|keyspace| {
            let mut track = Track {
                name: keyspace.name.clone(),
                entry: Keyspace::new(keyspace, &base.description),
                ..Track::default()
            };
            if let Some(saved) = base.keyspaces.get(&keyspace.name) {
                track.entry.after = Some(saved.position.clone());
                track.entry.position.clone_from(&saved.position);
                track.entry.erasures = saved.erasures;
                track.add_point(began, Wall(0));
            }
            track
        });
        let header = Header {
            format: if base.is_encrypted() {
                FORMAT_ENCRYPTED
            } else {
                FORMAT
            },
            recipients: base.recipients.clone(),
            encrypted_sum: None,
            cluster: base.cluster.clone(),
            description: base.description.clone(),
            release: base.release.clone(),
            base: base.name.clone(),
            number: 0,
            began,
            ended: began,
            left_out: base.left_out.clone(),
            tracks: (0..).zip(tracks).collect(),
        };
        let client = client.or_timeout(TIMEOUT);
        Self {
            status: RefCell::new((client.clone(), status)),
            left_out: RefCell::new(base.left_out.clone()),
            client,
            settings,
            may_read_tokens: base.description.tokens.is_some(),
            began,
            header: RefCell::new(header),
            checked_at: Cell::new(time_of(&base.began)),
            hidden_since: Cell::new(None),
            records: RefCell::default(),
            settled: RefCell::default(),
            next_last_writes_track: Cell::new(FIRST_LAST_WRITES_TRACK),
            erasures: RefCell::default(),
            pending_bytes_max: PENDING_BYTES_MAX,
            is_lost: Cell::new(false),
        }
    }

    /// The node that has answered last.
    pub(super) fn client(&self) -> Client {
        self.status.borrow().0.clone()
    }

    pub(super) fn complete(&self) -> Wall {
        let all_known_at = self.hidden_since.get().unwrap_or(self.checked_at.get());
        self.header.borrow().complete().min(all_known_at)
    }

    pub(super) fn leaves_out_keyspaces(&self) -> bool {
        !self.header.borrow().left_out.is_empty()
    }

    /// The keyspaces with tables whose changes it saves.
    pub(super) fn followed_tables(&self) -> Vec<String> {
        let (_, status) = &*self.status.borrow();
        let header = self.header.borrow();
        let is_read = |name: &str| {
            let track = header.tracks.values().rfind(|it| it.name == name);
            track.is_some_and(|it| it.dropped.is_none() && it.read_position.is_some())
        };

        let keyspaces = status.keyspaces.iter();
        let with_tables = keyspaces.filter(|it| policy_of(it) == Some(MergePolicy::Tables));
        let allowed = with_tables.filter(|it| self.settings.confinement.check(it).is_ok());
        allowed
            .filter(|it| is_read(&it.name))
            .map(|it| it.name.clone())
            .collect()
    }

    /// Whether it has yet to learn what some flush or deleted table has found.
    pub(super) fn awaits_last_writes(&self) -> bool {
        let ids = Vec::from_iter(self.header.borrow().tracks.keys().copied());
        ids.into_iter().any(|id| !self.questions(id).is_empty())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.records.borrow().is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.records.borrow().values().map(Vec::len).sum::<usize>() >= self.pending_bytes_max
    }

    /// Ends a segment. Returns its path and its content.
    pub(super) fn seal(&self) -> io::Result<(String, Vec<u8>)> {
        let header = &mut *self.header.borrow_mut();
        header.ended = now().max(Wall(header.began.0 + 1000));
        let file = header.encode(self.records.take(), &self.settings.recipients);
        (header.number, header.began) = (header.number + 1, header.ended);
        header.left_out.clone_from(&self.left_out.borrow());
        header.tracks.retain(|_, track| {
            track.length = 0;
            track.points = Vec::from_iter(track.points.pop());
            track.dropped.is_none()
        });
        file
    }

    /// Reads all keyspaces, even those that are created later. Fails if the clock goes back.
    pub(super) async fn run(&self) -> Result<Infallible> {
        let mut ids = self.header.borrow().tracks.len() as u64;
        let mut readers: FuturesUnordered<_> = (0..ids).map(|id| self.read(id)).collect();
        let (mut next_status, mut replaced) = (Box::pin(self.next_status()), Vec::new());
        loop {
            let (client, mut status, description) = tokio::select! {
                Some(id) = readers.next() => {
                    replaced.extend(id);
                    continue;
                }
                found = &mut next_status => found,
            };
            next_status.set(self.next_status());
            let checked_at = now();
            let before = self.checked_at.replace(checked_at);
            if checked_at < before {
                return Err(CommandError::Stopped("the clock has gone back".to_owned()));
            }

            if description.hides_keyspaces && self.hidden_since.get().is_none() {
                tracing::warn!(
                    "a keyspace is not saved, because the access token lacks it: restart the follower with a token for all keyspaces"
                );
                self.hidden_since.set(Some(before));
            }

            let header = &mut *self.header.borrow_mut();
            header.description = description;
            header.left_out.extend(self.leave_out(&mut status));
            let tracks = &mut header.tracks;
            for (id, track) in &mut *tracks {
                if replaced.contains(id) || find_keyspace(&status, &track.name).is_err() {
                    track.dropped.get_or_insert(checked_at);
                }
            }
            replaced.clear();
            for keyspace in &status.keyspaces {
                let created = match tracks.values().rfind(|track| track.name == keyspace.name) {
                    Some(Track { dropped: None, .. }) => continue,
                    last => checked_at
                        .min(Wall(before.0 + PRECISION_MICROS))
                        .max(last.and_then(|last| last.dropped).unwrap_or_default()),
                };
                let mut track = Track {
                    name: keyspace.name.clone(),
                    entry: Keyspace::new(keyspace, &header.description),
                    created,
                    ..Track::default()
                };
                // Only a read shows that it is empty: a dropped keyspace can come back with its data.
                // One that must not be read gets no restore point, so that a restore misses it instead of taking it for empty.
                if self.settings.confinement.check(keyspace).is_ok() {
                    track.add_point(created, Wall(0));
                }
                tracks.insert(ids, track);
                readers.push(self.read(ids));
                ids += 1;
            }
            self.status.replace((client, status));
        }
    }

    /// Removes the confined keyspaces that the user has chosen to leave out, as if they were dropped. Returns their names.
    fn leave_out(&self, status: &mut Status) -> BTreeSet<String> {
        let names = self.settings.confinement.leave_out(status);
        for name in names.difference(&self.left_out.replace(names.clone())) {
            tracing::warn!(
                "keyspace {name} is left out from now on, because it is confined to other regions"
            );
        }
        names
    }

    /// Waits while a keyspace is confined to other regions, and the user has made no choice. The other keyspaces are saved meanwhile.
    async fn await_permission(&self, name: &str) {
        let check = || {
            let (_, status) = &*self.status.borrow();
            let keyspace = find_keyspace(status, name);
            keyspace.map_or(Ok(()), |it| self.settings.confinement.check(it))
        };

        let mut warned_at: Option<Instant> = None;
        while let Err(why) = check() {
            if warned_at.is_none_or(|at| at.elapsed() >= CONFINED_WARNING_INTERVAL) {
                tracing::warn!("keyspace {name} is not saved: {why}");
                warned_at = Some(Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn next_status(&self) -> (Client, Status, Description) {
        let (mut client, known) = self.status.borrow().clone();
        let is_credible = |status: &Status| {
            // A node that is not ready may not know all keyspaces yet.
            let has_all = known
                .keyspaces
                .iter()
                .all(|one| find_keyspace(status, &one.name).is_ok());
            status.cluster == known.cluster && (status.ready || has_all)
        };
        let others = known.nodes.iter().map(|node| self.client.at(&node.http));
        let mut others = others
            .flat_map(|other| [other, self.client.clone()])
            .cycle();
        loop {
            sleep(POLL_INTERVAL).await;
            match self.describe(&client).await {
                Some((status, description)) if is_credible(&status) => {
                    return (client, status, description);
                }
                Some(_) | None => client = others.next().unwrap_or(client),
            }
        }
    }

    /// Asks a node about its cluster. `None` if it does not answer, is of another cluster, or lacks changes of the topology.
    async fn describe(&self, client: &Client) -> Option<(Status, Description)> {
        let (status, mut description) = Description::fetch(client).await.ok()?;
        let known = self.header.borrow().description.clone();
        if !description.may_follow(&known) {
            return None;
        }

        if description.epoch == known.epoch {
            description.tokens = known.tokens;
            description.revocations = known.revocations;
        } else if self.may_read_tokens {
            description.fetch_access(client).await.ok()?;
        }
        Some((status, description))
    }

    /// The name and position of a keyspace, unless it was dropped.
    fn position(&self, id: u64) -> Option<(String, String)> {
        let header = self.header.borrow();
        let track = header
            .tracks
            .get(&id)
            .filter(|track| track.dropped.is_none())?;
        let position = track.read_position.as_ref();
        let position = position.unwrap_or(&track.entry.position);
        Some((track.name.clone(), position.clone()))
    }

    /// Reads a keyspace until it is dropped, or its position is lost. Returns `id` if another keyspace has taken its name.
    async fn read(&self, id: u64) -> Option<u64> {
        let (mut untried, mut has_warned) = (VecDeque::new(), false);
        loop {
            let (name, _) = self.position(id)?;
            self.await_permission(&name).await;

            // It may have been dropped meanwhile.
            let (name, position) = self.position(id)?;
            let next = Instant::now() + POLL_INTERVAL;
            if position == START && self.note_if_not_begun(id, &name).await {
                sleep_until(next).await;
                continue;
            }

            if untried.is_empty() {
                let (client, status) = &*self.status.borrow();
                untried = nodes(client, status, &name).unwrap_or_default();
            }
            let Some((_, client)) = untried.front().filter(|_| !self.is_full()) else {
                sleep_until(next).await;
                continue;
            };
            let mut result = self
                .poll(id, client, (&name, &position), self.settings.consistency)
                .await;
            match (&result, has_warned) {
                (Err(error), false) => tracing::warn!("keyspace {name} falls behind: {error}"),
                (Ok(_), true) => tracing::info!("keyspace {name} can be read again"),
                (Err(_), true) | (Ok(_), false) => {}
            }
            has_warned = result.is_err();
            if matches!(&result, Err(CommandError::Client(error)) if error.is_code("not_yet")) {
                // Another region is cut off. Save what this one has.
                result = self
                    .poll(id, client, (&name, &position), Consistency::Regional)
                    .await;
            }
            // The cluster keeps the last writes only for a while, so they come before the next page.
            if result.is_ok()
                && let Err(error) = Box::pin(self.save_last_writes(id, client, &name)).await
            {
                tracing::warn!(
                    "the last writes before a deletion in {name} are not saved yet: {error}"
                );
            }
            match result {
                Ok(Progress::Current) => {}
                Ok(Progress::Behind) => continue,
                Ok(Progress::Replaced) => {
                    if self.describe(client).await.is_some() {
                        return Some(id);
                    }
                    // The node may have lost its data. A new base finds that out.
                    self.is_lost.set(true);
                    return None;
                }
                Err(CommandError::Client(error))
                    if error.is_code("position_lost") || error.is_code("bad_query") =>
                {
                    self.is_lost.set(true);
                    return None;
                }
                Err(_) => drop(untried.pop_front()),
            }
            sleep_until(next).await;
        }
    }

    /// The open questions about the deletions in a keyspace, each with the index of its sighting.
    fn questions(&self, id: u64) -> Vec<(usize, Question)> {
        let header = self.header.borrow();
        let Some(track) = header.tracks.get(&id).filter(|it| it.dropped.is_none()) else {
            return Vec::new();
        };

        let oldest = Wall(now().0.saturating_sub(LAST_WRITES_KEPT_MICROS));
        let mut questions = Vec::new();
        for (index, sighting) in track.entry.bulk_deletions.iter().enumerate() {
            if sighting.last_seen() >= oldest {
                let open = Question::all(sighting, Records::Wanted);
                questions.extend(open.into_iter().map(|it| (index, it)));
            }
        }
        questions
    }

    /// Asks each open question once, and adds the last writes to the next segment.
    async fn save_last_writes(&self, id: u64, client: &Client, name: &str) -> Result<()> {
        for questions in self.questions(id).chunks(CONCURRENT_QUESTIONS) {
            let answers = questions.iter().map(|(_, it)| it.ask(client, name));
            let answers = try_join_all(answers).await?;

            for ((index, question), answer) in questions.iter().zip(answers) {
                self.add_last_writes(id, *index, question, answer)?;
            }
            if self.is_full() {
                break;
            }
        }
        Ok(())
    }

    /// Compares an answer with the restore points before its deletion, which is the sighting with this index.
    fn add_last_writes(
        &self,
        id: u64,
        index: usize,
        question: &Question,
        answer: Answer,
    ) -> Result<()> {
        let header = &mut *self.header.borrow_mut();
        let Some(track) = header.tracks.get_mut(&id) else {
            return Ok(());
        };
        let Some(Sighting {
            before,
            comparison: Some(comparison),
            ..
        }) = track.entry.bulk_deletions.get_mut(index)
        else {
            return Ok(());
        };

        let points = track
            .recent_points
            .iter()
            .filter(|(point, _)| point.at <= *before);
        let states = points.filter_map(|(point, position)| SavedState::new(point.lines, position));
        let records = comparison.add(question, answer, states);
        if records.is_empty() {
            return Ok(());
        }

        let text = String::from_iter(records.iter().flat_map(|record| [record.get(), "\n"]));
        let frame = compress(&text)?;
        header.format = header.format.max(format_for(&text));

        let next = &self.next_last_writes_track;
        let saved = comparison.saved.get_or_insert_with(|| SavedWrites {
            track: next.replace(next.get() + 1),
            lines: 0,
            bytes: 0,
        });
        saved.lines += records.len() as u64;
        saved.bytes += frame.len() as u64;

        let track_id = saved.track;
        let track = header.tracks.entry(track_id);
        track.or_insert_with(Track::of_last_writes).length += frame.len();
        self.records
            .borrow_mut()
            .entry(track_id)
            .or_default()
            .extend(frame);
        Ok(())
    }

    /// Begins a comparison for each new deletion. The feed also repeats old ones, which the base has undergone.
    fn begin_comparisons(&self, sightings: &mut [Sighting], base: &str, partitions: u16) {
        let oldest = Wall(self.began.0.saturating_sub(LAST_WRITES_KEPT_MICROS));

        for sighting in sightings {
            if sighting.has_deleted() && sighting.ended() >= oldest {
                let new = || Comparison::new(format!("{base}{FOLDER_SUFFIX}"), partitions);
                sighting.comparison.get_or_insert_with(new);
            }
        }
    }

    /// Adds a restore point if a new keyspace has not begun. Nobody can read its feed then, but it is known to be empty.
    async fn note_if_not_begun(&self, id: u64, name: &str) -> bool {
        let (asked_at, (client, status)) = (now(), self.status.borrow().clone());
        if !has_not_begun(&client, &status, name).await {
            return false;
        }

        if let Some(track) = self.header.borrow_mut().tracks.get_mut(&id) {
            track.add_point(now(), Wall(asked_at.0 - STATUS_AGE_MICROS));
        }
        true
    }

    /// Reads a page from one node.
    async fn poll(
        &self,
        id: u64,
        client: &Client,
        (name, position): (&str, &str),
        consistency: Consistency,
    ) -> Result<Progress> {
        // Without other nodes, the feed leaves failover to the caller.
        let status = Status {
            nodes: Vec::new(),
            ..self.status.borrow().1.clone()
        };
        let keyspace = find_keyspace(&status, name)?;
        let (mut client, mut complete) = (client.clone(), now());
        if consistency != self.settings.consistency {
            complete = Wall(0);
        } else if consistency == Consistency::AllRegions
            && !keyspace.strong
            && keyspace.regions.len() > 1
        {
            let staleness = millis(Duration::from_micros(STALENESS_MICROS));
            client = client.with_header(header::MAX_STALENESS, Some(staleness))?;
            complete.0 -= STALENESS_MICROS;
        }
        let feed = Feed::new(&client, &status, name, position, Duration::ZERO)?;
        let mut feed = feed
            .with_expiry_of_keys()
            .with_numbers()
            .with_bulk_deletions()
            .with_rewind();
        feed.catch_up(Consistency::Regional);

        // Completing transactions takes three more queries of each partition. An idle keyspace is spared these.
        let must_complete = has_distributed_transactions(keyspace);
        let was_settled = self.settled.borrow_mut().remove(&id);
        if must_complete && !was_settled {
            feed.complete_transactions();
        }

        let erasures = self.erasures.borrow().get(name);
        let mut page = match feed.next().await {
            Err(_) if feed.is_replaced() => return Ok(Progress::Replaced),
            page => page?,
        };
        if must_complete && page.is_current && page.items.is_empty() {
            self.settled.borrow_mut().insert(id);
        } else if was_settled {
            page.is_current = false;
        }

        let header = &mut *self.header.borrow_mut();
        if let Some(track) = header.tracks.get_mut(&id) {
            // Only a read shows that these are not the options of a later keyspace with the same name.
            if let Some(options) = header.description.keyspace_options.get(name) {
                track.entry.options = Some(options.clone());
            }
            if !page.items.is_empty() {
                let text = page.text();
                header.format = header.format.max(format_for(&text));

                let frame = compress(&text)?;
                track.length += frame.len();
                track.entry.bytes += frame.len() as u64;
                track.entry.lines += page.items.len() as u64;
                self.records
                    .borrow_mut()
                    .entry(id)
                    .or_default()
                    .extend(frame);
            }

            let last_point = track.points.last().map_or(Wall(0), |point| point.at);
            let arrival = Arrival {
                at: now(),
                follower: Some((self.began, last_point)),
            };
            sighting::record(
                &mut track.entry.bulk_deletions,
                &page.bulk_deletions,
                arrival,
            );
            if last_writes::are_logged(&status) {
                let sightings = &mut track.entry.bulk_deletions;
                self.begin_comparisons(sightings, &header.base, keyspace.partition_count);
            }

            if self.settings.recipients.is_empty() {
                track.entry.position.clone_from(&feed.position);
            } else if let Some(position) = position_without_keys(&feed.position) {
                // Otherwise the last such position stays. A backup that continues there gets some records again, which does no harm.
                track.entry.position = position;
            }
            track.read_position = Some(feed.position);
            if page.is_current {
                track.entry.erasures = track.entry.erasures.max(Some(erasures));
                track.add_point(now(), complete);
            }
        }
        Ok(if page.is_current {
            Progress::Current
        } else {
            Progress::Behind
        })
    }
}
