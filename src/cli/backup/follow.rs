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
use futures_util::future::{FutureExt as _, OptionFuture, join};
use sterna_client::{Client, Outcome};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::ago;
use super::catalog::{Manifest, is_name};
use super::create::{CreateArgs, Created, FULL_EVERY};
use super::recorder::{Recorder, now};
use super::store::{Store, UNAVAILABLE};
use crate::cli::signals::stop_signal;
use crate::cli::{CommandError, Exit, Result};

/// The time between two segments while data changes.
const BUSY_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two segments while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_mins(1);
/// How often the follower checks whether something is due.
const TICK: Duration = Duration::from_millis(100);
/// The pause after a failure. For backups, it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// How long the first and the last segment wait for the latest writes.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// How long the last segment may take after a signal.
const STOP_MAX: Duration = Duration::from_secs(25);
const METRIC: &str = "sterna_backup_complete_timestamp_seconds";

struct Follower<'a> {
    args: &'a CreateArgs,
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
    /// Whether the base was deleted, or somebody has made a newer full backup.
    is_outdated: Cell<bool>,
    end: CancellationToken,
}

pub(super) async fn follow(
    args: &CreateArgs,
    store: Arc<dyn Store>,
    out: &mut dyn Write,
) -> Result<Exit> {
    let follower = Follower {
        args,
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

impl Follower<'_> {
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

    /// Makes the first base. Fails only if trying again would not help.
    async fn first_run(&self) -> Result<Run> {
        loop {
            let error = match self
                .begin(self.args.clone(), self.args.node.client()?)
                .await
            {
                Ok(run) => return Ok(run),
                Err(error) => error,
            };
            let may_pass = matches!(&error, CommandError::Client(error) if error.outcome() != Outcome::Refused)
                || matches!(&error, CommandError::File { source, .. } if source.kind() == UNAVAILABLE)
                || matches!(error, CommandError::Stopped(_));
            if !may_pass {
                return Err(error);
            }
            tracing::warn!("no backup yet: {error}");
            sleep(PAUSE).await;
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
        let created = self.blocking(move |store| {
            let mut notes = Vec::new();
            let created = Handle::current().block_on(args.create(store, &client, &mut notes));
            String::from_utf8_lossy(&notes)
                .lines()
                .for_each(|note| tracing::info!("{note}"));
            created.map(|created| (created, client))
        });
        let (
            Created {
                manifest,
                status,
                chain_began,
            },
            client,
        ) = created.await?;
        Ok(Run {
            recorder: Recorder::new(client, status, &manifest, self.args.consistency),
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
            saved = self.save_segments(&run) => saved,
        };
        saved.unwrap_or_else(|error| {
            tracing::warn!("backup {} is not continued: {error}", run.base.name);
            run.is_outdated.set(true);
            false
        })
    }

    async fn save_segments(&self, run: &Run) -> Result<bool> {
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
        let is_complete = catch_up(recorder).await;
        if !is_complete {
            tracing::warn!(
                "the segments of backup {} may lack the last writes",
                run.base.name
            );
        }
        self.save(recorder).await?;
        Ok(is_complete)
    }

    /// Writes a segment, however long that takes. Each attempt has the same name and content, so a late one does no harm.
    async fn save(&self, recorder: &Recorder) -> Result<()> {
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
    while recorder.complete() < wanted && start.elapsed() < CATCH_UP_MAX {
        sleep(TICK).await;
    }
    recorder.complete() >= wanted
}

/// Reads the manifests after the name `checked`, and returns the last name. `None` if one is of a full backup, or `base` is gone.
fn check_base(store: &dyn Store, base: &Manifest, mut checked: String) -> Result<Option<String>> {
    let mut names = store.list("").map_err(store.error("read", ""))?;
    if !names.contains(&base.name) {
        return Ok(None);
    }
    names.retain(|name| is_name(name) && *name > checked && !base.follows.contains(name));
    for name in names {
        match store.available(Manifest::read(store, &name))? {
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
