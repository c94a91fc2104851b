//! Runs `timed.txt`.

use std::io;
use std::time::Duration;

use crate::generator::Command;
use crate::replies::Rule;
use crate::session::{Difference, Pair, Servers, flush};

const CONNECTIONS: usize = 3;

/// Compares both servers on each line. A difference has the number of its line.
#[expect(
    clippy::disallowed_methods,
    reason = "the servers take the time from their own clocks"
)]
pub(crate) fn run(servers: &Servers, lines: &[&str]) -> io::Result<Option<Difference>> {
    flush(servers)?;
    let pairs = (0..CONNECTIONS).map(|_| Pair::open(servers));
    let mut pairs = pairs.collect::<io::Result<Vec<Pair>>>()?;
    let mut sent = [const { None }; CONNECTIONS];
    for (step, line) in lines.iter().enumerate() {
        if let Some(millis) = line.strip_prefix("wait ") {
            let millis = millis.parse().map_err(io::Error::other)?;
            std::thread::sleep(Duration::from_millis(millis));
            continue;
        }
        let wrong = || io::Error::other(format!("timed.txt: {line}"));
        let (connection, rest) = line.split_at_checked(1).ok_or_else(wrong)?;
        let (what, words) = rest.split_at_checked(1).ok_or_else(wrong)?;
        let index = connection.parse::<usize>().map_err(io::Error::other)? - 1;
        let (Some(pair), Some(sent)) = (pairs.get_mut(index), sent.get_mut(index)) else {
            return Err(wrong());
        };
        if what == "!" {
            let theirs = pair.theirs.message()?.to_string();
            let ours = pair.ours.message();
            let ours = ours.map_or_else(
                |error| format!("no message: {error}"),
                |ours| ours.to_string(),
            );
            if ours != theirs {
                return Ok(Some(Difference { step, ours, theirs }));
            }
            continue;
        }
        if what != "<" {
            let words = words.split_whitespace();
            let command = Command {
                words: words.map(|word| word.as_bytes().to_vec()).collect(),
                rule: if what == "=" {
                    Rule::Success
                } else {
                    Rule::AnyOrder
                },
            };
            pair.send(&[&command])?;
            *sent = Some(command);
        }
        if what != "&" {
            let command = sent.take().ok_or_else(wrong)?;
            if let Some((ours, theirs)) = pair.receive(&command)? {
                return Ok(Some(Difference { step, ours, theirs }));
            }
        }
    }
    Ok(None)
}
