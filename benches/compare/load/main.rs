//! One lean client for Sterna and etcd, so that the same share of the processors is left to both.

#![expect(clippy::print_stdout, reason = "it prints one line")]

mod etcd;
mod sterna;

use std::cell::Cell;
use std::io;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::io::BufStream;
use tokio::net::TcpStream;
use tokio::time::Instant;

const KEYS: u32 = 20_000;
const VALUE_BYTES: usize = 1024;

type Stream = BufStream<TcpStream>;

#[derive(Clone, Copy, ValueEnum)]
enum Server {
    Sterna,
    Etcd,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Write each key once, however long that takes
    Fill,
    /// Write random keys
    Writes,
    /// Read random keys, linearizably. They must exist
    Reads,
}

/// Sends requests for random values of 1 KiB, and prints their rate and latency. Each client has a connection, and one request at a time.
#[derive(Parser)]
struct Arguments {
    server: Server,
    workload: Workload,
    /// The clients are spread over these, each as HOST:PORT
    #[arg(required = true)]
    addresses: Vec<String>,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let (began, filled) = (Instant::now(), Cell::new(0));
    let next_key = || {
        if arguments.workload == Workload::Fill {
            return Some(filled.replace(filled.get() + 1)).filter(|key| *key < KEYS);
        }
        (began.elapsed().as_secs() < arguments.seconds).then(|| fastrand::u32(..KEYS))
    };
    let addresses = arguments.addresses.iter().cycle().take(arguments.clients);
    let clients: FuturesUnordered<_> = addresses
        .map(|it| client(it, &arguments, next_key))
        .collect();
    let mut times: Vec<Duration> = clients.try_concat().await?;
    let rate = times.len() as f64 / began.elapsed().as_secs_f64();
    times.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| {
        times
            .get(times.len() * percent / 100)
            .map_or(0.0, |it| it.as_secs_f64() * 1e3)
    });
    println!("{rate:.0}/s, p50 {p50:.2} ms, p99 {p99:.2} ms");
    Ok(())
}

/// Returns the time of each request.
async fn client(
    address: &str,
    arguments: &Arguments,
    next_key: impl Fn() -> Option<u32>,
) -> io::Result<Vec<Duration>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (mut stream, mut times) = (BufStream::new(socket), Vec::new());
    let mut rng = fastrand::Rng::new();
    let mut bytes = [0; VALUE_BYTES];

    for (number, key) in (0..).zip(std::iter::from_fn(next_key)) {
        // Values that compress would spare the servers most of their work for disks and links.
        let value = (arguments.workload != Workload::Reads).then(|| {
            rng.fill(&mut bytes);
            &bytes[..]
        });

        let (key, sent) = (format!("bench-{key:06}"), Instant::now());
        let received = match arguments.server {
            Server::Sterna => sterna::request(&mut stream, &key, value).await?,
            Server::Etcd => etcd::request(&mut stream, number, &key, value).await?,
        };
        if value.is_none() && received < VALUE_BYTES {
            return Err(io::Error::other(format!(
                "{key} is missing: run `fill` first"
            )));
        }
        times.push(sent.elapsed());
    }
    Ok(times)
}
