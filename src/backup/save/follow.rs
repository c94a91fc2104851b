//! `sterna backup --follow`: makes a backup, and then adds segments to it.
//!
//! A follower adds only to a base that it has made itself. So two followers never write the same file, and need no lock.

use std::cell::Cell;
use std::future::ready;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use futures_util::future::{FutureExt as _, OptionFuture, join, try_join};
use sterna_client::{Client, Outcome};
use sterna_command::signals::stop_signal;
use sterna_command::{CommandError, Exit, Result};
use sterna_wire::json::Status;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::create::{CreateArgs, Created, FULL_EVERY, print_not_saved};
use super::recorder::{Recorder, Settings};
use super::report::{report, report_following};
use crate::format::encryption::Recipients;
use crate::format::erasures::{self, Poller};
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;
use crate::format::time::{ago, now};
use crate::store::Store;
use crate::store::names::is_name;

/// The time between two segments while data changes.
const BUSY_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two segments while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_mins(1);
/// How often the follower checks whether something is due.
const TICK: Duration = Duration::from_millis(100);
/// How often the follower asks for new erasures, and how long it tries each time.
const ERASURES_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure. For backups, it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// The longest pause before the first backup, when nothing is saved meanwhile.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long the first and the last segment wait for the latest writes. That is enough to fail over from a node that hangs.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// How long the last segment may take after a signal.
const STOP_MAX: Duration = Duration::from_secs(25);
const METRIC: &str = "sterna_backup_complete_timestamp_seconds";

struct Follower {
    args: CreateArgs,
    recipients: Recipients,
    store: Arc<dyn Store>,
    stop: CancellationToken,
    /// The value of [`METRIC`].
    complete_seconds: Arc<AtomicU64>,
}

/// The work on one base.
struct Run {
    base: Manifest,
    /// When the full backup of its chain began.
    chain_began: String,
    recorder: Recorder,
    /// The cluster when the base began.
    status: Status,
    /// Whether the base was deleted, or somebody has made a newer full backup.
    is_outdated: Cell<bool>,
    end: CancellationToken,
}

pub(crate) async fn follow(
    args: &CreateArgs,
    store: Arc<dyn Store>,
    out: &mut dyn Write,
) -> Result<Exit> {
    let follower = Follower {
        args: args.clone(),
        recipients: args.recipients.load()?,
        store,
        stop: CancellationToken::new(),
        complete_seconds: Arc::default(),
    };
    let mut server = JoinSet::new();
    if let Some(address) = args.metrics {
        let listener = listen(address).await?;
        server.spawn(
            axum::serve(listener, metrics(Arc::clone(&follower.complete_seconds))).into_future(),
        );
    }
    let signal = stop_signal()?;
    let deadline = async {
        signal.await;
        follower.stop.cancel();
        sleep(STOP_MAX).await;
    };
    tokio::select! {
        exit = Box::pin(follower.run(out)) => exit,
        () = deadline => Err(CommandError::Stopped("the storage has not taken the last changes: start the follower again".to_owned())),
    }
}

impl Follower {
    async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let Some(first) = self.stop.run_until_cancelled(self.first_run()).await else {
            return Err(CommandError::Stopped(
                "nothing was saved: the first backup had not ended".to_owned(),
            ));
        };
        let (mut run, mut ending) = (Rc::new(first?), None);
        loop {
            writeln!(
                out,
                "{}: {}, {} lines; following",
                run.base.name,
                run.base.kind(),
                run.base.lines()
            )?;
            print_not_saved(&run.base, out)?;
            out.flush()?;
            // A run goes on while the next base is made, and a little longer, so that there is no gap.
            let recording = self.record(Rc::clone(&run)).boxed_local().shared();
            let both = join(recording.clone(), OptionFuture::from(ending.take()));
            let next = tokio::select! {
                next = self.next_run(&run) => next,
                is_complete = async {
                    let (is_complete, _) = both.await;
                    self.stop.cancelled().await;
                    is_complete
                } => return Ok(Exit::success_if(is_complete)),
            };
            run.end.cancel();
            (run, ending) = (Rc::new(next), Some(recording));
        }
    }

    /// Makes the first base. Waits for the cluster, but not for the storage, which has repeated its requests already.
    async fn first_run(&self) -> Result<Run> {
        let mut pause = PAUSE;
        loop {
            let error = match self
                .begin(self.args.clone(), self.args.node.client()?)
                .await
            {
                Ok(run) => return Ok(run),
                Err(error) => error,
            };
            let may_pass = matches!(&error, CommandError::Client(error) if error.outcome() != Outcome::Refused)
                || matches!(error, CommandError::Stopped(_));
            if !may_pass {
                return Err(error);
            }
            tracing::warn!("no backup yet: {error}");
            sleep(pause).await;
            pause = (pause * 2).min(FIRST_PAUSE_MAX);
        }
    }

    /// Makes a new base when one is due.
    async fn next_run(&self, run: &Run) -> Run {
        let mut pause = PAUSE;
        loop {
            sleep(pause).await;
            let is_broken = run.recorder.is_lost.get() || run.is_outdated.get();
            if !is_broken && run.chain_began > ago(FULL_EVERY) {
                continue;
            }
            // While the positions hold, it is the same cluster, however much data was deleted.
            let mut args = self.args.clone();
            args.full = !is_broken;
            args.is_automatic = true;
            args.confinement = run.recorder.settings.confinement.clone();
            match self.begin(args, run.recorder.client()).await {
                Ok(next) => return next,
                Err(error) => tracing::warn!("a new backup is due, but has failed: {error}"),
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    async fn begin(&self, mut args: CreateArgs, client: Client) -> Result<Run> {
        // A follower must also start while a region is cut off.
        args.consistency = sterna_core::Consistency::Regional;
        let recipients = self.recipients.clone();
        let created = self.blocking(move |store| {
            let mut notes = Vec::new();
            let created =
                Handle::current().block_on(args.create(store, &client, &recipients, &mut notes));
            String::from_utf8_lossy(&notes)
                .lines()
                .for_each(|note| tracing::info!("{note}"));
            created.map(|created| (created, client))
        });
        let (
            Created {
                manifest,
                status,
                confinement,
                chain_began,
                ..
            },
            client,
        ) = created.await?;

        let settings = Settings {
            consistency: self.args.consistency,
            recipients: self.recipients.clone(),
            confinement,
        };
        Ok(Run {
            recorder: Recorder::new(client, status.clone(), &manifest, settings),
            status,
            base: manifest,
            chain_began,
            is_outdated: Cell::new(false),
            end: self.stop.child_token(),
        })
    }

    /// Adds segments until the run ends. Returns whether they have all writes up to then.
    async fn record(&self, run: Rc<Run>) -> bool {
        let saved = tokio::select! {
            failed = run.recorder.run() => failed.map(|never| match never {}),
            saved = Box::pin(self.save_all(&run)) => saved,
        };
        saved.unwrap_or_else(|error| {
            tracing::warn!("backup {} is not continued: {error}", run.base.name);
            run.is_outdated.set(true);
            false
        })
    }

    async fn save_all(&self, run: &Run) -> Result<bool> {
        let erasures = self.save_erasures(run).map(Ok);
        let ((), has_erasures) = try_join(self.save_segments(run), erasures).await?;

        let is_complete = catch_up(&run.recorder).await;
        if !is_complete {
            tracing::warn!(
                "the segments of backup {} may lack the last writes",
                run.base.name
            );
        }
        self.save(&run.recorder).await?;

        let folders = self.blocking(|store| store.list("").map_err(store.error("read", "")));
        let has_base = folders.await?.contains(&run.base.name);
        if !has_base {
            tracing::warn!(
                "backup {} was deleted, so its segments cannot be restored",
                run.base.name
            );
        }
        Ok(is_complete && has_erasures && has_base)
    }

    /// Saves new erasures until the run ends, and once more then. Returns whether it has saved all.
    async fn save_erasures(&self, run: &Run) -> bool {
        let mut poller = Poller::new(&run.recorder.client(), &run.status);
        let (mut is_current, mut has_warned) = (false, false);
        loop {
            let is_last = run.end.is_cancelled();
            let step = async {
                let new = poller.poll(ERASURES_INTERVAL).await?;
                // The first time, this also finds the erasures that an earlier cluster has left in the path.
                if !is_current || !new.is_empty() {
                    let saved = self.blocking(move |store| erasures::save(store, &new));
                    run.recorder.erasures.replace(saved.await?);
                }
                Ok::<_, CommandError>(())
            };

            let result = step.await;
            is_current = result.is_ok();
            if let Err(error) = result {
                poller.forget();
                if !has_warned || is_last {
                    tracing::warn!("new erasures are not saved: {error}");
                }
            }
            has_warned = !is_current;

            if is_last {
                return is_current;
            }
            run.end.run_until_cancelled(sleep(ERASURES_INTERVAL)).await;
        }
    }

    /// Adds all segments of a run but the last.
    async fn save_segments(&self, run: &Run) -> Result<()> {
        let (recorder, mut checked) = (&run.recorder, run.base.name.clone());
        catch_up(recorder).await;
        while !run.end.is_cancelled() {
            self.save(recorder).await?;
            let saved_at = Instant::now();
            let (base, after) = (run.base.clone(), checked.clone());
            match self
                .blocking(move |store| check_base(store, &base, after))
                .await
            {
                Ok(Some(newest)) => checked = newest,
                Ok(None) => run.is_outdated.set(true),
                Err(error) => tracing::warn!("{error}"),
            }
            let interval = || {
                if recorder.is_idle() {
                    IDLE_INTERVAL
                } else {
                    BUSY_INTERVAL
                }
            };
            while saved_at.elapsed() < interval() && !recorder.is_full() && !run.end.is_cancelled()
            {
                sleep(TICK).await;
            }
        }
        Ok(())
    }

    /// Writes a segment, however long that takes. Each attempt has the same name and content, so a late one does no harm.
    async fn save(&self, recorder: &Recorder) -> Result<()> {
        // The report says that all writes are saved.
        let may_report = !recorder.leaves_out_keyspaces();
        let (file, complete) = (Arc::new(recorder.seal()?), recorder.complete());
        loop {
            let file = Arc::clone(&file);
            let put = self.blocking(move |store| {
                store
                    .put(&file.0, &file.1)
                    .map_err(store.error("write", &file.0))
            });
            let Err(error) = put.await else {
                self.complete_seconds
                    .store(complete.0 / 1_000_000, Ordering::Relaxed);
                if may_report {
                    report(&recorder.client(), complete).await;
                }
                report_following(&recorder.client(), &recorder.followed_tables()).await;
                return Ok(());
            };
            tracing::warn!("{error}");
            sleep(PAUSE).await;
        }
    }

    /// Uses the store on another thread, so that the feeds are read meanwhile.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(&self.store);
        let result = Handle::current()
            .spawn_blocking(move || work(&*store))
            .await;
        result.map_err(|error| CommandError::Runtime(io::Error::other(error)))?
    }
}

/// Waits a while for all writes that were acknowledged so far. Returns whether they were read.
async fn catch_up(recorder: &Recorder) -> bool {
    let (wanted, start) = (now(), Instant::now());
    while (recorder.complete() < wanted || recorder.awaits_last_writes())
        && start.elapsed() < CATCH_UP_MAX
    {
        sleep(TICK).await;
    }
    recorder.complete() >= wanted && !recorder.awaits_last_writes()
}

/// Reads the manifests after the name `checked`, and returns the last name. `None` if one is of a full backup, or `base` is gone.
fn check_base(store: &dyn Store, base: &Manifest, mut checked: String) -> Result<Option<String>> {
    let mut names = store.list("").map_err(store.error("read", ""))?;
    if !names.contains(&base.name) {
        return Ok(None);
    }
    names.retain(|name| is_name(name) && *name > checked && !base.follows.contains(name));
    for name in names {
        match store.available(Manifest::read(Reader::without_secret(store), &name))? {
            Ok(backup) if backup.description.is_other_cluster(&base.description) => {
                checked = checked.max(name);
            }
            // Two followers with different recipients would answer each other's full backups forever.
            Ok(backup) if backup.recipients != base.recipients => {
                tracing::warn!(
                    "backup {name} is encrypted otherwise than the segments of this follower: give both the same recipients"
                );
                checked = checked.max(name);
            }
            Ok(backup) if backup.previous.is_none() => return Ok(None),
            Ok(_) => checked = checked.max(name),
            Err(_) => {}
        }
    }
    Ok(Some(checked))
}

async fn listen(address: SocketAddr) -> Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|error| {
        CommandError::usage(format!(
            "listen on {address}: {error}; give --metrics another address"
        ))
    })
}

fn metrics(seconds: Arc<AtomicU64>) -> Router {
    let text = move || {
        let seconds = seconds.load(Ordering::Relaxed);
        ready(format!(
            "# HELP {METRIC} All writes before this time are saved.\n# TYPE {METRIC} gauge\n{METRIC} {seconds}\n"
        ))
    };
    Router::new().route("/metrics", get(text))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::tests::confined::{confine, two_regions};
    use crate::tests::encrypted::{self, ANN, BOB};
    use crate::tests::erased::erase;
    use crate::tests::{Setup, files};
    use clap::{Args as _, Command, FromArgMatches as _};
    use sterna_core::Wall;
    use sterna_test_fake::assert_contains;
    use sterna_wire::Utc;
    use sterna_wire::feed::decode_position;
    use tokio::time::timeout;

    use super::*;
    use crate::catalog::load;
    use crate::store::open;

    /// An empty cluster with the keyspaces `default` and `carts`, and a follower that has not begun.
    async fn start() -> (Setup, Follower) {
        let setup = Setup::new().await;
        setup.fake.state().keyspaces = vec![("carts", "lww")];
        let follower = follower_with(&setup, &[]);
        (setup, follower)
    }

    fn follower_with(setup: &Setup, options: &[&str]) -> Follower {
        let words = ["backup", "--follow", &setup.fake.endpoint_option()];
        let command = CreateArgs::augment_args(Command::new("backup"));
        let matches = command.get_matches_from(words.iter().chain(options));
        let args = CreateArgs::from_arg_matches(&matches).unwrap();
        Follower {
            recipients: args.recipients.load().unwrap(),
            args,
            store: open(&setup.dir.path().join("backups")).unwrap(),
            stop: CancellationToken::new(),
            complete_seconds: Arc::default(),
        }
    }

    async fn until(holds: impl Fn() -> bool) {
        let wait = async {
            while !holds() {
                sleep(TICK).await;
            }
        };
        timeout(Duration::from_mins(2), wait).await.unwrap();
    }

    /// Reads until a condition holds, and saves a segment.
    async fn save_when(follower: &Follower, run: &Run, holds: impl Fn(&Recorder) -> bool) {
        tokio::select! {
            failed = Box::pin(run.recorder.run()) => panic!("{failed:?}"),
            () = until(|| holds(&run.recorder)) => follower.save(&run.recorder).await.unwrap(),
        }
    }

    async fn save_all(follower: &Follower, run: &Run) {
        let time = now();
        save_when(follower, run, |it| it.complete() > time).await;
    }

    async fn restore(setup: &Setup, options: &str) -> String {
        setup
            .run(&format!("restore @backups --replace {options}"))
            .await
    }

    #[tokio::test]
    async fn a_stuck_keyspace_comes_from_a_backup_or_follower_that_has_more() {
        for is_ordinary in [true, false] {
            let (setup, follower) = start().await;
            let other = follower.first_run().await.unwrap();
            let mut run = follower.first_run().await.unwrap();
            setup.fake.put("eu", "carts", b"a", Some(b"1"));
            if is_ordinary {
                until(|| ago(Duration::ZERO) > run.base.ended).await;
                setup.run("backup @backups").await;
            } else {
                save_all(&follower, &other).await;
            }
            // Only `default` gets past the lost position.
            setup.fake.state().lost_positions = 0..1;
            run.base.keyspaces.get_mut("default").unwrap().position = "1".into();
            let client = run.recorder.client();
            let status = client.status().await.unwrap();
            run.recorder = Recorder::new(client, status, &run.base, run.recorder.settings.clone());
            setup.fake.put("eu", "default", b"a", Some(b"1"));
            save_when(&follower, &run, |it| !it.is_idle()).await;
            assert_contains(&restore(&setup, "-k carts").await, "carts: 1 lines");
        }
    }

    #[tokio::test]
    async fn a_node_that_has_lost_its_data_drops_no_keyspace() {
        for (id, epoch) in [(None, 5), (Some("other"), 5), (Some("own"), 0)] {
            let (setup, follower) = start().await;
            setup.fake.state().cluster_id = Some("own");
            setup.fake.state().epoch = 5;
            setup.fake.put("eu", "carts", b"a", Some(b"1"));
            let run = follower.first_run().await.unwrap();

            setup.fake.state().cluster_id = id;
            setup.fake.state().epoch = epoch;
            setup.fake.state().keyspaces.clear();
            // Each round has a request for the status, and one for each feed.
            let requests = || setup.fake.state().headers.len();
            let enough = requests() + 8;
            save_when(&follower, &run, |_| requests() >= enough).await;

            let output = restore(&setup, "-k carts --as default").await;
            assert_contains(&output, "default: 1 lines");
        }
    }

    #[tokio::test]
    async fn a_second_follower_makes_up_for_a_missing_segment() {
        let (setup, follower) = start().await;
        let whole = follower.first_run().await.unwrap();
        let broken = follower.first_run().await.unwrap();
        broken.recorder.seal().unwrap();
        save_all(&follower, &whole).await;
        let time = Utc(now());
        save_all(&follower, &whole).await;
        save_all(&follower, &broken).await;
        let output = restore(&setup, &format!("-k default --at {time}")).await;
        assert_contains(&output, &format!("+{}, which ended", whole.base.name));
    }

    #[tokio::test]
    async fn a_full_buffer_pauses_reading_and_is_no_restore_point() {
        let (setup, follower) = start().await;
        let mut run = follower.first_run().await.unwrap();
        run.recorder.pending_bytes_max = 1;
        setup.fake.state().page_items_max = Some(1);
        for key in [b"a", b"b"] {
            setup.fake.put("eu", "default", key, Some(b"1"));
        }
        for wanted in ["carts: 0 lines", "carts: 2 lines"] {
            save_when(&follower, &run, Recorder::is_full).await;
            assert_contains(&restore(&setup, "-k default --as carts").await, wanted);
        }
    }

    #[tokio::test]
    async fn a_listed_name_stays_valid_and_only_earlier_renewals_count() {
        let (setup, follower) = start().await;
        let run = follower.first_run().await.unwrap();
        let mut names = Vec::new();
        for line in [
            r#"{"key":"k","member":"m","expires":"2001-01-01T00:00:00Z"}"#,
            r#"{"key":"k","deleted":"expiry"}"#,
        ] {
            setup.fake.change("default", line);
            save_all(&follower, &run).await;
            let list = setup.run("backup list @backups").await;
            names.push(
                list.split_whitespace()
                    .find(|it| it.contains('+'))
                    .unwrap()
                    .to_owned(),
            );
        }
        for (name, expires) in names.iter().zip([true, false]) {
            let output = restore(&setup, &format!("--allow-gap --at {name}")).await;
            assert_contains(&output, &format!("restored {name}"));
            let record = serde_json::to_string(&setup.fake.lines("default")[0]).unwrap();
            assert_eq!(record.contains("expires"), expires);
        }
    }

    #[tokio::test]
    async fn a_keyspace_that_appears_with_data_has_a_gap_until_it_is_read() {
        let (setup, follower) = start().await;
        let mut run = follower.first_run().await.unwrap();
        run.recorder.pending_bytes_max = 1;
        setup.fake.state().page_items_max = Some(1);
        setup.fake.state().keyspaces.push(("back", "lww"));
        for key in [b"a", b"b"] {
            setup.fake.put("eu", "back", key, Some(b"1"));
        }
        save_when(&follower, &run, Recorder::is_full).await;
        let output = restore(&setup, &format!("--at {}", Utc(now()))).await;
        assert_contains(&output, "`back` was not yet read");
        let output = restore(&setup, &format!("-k carts --at {}", Utc(now()))).await;
        assert!(!output.contains("`back`"), "{output}");
    }

    #[tokio::test]
    async fn a_restore_explains_what_the_segments_lack() {
        let (setup, follower) = start().await;
        let run = follower.first_run().await.unwrap();
        run.recorder.seal().unwrap();
        setup.fake.put("eu", "default", b"a", Some(b"1"));
        save_all(&follower, &run).await;
        for (options, wanted) in [
            ("--key a", "saves mistakes"),
            ("--key a", ".follow is missing"),
            ("-k gone", "if it was dropped"),
            ("--allow-gap --at 2999-01-01", "in the future"),
        ] {
            assert_contains(
                &setup.notes(&format!("restore @backups {options}")).await,
                wanted,
            );
        }
        follower
            .store
            .put(&run.recorder.seal().unwrap().0, b"")
            .unwrap();
        assert_contains(
            &restore(&setup, "-k carts").await,
            "no readable last segment",
        );

        // A backup does not hide that the follower has ended.
        follower
            .store
            .delete_folder(&format!("{}.follow", run.base.name))
            .unwrap();
        save_all(&follower, &run).await;
        setup.run("backup @backups --full").await;
        let ended = ago(Duration::ZERO);
        until(|| ago(Duration::from_secs(2)) > ended).await;
        let output = restore(&setup, &format!("--at {}", Utc(now()))).await;
        assert_contains(&output, "no follower has saved that time");
    }

    #[tokio::test]
    async fn an_old_chain_is_renewed_and_pruned_only_after_its_last_segment() {
        let (setup, follower) = start().await;
        let mut run = follower.first_run().await.unwrap();
        run.chain_began = ago(FULL_EVERY);
        let next = follower.next_run(&run).await;
        assert_eq!(next.base.kind(), "full");
        for (run, deleted) in [(run, 0), (next, 2)] {
            save_all(&follower, &run).await;
            let output = setup.run("backup prune @backups --keep 1us").await;
            assert_eq!(output.lines().count(), deleted, "{output}");
        }
    }

    /// An empty cluster, and a follower that encrypts for `ann`.
    async fn start_encrypted() -> (Setup, Follower) {
        let setup = Setup::new().await;
        encrypted::prepare(&setup);
        let follower = follower_with(&setup, &["--recipient", ANN.0]);
        (setup, follower)
    }

    #[tokio::test]
    async fn encrypted_segments_are_checked_without_the_secret_and_restored_with_it() {
        let (setup, follower) = start_encrypted().await;
        let run = follower.first_run().await.unwrap();
        setup.fake.put("eu", "default", b"a", Some(b"1"));
        save_all(&follower, &run).await;
        let (time, wanted) = (Utc(now()), setup.fake.lines("default"));
        until(|| now().0 > time.0.0 + 1000).await;
        setup.fake.put("eu", "default", b"a", Some(b"2"));
        save_all(&follower, &run).await;

        assert_contains(&setup.run("backup list @backups").await, "restorable from");
        assert_contains(&restore(&setup, "-k default").await, "is encrypted for");
        restore(&setup, &format!("--at {time} --identity @ann")).await;
        assert_eq!(setup.fake.lines("default"), wanted);

        let verify = "backup verify @backups";
        let output = setup.run(&format!("{verify} --identity @ann")).await;
        assert_eq!(output, "2 backups can be restored\n");

        let folder = format!("backups/{}.follow", run.base.name);
        let file = files(&setup.dir.path().join(folder)).remove(0);
        let bytes = fs::read(&file).unwrap();
        for at in (20..bytes.len()).step_by(31) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0xff;
            fs::write(&file, flipped).unwrap();
            assert_contains(&setup.run(verify).await, "problems");
        }
    }

    #[tokio::test]
    async fn an_encrypted_segment_that_ends_within_a_scan_shows_no_key_and_can_be_continued() {
        for keyspace in ["default", "new"] {
            let (setup, follower) = start_encrypted().await;
            let mut run = follower.first_run().await.unwrap();
            run.recorder.pending_bytes_max = 1;
            setup.fake.state().page_items_max = Some(1);
            setup.fake.state().keyspaces.push(("new", "lww"));
            for key in [b"a", b"b"] {
                setup.fake.put("eu", keyspace, key, Some(b"1"));
            }
            save_when(&follower, &run, Recorder::is_full).await;

            let catalog = load(Reader::without_secret(&*follower.store), &mut io::sink());
            let saved = &catalog.unwrap().backups[1].keyspaces[keyspace];
            let position = decode_position(saved.position.as_bytes());
            assert_eq!(saved.lines, 1);
            assert!(position.is_none_or(|(_, it)| it.unscanned().is_none()));

            let backup = setup
                .run("backup @backups --recipients-file @ann.pub")
                .await;
            assert_contains(&backup, ": changes, 2 keyspaces, 2 lines");
            let output = restore(&setup, &format!("-k {keyspace} --identity @ann")).await;
            assert_contains(&output, &format!("{keyspace}: 2 lines"));
        }
    }

    #[tokio::test]
    async fn a_follower_continues_only_a_full_backup_with_its_own_recipients() {
        let (setup, follower) = start_encrypted().await;
        let run = follower.first_run().await.unwrap();

        for (recipient, is_outdated) in [(BOB.0, false), (ANN.0, true)] {
            setup
                .run(&format!("backup @backups --full --recipient {recipient}"))
                .await;
            let checked = check_base(&*follower.store, &run.base, run.base.name.clone());
            assert_eq!(checked.unwrap().is_none(), is_outdated);
        }
    }

    #[tokio::test]
    async fn a_follower_saves_an_erasure_and_only_its_later_restore_points_have_undergone_it() {
        let (setup, follower) = start().await;
        setup.fake.put("eu", "default", b"ann", Some(b"old"));
        let run = Rc::new(follower.first_run().await.unwrap());

        let events = async {
            let start = now();
            until(|| run.recorder.complete() > start).await;
            let before = Utc(now());
            until(|| now() > before.0).await;

            erase(&setup, "default", "ann", 1_000);
            until(|| run.recorder.erasures.borrow().get("default").count == 1).await;
            setup.fake.put("eu", "default", b"ann", Some(b"new"));
            run.end.cancel();
            before
        };
        let (is_complete, before) = join(follower.record(Rc::clone(&run)), events).await;
        assert!(is_complete);

        let wanted = setup.fake.lines("default");
        setup.fake.state().erasures.clear();
        let output = restore(&setup, &format!("-k default --at {before}")).await;
        assert_contains(&output, "default: 0 lines\n  1 lines left out");
        assert_contains(
            &restore(&setup, "-k default").await,
            "default: 1 lines\nrestored",
        );
        assert_eq!(setup.fake.lines("default"), wanted);
    }

    #[tokio::test]
    async fn a_follower_saves_an_erasure_that_arrives_late_or_just_before_its_end() {
        let (setup, follower) = start().await;
        let run = follower.first_run().await.unwrap();
        let saved = || erasures::list(&*follower.store).unwrap().len();

        let events = async {
            erase(&setup, "default", "ann", 2_000);
            until(|| saved() == 1).await;
            erase(&setup, "default", "bob", 1_000);
            run.end.cancel();
        };
        let (has_all, ()) = join(follower.save_erasures(&run), events).await;
        assert_eq!((has_all, saved()), (true, 2));

        setup.fake.state().erasures_fault = Some("forbidden");
        assert!(!follower.save_erasures(&run).await);
    }

    #[tokio::test]
    async fn a_keyspace_that_is_confined_later_is_not_read_and_not_passed_over() {
        for (options, reported) in [
            (&[][..], "not restored: keyspace new"),
            (&["--skip-confined"], "left out of the backup: keyspace new"),
        ] {
            let setup = two_regions().await;
            let follower = follower_with(&setup, options);
            let run = follower.first_run().await.unwrap();

            let recorder = &run.recorder;
            let save_next_write = async || {
                setup.fake.put("eu", "default", b"a", Some(b"1"));
                until(|| !recorder.is_idle()).await;
                follower.save(recorder).await.unwrap();
            };
            let events = async {
                until(|| recorder.complete() > Wall(0)).await;
                setup.fake.state().keyspaces.push(("new", "lww"));
                confine(&setup, "new", "us");
                confine(&setup, "people", "us");
                until(|| recorder.leaves_out_keyspaces() || recorder.complete() == Wall(0)).await;
                save_next_write().await;

                for keyspace in ["new", "people"] {
                    setup.fake.put("us", keyspace, b"later", Some(b"1"));
                }
                // Each keyspace would be read at least once between these.
                save_next_write().await;
                save_next_write().await;
            };
            tokio::select! {
                failed = Box::pin(run.recorder.run()) => panic!("{failed:?}"),
                () = Box::pin(events) => {}
            }

            // Without a choice, the metric stands still, and its alert fires.
            assert_eq!(run.recorder.complete() == Wall(0), options.is_empty());
            let list = setup.run("backup list @backups").await;
            let row = list.lines().find(|it| it.contains(" follow ")).unwrap();
            assert_eq!(row.split_whitespace().nth(3), Some("3"), "{list}");
            assert_contains(&restore(&setup, "--consistency regional").await, reported);
        }
    }

    #[tokio::test]
    async fn a_follower_keeps_its_region_when_a_node_of_another_one_answers() {
        let setup = two_regions().await;
        confine(&setup, "people", "us");
        let follower = follower_with(&setup, &["--skip-confined"]);
        let mut run = follower.first_run().await.unwrap();

        // The endpoint now leads to a node in `us`, as a load balancer does after a failover.
        setup.fake.state().is_failed_over = true;
        save_all(&follower, &run).await;
        assert!(run.recorder.leaves_out_keyspaces());

        run.chain_began = ago(FULL_EVERY);
        let next = follower.next_run(&run).await;
        assert_eq!(next.status.region, "us");
        assert_eq!(Vec::from_iter(next.base.left_out), ["people"]);
    }

    #[tokio::test]
    async fn a_follower_outside_a_confined_keyspace_saves_the_rest_and_is_never_complete() {
        let setup = two_regions().await;
        confine(&setup, "people", "us");
        let follower = follower_with(&setup, &[]);
        let run = follower.first_run().await.unwrap();
        assert_eq!(run.base.missing, ["people"]);

        setup.fake.put("eu", "default", b"a", Some(b"1"));
        save_when(&follower, &run, |it| !it.is_idle()).await;

        assert_eq!(run.recorder.complete(), Wall(0));
        let output = restore(&setup, "--consistency regional").await;
        assert_contains(&output, "default: 1 lines");
        assert_contains(&output, "not restored: keyspace people");
    }

    #[tokio::test]
    async fn a_follower_whose_base_was_deleted_ends_with_a_failure() {
        let (_setup, follower) = start().await;
        let run = Rc::new(follower.first_run().await.unwrap());
        follower.store.delete_folder(&run.base.name).unwrap();

        run.end.cancel();
        assert!(!follower.record(run).await);
    }

    #[tokio::test]
    async fn a_lost_position_leads_to_a_new_base() {
        let (setup, follower) = start().await;
        let series = || {
            follower
                .store
                .list("")
                .unwrap_or_default()
                .concat()
                .matches(".follow")
                .count()
        };
        let events = async {
            until(|| series() == 1).await;
            setup.fake.put("eu", "default", b"a", Some(b"1"));
            setup.fake.state().lost_positions = 0..1;
            until(|| series() == 2).await;
        };
        let mut out = Vec::new();
        tokio::select! {
            ended = Box::pin(follower.run(&mut out)) => panic!("{ended:?}"),
            () = events => {}
        }
        assert_contains(&String::from_utf8(out).unwrap(), "full, 1 lines");
        assert_contains(&restore(&setup, "-k default").await, "default: 1 lines");
    }
}
