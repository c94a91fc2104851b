//! One lean client for Sterna, etcd and Redis, so that the same share of the processors is left to each.

#![expect(clippy::print_stdout, reason = "it prints one line")]

mod etcd;
mod resp;
mod sterna;

use std::cell::Cell;
use std::io;
use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use tokio::io::BufStream;
use tokio::net::TcpStream;
use tokio::time::Instant;

const VALUE_BYTES: usize = 1024;

type Stream = BufStream<TcpStream>;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Server {
    /// Sterna, in HTTP
    Sterna,
    /// Sterna, in the calls of DynamoDB. It only writes, to the table `bench` with the string key `id`
    Tables,
    /// etcd, in gRPC, with linearizable reads
    Etcd,
    /// Any server that speaks the protocol of Redis
    Resp,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Write each key once, however long that takes
    Fill,
    /// Write random keys
    Writes,
    /// Write keys that do not exist yet
    Inserts,
    /// Read random keys. They must exist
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
    /// The number of different keys
    #[arg(long, default_value = "20000")]
    keys: NonZeroU32,
}

/// Hands each request to the next client that is free.
struct Schedule<'a> {
    arguments: &'a Arguments,
    began: Instant,
    next_number: Cell<u32>,
}

struct Client {
    stream: Stream,
    server: Server,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let arguments = Arguments::parse();

    // The clock starts after this, so that connecting does not count.
    let addresses = arguments.addresses.iter().cycle().take(arguments.clients);
    let clients = try_join_all(addresses.map(|it| Client::new(it, arguments.server))).await?;

    let schedule = Schedule {
        arguments: &arguments,
        began: Instant::now(),
        next_number: Cell::new(0),
    };
    let runs: FuturesUnordered<_> = clients.into_iter().map(|it| it.run(&schedule)).collect();
    let mut times: Vec<Duration> = runs.try_concat().await?;
    let rate = times.len() as f64 / schedule.began.elapsed().as_secs_f64();

    times.sort_unstable();
    let [p50, p99, p999, max] = [500, 990, 999, 1000].map(|permille| {
        let time = times.get(times.len() * permille / 1000).or(times.last());
        time.map_or(0.0, |it| it.as_secs_f64() * 1e3)
    });
    println!("{rate:.0}/s, p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms, max {max:.2} ms");
    Ok(())
}

impl Client {
    async fn new(address: &str, server: Server) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;

        let stream = BufStream::new(socket);
        Ok(Self { stream, server })
    }

    /// Returns the time of each request.
    async fn run(mut self, schedule: &Schedule<'_>) -> io::Result<Vec<Duration>> {
        let stream = &mut self.stream;
        let mut times = Vec::new();
        let mut rng = fastrand::Rng::new();
        let mut bytes = [0; VALUE_BYTES];

        for (number, key) in (0..).zip(std::iter::from_fn(|| schedule.next_key())) {
            let key = match schedule.arguments.workload {
                Workload::Inserts => format!("bench-{:016x}", rng.u64(..)),
                Workload::Fill | Workload::Writes | Workload::Reads => format!("bench-{key:06}"),
            };
            // Values that compress would spare the servers most of their work for disks and links.
            let value = (schedule.arguments.workload != Workload::Reads).then(|| {
                rng.fill(&mut bytes);
                &bytes[..]
            });

            let sent = Instant::now();
            let received = match self.server {
                Server::Sterna => sterna::request(stream, &key, value).await?,
                Server::Tables => sterna::put_item(stream, &key, value).await?,
                Server::Etcd => etcd::request(stream, number, &key, value).await?,
                Server::Resp => resp::request(stream, &key, value).await?,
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
}

impl Schedule<'_> {
    fn next_key(&self) -> Option<u32> {
        let Arguments {
            workload,
            seconds,
            keys,
            ..
        } = *self.arguments;
        let number = self.next_number.get();
        self.next_number.set(number.checked_add(1)?);

        match workload {
            Workload::Fill => (number < keys.get()).then_some(number),
            Workload::Writes | Workload::Inserts | Workload::Reads => {
                (self.began.elapsed().as_secs() < seconds).then(|| fastrand::u32(..keys.get()))
            }
        }
    }
}
