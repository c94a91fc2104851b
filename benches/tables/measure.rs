//! Sends load, and measures rates and latencies.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::{fmt, io};

use futures_util::future::try_join_all;
use tokio::time::{Duration, Instant, sleep};

use crate::client::{Client, Request};
use crate::cluster::Cluster;
use crate::table::{BATCH, Query, Table};

/// Connections to each node under full load.
const CLIENTS: usize = 32;
/// How long a failed request is repeated.
pub(crate) const RETRY_SECONDS: u64 = 120;

/// What a number of requests or items has cost.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    count: u64,
    time: Duration,
    pub(crate) cpu_micros: u64,
    retries: u64,
}

impl Cost {
    /// Sends the requests under full load, and adds their cost.
    pub(crate) async fn add(
        &mut self,
        cluster: &Cluster,
        requests: impl Iterator<Item = Request>,
    ) -> io::Result<()> {
        let (clients, requests) = (cluster.clients(CLIENTS).await?, RefCell::new(requests));
        let next = || requests.borrow_mut().next();
        let (began, cpu_micros) = (Instant::now(), cluster.cpu_micros()?);
        let runs = clients.into_iter().map(async |mut client| {
            let (mut count, mut retries) = (0, 0);
            while let Some(request) = next() {
                retries += client.retry(&request, RETRY_SECONDS).await?;
                count += 1;
            }
            io::Result::Ok((count, retries))
        });
        for (count, retries) in try_join_all(runs).await? {
            self.count += count;
            self.retries += retries;
        }
        self.time += began.elapsed();
        self.cpu_micros += cluster.cpu_micros()? - cpu_micros;
        Ok(())
    }

    /// Writes the items with these numbers in batches.
    pub(crate) async fn of_batches(
        cluster: &Cluster,
        numbers: Range<u64>,
        batch: impl Fn(Range<u64>) -> Request,
    ) -> io::Result<Self> {
        let (mut cost, batches) = (Self::default(), numbers.start / BATCH..numbers.end / BATCH);
        cost.add(
            cluster,
            batches.map(|at| batch(at * BATCH..(at + 1) * BATCH)),
        )
        .await?;
        cost.count *= BATCH;
        Ok(cost)
    }

    pub(crate) fn rate(self) -> f64 {
        self.count as f64 / self.time.as_secs_f64()
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rate, cpu) = (self.rate(), self.cpu_micros as f64 / self.count as f64);
        write!(
            f,
            "{rate:.0}/s, {cpu:.1} µs of CPU each, {} retries",
            self.retries
        )
    }
}

/// The latencies of one kind of request.
#[derive(Default)]
pub(crate) struct Latencies {
    times: Vec<Duration>,
    pub(crate) errors: Vec<String>,
}

impl Latencies {
    pub(crate) async fn add(&mut self, client: &mut Client, request: &Request) -> io::Result<()> {
        let began = Instant::now();
        self.errors.extend(client.call(request).await?);
        self.times.push(began.elapsed());
        Ok(())
    }

    pub(crate) fn percentile_ms(&self, percent: usize) -> f64 {
        let mut times = self.times.clone();
        times.sort_unstable();
        let time = times.get(times.len().saturating_sub(1) * percent / 100);
        time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99, max] = [50, 99, 100].map(|percent| self.percentile_ms(percent));
        let (errors, count) = (self.errors.len(), self.times.len());
        write!(
            f,
            "p50 {p50:.2} ms, p99 {p99:.1} ms, max {max:.0} ms, {errors} of {count} failed"
        )?;
        self.errors
            .first()
            .map_or(Ok(()), |error| write!(f, " ({error})"))
    }
}

/// Uses a table while `work` runs, and prints the latencies. Returns whether all requests have succeeded.
pub(crate) async fn probe(
    cluster: &Cluster,
    table: Table,
    work: impl Future<Output = io::Result<()>>,
) -> io::Result<bool> {
    let (mut clients, is_done) = (cluster.clients(1).await?, Cell::new(false));
    let (mut put, mut get, mut query) = <(Latencies, Latencies, Latencies)>::default();
    let probes = async {
        while !is_done.get() {
            for client in &mut clients {
                let number = table.random();
                put.add(client, &table.put(number)).await?;
                get.add(client, &table.get(number)).await?;
                query.add(client, &table.query(Query::Queue)).await?;
                sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    };
    let began = Instant::now();
    tokio::try_join!(probes, async { work.await.map(|()| is_done.set(true)) })?;
    println!(
        "  {:.1?}, then {:?} MiB",
        began.elapsed(),
        cluster.memory_mib()?
    );
    println!("  PutItem: {put}\n  GetItem: {get}\n  Query of the queue: {query}");
    Ok([put, get, query].iter().all(|it| it.errors.is_empty()))
}
