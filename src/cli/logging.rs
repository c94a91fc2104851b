//! Writes the log to the error stream, with the levels that `STERNA_LOG` asks for, as text or as JSON.

use std::fmt;
use std::io::{self, IsTerminal as _};

use clap::{Arg, ArgMatches, ValueEnum, value_parser};
use sterna_command::NOTE_TARGET;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::command::Command;
use super::json_log::Line;
use super::messages::CleanFields;

/// Modules as earlier releases name them, and as they are named now. Filters may use either name, and the log shows the first.
const MOVED: [(&str, &str); 29] = [
    ("sterna::net", "sterna_net"),
    ("sterna::storage", "sterna_storage"),
    ("sterna::storage", "sterna_storage::database"),
    ("sterna::storage", "sterna_storage::disk"),
    ("sterna::storage", "sterna_storage::open"),
    ("sterna::storage", "sterna_storage::raft_log"),
    ("sterna::storage", "sterna_storage::threads"),
    ("sterna::storage", "sterna_storage::workers"),
    (
        "sterna::storage::compaction",
        "sterna_storage::workers::reclaim",
    ),
    ("sterna::storage::store", "sterna_storage::threads::worker"),
    ("sterna::api", "sterna_server::api"),
    ("sterna::console", "sterna_server::console"),
    ("sterna::http", "sterna_server::http"),
    ("sterna::metrics", "sterna_server::metrics"),
    ("sterna::node", "sterna_server::node"),
    ("sterna::redis", "sterna_server::redis"),
    ("sterna::cli::backup", "sterna_backup"),
    ("sterna::cli::lab", "sterna_lab"),
    ("sterna::cli::transfer", "sterna_transfer"),
    ("sterna::cli::bench", "sterna_lab::bench"),
    ("sterna::cli::export", "sterna_transfer::export"),
    ("sterna::cli::import", "sterna_transfer::import"),
    ("sterna::cli::migrate", "sterna_transfer::migrate"),
    ("sterna::cli::watch", "sterna_transfer::watch"),
    ("sterna::cli::transfer::backoff", "sterna_command::backoff"),
    (
        "sterna::cli::backup::restore_target",
        "sterna_backup::restore::target",
    ),
    ("sterna::cli::listing", "sterna_command::listing"),
    ("sterna::cli::options", "sterna_command::options"),
    (
        "sterna::cli::topology::file",
        "sterna_command::topology_file",
    ),
];

/// The value of `--log-format`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(super) enum LogFormat {
    // A variable that is set to nothing counts as unset.
    #[default]
    #[value(alias = "")]
    Text,
    Json,
}

impl LogFormat {
    const FLAG: &str = "log-format";

    /// The flag, which all commands have.
    pub(super) fn flag() -> Arg {
        Arg::new(Self::FLAG)
            .long(Self::FLAG)
            .env("STERNA_LOG_FORMAT")
            .global(true)
            .value_name("FORMAT")
            .value_parser(value_parser!(Self))
            // After the flags of the command, and before `--help`, which has 999.
            .display_order(998)
            .help("How to write the log, warnings and errors [default: text]")
    }

    pub(super) fn of(matches: &ArgMatches) -> Self {
        matches.get_one(Self::FLAG).copied().unwrap_or_default()
    }
}

pub(super) fn start(command: &Command, format: LogFormat) {
    // With all nodes in one process, every message would appear nine times.
    let default_filter = if matches!(command, Command::Dev(_)) {
        "sterna=warn,warn"
    } else {
        "sterna=info,warn"
    };
    // The engine takes a compaction that a stop interrupts for an error. The store reports those that have really failed.
    let default_filter = format!("{default_filter},lsm_tree::compaction::worker=off");

    let filter: Targets = std::env::var("STERNA_LOG")
        .ok()
        .and_then(|filter| filter.parse().ok())
        .unwrap_or_else(|| default_filter.parse().unwrap_or_default());

    let stderr = tracing_subscriber::fmt::layer()
        .fmt_fields(CleanFields)
        .event_format(WithOldNames(format))
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry()
        .with(stderr)
        .with(with_moved_modules(filter))
        .init();
}

/// A format with the names of modules that scripts for earlier releases search for.
struct WithOldNames(LogFormat);

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, CleanFields> for WithOldNames {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, CleanFields>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if is_cache_advice(event) {
            return Ok(());
        }

        if event.metadata().target() == NOTE_TARGET {
            let note = format!("note: {}", Line::of_event(event).message);
            return match self.0 {
                LogFormat::Text => writeln!(out, "{note}"),
                LogFormat::Json => writeln!(out, "{}", Line::new(Level::INFO, &note)),
            };
        }

        if self.0 == LogFormat::Json {
            let mut line = Line::of_event(event);
            line.target = old_name(&line.target);
            return writeln!(out, "{line}");
        }

        let mut line = String::new();
        let usual = Format::default().with_ansi(out.has_ansi_escapes());
        usual.format_event(context, Writer::new(&mut line), event)?;

        let target = event.metadata().target();
        out.write_str(&line.replacen(target, &old_name(target), 1))
    }
}

/// On a machine with many processors, the engine advises a larger cache at each start, so that it can hold whole filters. Ours are
/// partitioned. The same module also warns of real faults, so only the text tells them apart.
fn is_cache_advice(event: &Event<'_>) -> bool {
    let is_warning = *event.metadata().level() == Level::WARN;
    is_warning && (Line::of_event(event).message).starts_with("Cache shard capacity is less than")
}

fn old_name(target: &str) -> String {
    let matching = MOVED.iter().filter(|(_, new)| target.starts_with(new));
    match matching.max_by_key(|(_, new)| new.len()) {
        Some((old, new)) => target.replacen(new, old, 1),
        None => target.to_owned(),
    }
}

/// Gives each module that has moved the level of its old name.
fn with_moved_modules(filter: Targets) -> Targets {
    // The modules of the storage have moved twice: into its package, and there into folders.
    let old_targets = filter.iter().map(|(target, level)| {
        (
            target.replace("sterna_storage::", "sterna::storage::"),
            level,
        )
    });
    let mut old_targets = Vec::from_iter(old_targets.filter(|it| it.0.starts_with("sterna::")));

    // A later level replaces an earlier one, and the most specific name must win.
    old_targets.sort_by_key(|(target, _)| target.len());

    let mut moved = Targets::new();
    for (target, level) in old_targets {
        for (old, new) in MOVED {
            if let Some(below) = target.strip_prefix(old) {
                moved = moved.with_target(format!("{new}{below}"), level);
            } else if old.starts_with(&target) {
                moved = moved.with_target(new, level);
            }
        }
    }

    // A level for the new name wins.
    filter.clone().with_targets(moved).with_targets(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_advice_on_its_cache_is_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let layer = tracing_subscriber::fmt::layer()
            .fmt_fields(CleanFields)
            .event_format(WithOldNames(LogFormat::Text))
            .with_writer(file.reopen().unwrap());

        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            tracing::warn!("Cache shard capacity is less than 1 MB, which may cause");
            tracing::warn!("Version GC failed");
        });

        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(log.lines().count(), 1, "{log}");
        assert!(log.contains("Version GC failed"), "{log}");
    }

    #[test]
    fn the_log_names_modules_as_earlier_releases_do() {
        assert_eq!(
            old_name("sterna_server::node::watch"),
            "sterna::node::watch"
        );
        assert_eq!(
            old_name("sterna_lab::bench::load"),
            "sterna::cli::bench::load"
        );
        assert_eq!(old_name("quinn::endpoint"), "quinn::endpoint");
    }

    #[test]
    fn the_folders_of_the_storage_change_neither_the_log_nor_its_filters() {
        for (old, new) in [
            ("recover", "open::recover"),
            ("wal", "raft_log::wal"),
            ("compaction", "workers::reclaim"),
            ("store", "threads::worker"),
        ] {
            let (old, new) = (
                format!("sterna::storage::{old}"),
                format!("sterna_storage::{new}"),
            );
            assert_eq!(old_name(&new), old);

            let filter = with_moved_modules(format!("{old}=debug,warn").parse().unwrap());
            assert!(filter.would_enable(&new, &Level::DEBUG));
            assert!(!filter.would_enable("sterna_storage::disk::file", &Level::DEBUG));

            let in_package = old.replace("sterna::storage", "sterna_storage");
            let filter = with_moved_modules(format!("{in_package}=debug,warn").parse().unwrap());
            assert!(filter.would_enable(&new, &Level::DEBUG));
        }
    }

    #[test]
    fn a_filter_of_an_earlier_release_selects_the_same_modules() {
        let filter = "sterna::net::dial=debug,sterna::cli::lab=error,sterna::cli=debug,warn";
        let filter = with_moved_modules(filter.parse().unwrap());

        assert!(filter.would_enable("sterna_net::dial", &Level::DEBUG));
        assert!(!filter.would_enable("sterna_net::accept", &Level::DEBUG));
        assert!(filter.would_enable("sterna_backup::create", &Level::DEBUG));
        assert!(filter.would_enable("sterna_lab::bench", &Level::DEBUG));
        assert!(!filter.would_enable("sterna_lab::run", &Level::WARN));
    }
}
