//! Writes the log to the error stream, with the levels that `STERNA_LOG` asks for, as text or as JSON.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, IsTerminal as _};

use clap::{Arg, ArgMatches, ValueEnum, value_parser};
use sterna_command::{CommandError, NOTE_TARGET, Result};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::command::Command;
use super::json_log::Line;
use super::messages::CleanFields;

/// The variable with the levels of the log.
const FILTER_VARIABLE: &str = "STERNA_LOG";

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

pub(super) fn start(command: &Command, format: LogFormat) -> Result<()> {
    // A variable that is set to nothing counts as unset.
    let filter = match std::env::var_os(FILTER_VARIABLE).filter(|it| !it.is_empty()) {
        Some(text) => parse_filter(&text)?,
        None => default_filter(command),
    };

    let stderr = tracing_subscriber::fmt::layer()
        .fmt_fields(CleanFields)
        .event_format(format)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry()
        .with(stderr)
        .with(filter)
        .init();
    Ok(())
}

fn default_filter(command: &Command) -> Targets {
    // With all nodes in one process, every message would appear nine times.
    let own_level = if matches!(command, Command::Dev(_)) {
        Level::WARN
    } else {
        Level::INFO
    };

    Targets::new()
        .with_default(Level::WARN)
        .with_target("sterna", own_level)
        // The engine takes a compaction that a stop interrupts for an error. The store reports those that have really failed.
        .with_target("lsm_tree::compaction::worker", LevelFilter::OFF)
}

fn parse_filter(text: &OsStr) -> Result<Targets> {
    let refusal = |why: &dyn fmt::Display| {
        CommandError::usage(format!(
            "{FILTER_VARIABLE}={}: {why}. Write a level, or modules with their levels, such as sterna_net=debug,sterna=info,warn",
            text.display()
        ))
    };
    let text = text.to_str().ok_or_else(|| refusal(&"it is not UTF-8"))?;

    if let Some(why) = text.split(',').find_map(fault_in) {
        return Err(refusal(&why));
    }
    text.parse::<Targets>().map_err(|error| refusal(&error))
}

/// Finds the mistakes in a directive that the parser accepts, and that would hide lines of the log unnoticed.
fn fault_in(directive: &str) -> Option<String> {
    let (module, level) = directive.split_once('=').unwrap_or(("", directive));

    // The parser takes a mistyped level for a module, nothing for the level `error`, and a space for a part of a name.
    if level.is_empty() || level.parse::<LevelFilter>().is_err() || module.contains(' ') {
        return Some(format!(
            "{directive:?} is neither LEVEL nor MODULE=LEVEL, with the level error, warn, info, debug, trace or off"
        ));
    }

    let is_of_program = module.starts_with("sterna::");
    let exists = module.starts_with("sterna::cli") || module == NOTE_TARGET;
    (is_of_program && !exists).then(|| {
        format!("there is no module `{module}`: names begin with their package, as in sterna_server::node")
    })
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, CleanFields> for LogFormat {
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
            return match self {
                Self::Text => writeln!(out, "{note}"),
                Self::Json => writeln!(out, "{}", Line::new(Level::INFO, &note)),
            };
        }

        match self {
            Self::Text => Format::default().format_event(context, out, event),
            Self::Json => writeln!(out, "{}", Line::of_event(event)),
        }
    }
}

/// On a machine with many processors, the engine advises a larger cache at each start, so that it can hold whole filters. Ours are
/// partitioned. The same module also warns of real faults, so only the text tells them apart.
fn is_cache_advice(event: &Event<'_>) -> bool {
    let is_warning = *event.metadata().level() == Level::WARN;
    is_warning && (Line::of_event(event).message).starts_with("Cache shard capacity is less than")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_advice_on_its_cache_is_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let layer = tracing_subscriber::fmt::layer()
            .fmt_fields(CleanFields)
            .event_format(LogFormat::Text)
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
    fn a_filter_selects_modules_and_packages() {
        let filter = parse_filter("sterna_net::dial=debug,sterna=info,warn".as_ref()).unwrap();

        assert!(filter.would_enable("sterna_net::dial", &Level::DEBUG));
        assert!(!filter.would_enable("sterna_net::accept", &Level::DEBUG));
        assert!(filter.would_enable("sterna_backup::save", &Level::INFO));
        assert!(!filter.would_enable("quinn", &Level::INFO));
    }

    #[test]
    fn a_faulty_filter_is_refused() {
        for text in [
            "sterna=loud",
            "verbose",
            "warn, sterna=debug",
            "a=b=debug",
            "debug,",
            "sterna=",
            "sterna::node=info",
        ] {
            let error = parse_filter(text.as_ref()).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("STERNA_LOG={text}: ")),
                "{error}"
            );
        }
    }
}
