//! A Redis workload of short-lived data: sessions expire, hashes are deleted, and jobs are popped from a queue.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::connection::Outcome;
use super::worker::RegionRun;
use super::workload::Kind;

const SESSION_SECONDS: u64 = 10;
/// A hash is deleted, and a job is popped, after this many further operations of its worker.
const KEPT: u64 = 10;
/// The longest wait for replies. A node without a leader answers after 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(35);
/// The pause after a connection has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// Works until the end of the run. Each operation is one pipeline.
pub(super) async fn run(region: Arc<RegionRun>, worker: usize, address: String) {
    let value = "v".repeat(region.value_bytes);
    let (mut connection, mut n) = (None, 0);
    while let Some(due) = region.next().await {
        let commands = commands(&region.region, worker, n, &value);
        n += 1;
        let replied = tokio::time::timeout(TIMEOUT, call(&mut connection, &address, &commands));
        let outcome = match replied.await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => {
                connection = None;
                tokio::time::sleep(PAUSE).await;
                Outcome::Unknown("connection_lost".to_owned())
            }
        };
        if due >= region.measure_from {
            let latency = Instant::now().saturating_duration_since(due);
            region.count(Kind::Write, &outcome, due, latency);
        }
    }
}

/// The n-th operation of a worker. Each region has its own queue.
fn commands(region: &str, worker: usize, n: u64, value: &str) -> Vec<String> {
    let fields: String = (1..=9).map(|field| format!(" f{field} v{n}")).collect();
    let mut commands = vec![
        format!("SET session:{region}:{worker}:{n} {value} EX {SESSION_SECONDS}"),
        format!("HSET job:{region}:{worker}:{n}{fields}"),
        format!("LPUSH queue:{region} {value}"),
    ];
    if let Some(old) = n.checked_sub(KEPT) {
        commands.push(format!("RPOP queue:{region}"));
        commands.push(format!("DEL job:{region}:{worker}:{old}"));
    }
    commands
}

/// Sends inline commands, and reads their replies, which are no arrays and have no line breaks.
async fn call(
    connection: &mut Option<BufReader<TcpStream>>,
    address: &str,
    commands: &[String],
) -> io::Result<Outcome> {
    let stream = match connection {
        Some(stream) => stream,
        None => connection.insert(BufReader::new(TcpStream::connect(address).await?)),
    };
    let sent = commands.join("\r\n") + "\r\n";
    stream.write_all(sent.as_bytes()).await?;
    let mut outcome = Outcome::Done {
        is_absent: false,
        timestamp: None,
    };
    let (mut left, mut line) = (commands.len(), String::new());
    while left > 0 {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match line.trim_end().strip_prefix('-') {
            Some(error) if error.starts_with("UNKNOWN") => outcome = Outcome::Unknown(error.into()),
            Some(error) => outcome = Outcome::Failed(error.into()),
            None => {}
        }
        let has_text = line.starts_with('$') && !line.starts_with("$-1");
        left -= usize::from(!has_text);
    }
    Ok(outcome)
}
