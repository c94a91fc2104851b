//! Measures tables on three nodes. `--help` says more.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command line tool"
)]

mod client;
mod cluster;
mod measure;
mod table;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum, value_parser};
use tokio::time::{Duration, sleep};

use client::Request;
use cluster::{Cluster, NODES};
use measure::{Cost, Latencies, RETRY_SECONDS, probe};
use table::{ITEM_BYTES, Query, Table, random_text};

const SMALL: Table = Table {
    name: "small",
    items: 10_000,
};
/// What is compared takes this many turns, so that other load on the machine hits all alike.
const TURNS: usize = 20;
const RATE_RATIO_MIN: f64 = 0.7;
const QUERY_RATIO_MAX: f64 = 2.0;

/// Compares PutItem and GetItem with plain HTTP, and PutItem with and without a stream. Then it loads a large table, indexes it,
/// deletes from it and drops it, and compares queries for 20 items with those in a table of 10,000.
///
/// The goals: 0.7 of each rate, at most twice the median time of a query, and no failed request. It needs Linux, and starts
/// its own nodes, with their data in TMPDIR. Exit codes: 0 all goals are met, 1 some are missed, 2 an error.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Arguments {
    /// The program `sterna`, from a release build
    sterna: PathBuf,
    /// Items of the large table, rounded up to a multiple of 10,000
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..1 << 40))]
    items: u64,
    /// Partitions of each keyspace
    #[arg(long, default_value_t = 1)]
    partitions: u16,
    /// The cache of each node
    #[arg(long, default_value_t = 256)]
    cache_mib: u32,
    /// The first of 12 free ports
    #[arg(long, default_value_t = 25_000, value_parser = value_parser!(u16).range(1..65_000))]
    port: u16,
    /// Only this part
    #[arg(long)]
    only: Option<Part>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Rates,
    Growth,
    /// Only loads a large table with a stream, and prints the memory of the nodes
    Memory,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = tokio::select! {
        result = Box::pin(run(&arguments)) => result,
        _ = tokio::signal::ctrl_c() => Err(io::ErrorKind::Interrupted.into()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

async fn run(arguments: &Arguments) -> io::Result<ExitCode> {
    if arguments.only == Some(Part::Memory) {
        return memory(arguments).await.map(|()| ExitCode::SUCCESS);
    }

    let mut is_met = arguments.only == Some(Part::Growth) || rates(arguments).await?;
    is_met &= arguments.only == Some(Part::Rates) || growth(arguments).await?;
    Ok(ExitCode::from(u8::from(!is_met)))
}

/// Writes new keys with both protocols, and then reads random ones.
async fn rates(arguments: &Arguments) -> io::Result<bool> {
    const TURN: usize = 10_000;
    let cluster = Cluster::start(arguments, arguments.port).await?;
    let table = Table {
        name: "rates",
        items: (TURNS * TURN) as u64,
    };
    let streamed = Table {
        name: "streamed",
        ..table
    };
    for request in [table.create(), streamed.create(), streamed.add_stream()] {
        cluster
            .client()
            .await?
            .retry(&request, RETRY_SECONDS)
            .await?;
    }

    let mut keys: Vec<u64> = (0..table.items).collect();
    fastrand::shuffle(&mut keys);
    let [
        mut put,
        mut put_item,
        mut get,
        mut get_item,
        mut with_stream,
    ] = [Cost::default(); 5];
    for turn in keys.chunks(TURN) {
        let plain = |key: &u64| Request::plain("PUT", *key, &random_text(ITEM_BYTES));
        put.add(&cluster, turn.iter().map(plain)).await?;
        put_item
            .add(&cluster, turn.iter().map(|key| table.put(*key)))
            .await?;
        with_stream
            .add(&cluster, turn.iter().map(|key| streamed.put(*key)))
            .await?;
    }
    let random = || (0..TURN).map(|_| fastrand::u64(..table.items));
    for _ in 0..TURNS {
        get.add(&cluster, random().map(|key| Request::plain("GET", key, "")))
            .await?;
        get_item
            .add(&cluster, random().map(|key| table.get(key)))
            .await?;
    }
    let mut is_met = true;
    for (name, item, other, plain) in [
        ("PutItem", put_item, "plain HTTP", put),
        ("PutItem with a stream", with_stream, "without", put_item),
        ("GetItem", get_item, "plain HTTP", get),
    ] {
        let (ratio, by_cpu) = (
            item.rate() / plain.rate(),
            plain.cpu_micros as f64 / item.cpu_micros as f64,
        );
        println!("{name}: {item}\n  {other}: {plain}");
        is_met &= judge(
            &format!("ratio {ratio:.2}, by CPU {by_cpu:.2}"),
            ratio >= RATE_RATIO_MIN,
        );
    }
    Ok(is_met)
}

async fn growth(arguments: &Arguments) -> io::Result<bool> {
    let cluster = &Cluster::start(arguments, arguments.port).await?;
    let other = &Cluster::start(arguments, arguments.port + 2 * NODES).await?;
    for cluster in [cluster, other] {
        cluster
            .client()
            .await?
            .retry(&SMALL.create(), RETRY_SECONDS)
            .await?;
        Cost::of_batches(cluster, 0..SMALL.items, |it| SMALL.put_all(it)).await?;
        build_index(cluster, SMALL).await?;
    }
    let large = Table {
        name: "large",
        items: arguments.items.next_multiple_of(SMALL.items),
    };
    let tenth = large.items / 10;
    cluster.client().await?.retry(&large.create(), 0).await?;
    load(cluster, large).await?;
    let queries = |kinds| compare_queries([cluster, other], large, kinds);

    println!("While an index is built");
    let mut is_met = probe(cluster, large, build_index(cluster, large)).await?;
    is_met &= queries([Query::Random, Query::RandomByIndex]).await?;

    println!("While {tenth} items are deleted from the head of the queue");
    let deletes = Cost::of_batches(cluster, 0..tenth, |it| large.delete_all(it));
    is_met &= probe(cluster, large, async {
        deletes.await.map(|cost| println!("  {cost}"))
    })
    .await?;
    is_met &= queries([Query::Queue, Query::QueueByIndex]).await?;

    let scatter = |at| large.queue_end() + 9 * at + fastrand::u64(..9);
    let cost = Cost::of_batches(cluster, 0..tenth, |it| large.delete_all(it.map(scatter))).await?;
    println!("{tenth} scattered deletes: {cost}");
    is_met &= queries([Query::Random, Query::RandomByIndex]).await?;

    println!("In the small table, while the large one is dropped");
    let dropped = async {
        cluster.client().await?.retry(&large.delete(), 0).await?;
        // Clients cannot see when all items are purged. This covers the beginning.
        sleep(Duration::from_micros(3 * large.items)).await;
        Ok(())
    };
    Ok(probe(cluster, SMALL, dropped).await? && is_met)
}

async fn memory(arguments: &Arguments) -> io::Result<()> {
    let cluster = Cluster::start(arguments, arguments.port).await?;
    let large = Table {
        name: "large",
        items: arguments.items.next_multiple_of(SMALL.items),
    };
    for request in [large.create(), large.add_stream()] {
        cluster
            .client()
            .await?
            .retry(&request, RETRY_SECONDS)
            .await?;
    }

    load(&cluster, large).await
}

async fn load(cluster: &Cluster, table: Table) -> io::Result<()> {
    let tenth = table.items / 10;
    for end in (1..=10).map(|step| step * tenth) {
        let cost = Cost::of_batches(cluster, end - tenth..end, |it| table.put_all(it)).await?;
        println!("{end} items: {cost}, {:?} MiB", cluster.memory_mib()?);
    }
    Ok(())
}

async fn build_index(cluster: &Cluster, table: Table) -> io::Result<()> {
    let mut client = cluster.client().await?;
    client.retry(&table.add_index(), 0).await?;
    let seconds = RETRY_SECONDS + table.items / 1_000;
    client
        .retry(&table.query(Query::QueueByIndex), seconds)
        .await
        .map(drop)
}

/// Queries the large table, the small one beside it, and the small one in a cluster that has nothing else, one request at a time.
async fn compare_queries(
    [cluster, other]: [&Cluster; 2],
    large: Table,
    kinds: [Query; 2],
) -> io::Result<bool> {
    let mut is_met = true;
    for kind in kinds {
        let mut sides = [
            (large, cluster.clients(1).await?, Latencies::default()),
            (SMALL, cluster.clients(1).await?, Latencies::default()),
            (SMALL, other.clients(1).await?, Latencies::default()),
        ];
        for _ in 0..500 {
            for (table, clients, latencies) in &mut sides {
                for client in clients {
                    latencies.add(client, &table.query(kind)).await?;
                }
            }
        }
        let [large, beside, alone] = sides.map(|(_, _, latencies)| latencies);
        println!("Query {kind:?}: {large}");
        for (name, small) in [("beside it", beside), ("alone", alone)] {
            let ratio = large.percentile_ms(50) / small.percentile_ms(50);
            let is_good =
                ratio <= QUERY_RATIO_MAX && large.errors.is_empty() && small.errors.is_empty();
            is_met &= judge(
                &format!("small table {name}: {small}; ratio {ratio:.2}"),
                is_good,
            );
        }
    }
    Ok(is_met)
}

fn judge(figures: &str, is_met: bool) -> bool {
    println!("  {figures}{}", if is_met { "" } else { "  MISS" });
    is_met
}
