//! Measures how the time of each Redis command grows with the size of its key. `--help` says more.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command line tool that reads the clock"
)]

mod cases;
mod client;
mod measure;
mod node;
mod report;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use clap::builder::RangedU64ValueParser;
use sterna_redis_comparison::RedisServer;

use cases::{Case, Data};
use client::Client;
use measure::{Run, Timings};
use node::Node;

/// Runs every Redis command on keys of two sizes, warm and after a restart, beside redis-server, while another client reads
/// a small key.
///
/// The goal: times grow as Redis documents it, and the other client waits less than 50 ms, unless Redis makes it wait as
/// long. It starts its own servers, with their data in TMPDIR. Exit codes: 0 all cases meet the goal, 1 some miss it, 2 an
/// error, or a command that cases.txt lacks.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Arguments {
    /// The program `sterna`, from a release build
    sterna: PathBuf,
    /// Elements of the smaller keys
    #[arg(long, default_value_t = 100_000, value_parser = size())]
    small: usize,
    /// Elements of the larger keys
    #[arg(long, default_value_t = 1_000_000, value_parser = size())]
    large: usize,
    /// Only these commands, or those on this data: hash, set, zset, list, stream, keys. Separated by commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    only: Vec<String>,
}

/// Smaller keys would not last for all cases that remove an element.
fn size() -> RangedU64ValueParser<usize> {
    (2_000..100_000_000).into()
}

fn main() -> ExitCode {
    run(&Arguments::parse()).unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn run(arguments: &Arguments) -> io::Result<ExitCode> {
    let began = Instant::now();
    let cases = choose_cases(arguments)?;
    let missing = || io::Error::other("there is no redis-server: install Redis");
    let redis = RedisServer::start()?.ok_or_else(missing)?;
    let sizes = [arguments.small, arguments.large];
    let mut results = sizes.map(|_| vec![Timings::default(); cases.len()]);
    for (size, timings) in sizes.into_iter().zip(&mut results) {
        let rows = cases.iter().zip(timings);
        // The commands on all keys get a node of their own, since they delete all.
        let (keys, collections): (Vec<_>, _) = rows.partition(|(case, _)| case.data == Data::Keys);
        for rows in [collections, keys] {
            if !rows.is_empty() {
                let mut node = Node::new(&arguments.sterna)?;
                Run::new(size, began).measure(rows, &mut node, &redis.address)?;
            }
        }
    }
    let missed = report::print(&cases, sizes, &results);
    Ok(ExitCode::from(u8::from(missed > 0)))
}

/// The cases to run. Fails if the server has a command that `cases.txt` lacks.
fn choose_cases(arguments: &Arguments) -> io::Result<Vec<Case>> {
    let (mut cases, excused) = cases::read()?;
    let node = Node::new(&arguments.sterna)?;
    let mut lacking = Client::open(&node.address)?.commands()?;
    lacking.retain(|name| {
        let name = name.split('|').next().unwrap_or(name);
        !excused.contains(&name) && !cases.iter().any(|case| case.is_of(name))
    });
    if !lacking.is_empty() {
        return Err(io::Error::other(format!(
            "add a case to cases.txt, or the reason why there is none: {}",
            lacking.join(" ")
        )));
    }
    let only = &arguments.only;
    let is_named = |case: &Case, name: &String| case.is_of(name) || case.data.name() == name;
    if let Some(name) = (only.iter()).find(|name| !cases.iter().any(|case| is_named(case, name))) {
        return Err(io::Error::other(format!(
            "--only {name}: cases.txt has no such case"
        )));
    }
    cases.retain(|case| only.is_empty() || only.iter().any(|name| is_named(case, name)));
    Ok(cases)
}
