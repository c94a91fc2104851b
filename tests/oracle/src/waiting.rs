//! A command that waits, while other connections change its keys.

use std::io;
use std::time::{Duration, Instant};

use crate::generator::{CONNECTIONS, Command, Step};
use crate::replies::Reply;
use crate::session::{Difference, Pair, Servers, flush};

/// The server to test must show within this time that a command waits.
const START_MAX: Duration = Duration::from_secs(30);

/// Sends the steps one after another, while another connection waits with one of the commands `waits` after the other. After each step,
/// it must have got its reply from both servers or from none. Each command that was sent is added to `log`.
pub(crate) fn run(
    servers: &Servers,
    steps: &[Step],
    waits: &[Command],
    log: &mut Vec<String>,
) -> io::Result<Option<Difference>> {
    flush(servers)?;
    let writers = (0..CONNECTIONS).map(|_| Pair::open(servers));
    let mut writers = writers.collect::<io::Result<Vec<Pair>>>()?;
    let mut waiter = Pair::open(servers)?;
    let mut control = Pair::open(servers)?;
    let mut waits = waits.iter().peekable();
    for (step, next) in steps.iter().enumerate() {
        let difference = |(ours, theirs)| Some(Difference { step, ours, theirs });
        while let Some(command) = waits.peek() {
            if !waiter.is_open() {
                log.push(command.line(CONNECTIONS));
                waiter.send(&[command])?;
            }
            // This server has then sent the replies to all commands before.
            control.theirs.call("PING")?;
            if !waiter.theirs.has_reply()? {
                if let Some(info) = await_blocked(&mut control)? {
                    return Ok(difference((info.to_string(), "a client waits".to_owned())));
                }
                break;
            }
            if let Some(replies) = waiter.receive(command)? {
                // Who waits looks at all keys again, and one may have got another type.
                let is_allowed = replies.0.starts_with("-WRONGTYPE");
                return Ok(difference(replies).filter(|_| !is_allowed));
            }
            waits.next();
        }
        let Some(writer) = writers.get_mut(next.connection) else {
            continue;
        };
        for command in &next.commands {
            log.push(command.line(next.connection));
            writer.send(&[command])?;
            if let Some(replies) = writer.receive(command)? {
                return Ok(difference(replies));
            }
        }
        if writer.has_ended {
            break;
        }
    }
    Ok(None)
}

/// Waits until a client of the server to test waits. Returns what the server says if it does not.
#[expect(
    clippy::disallowed_methods,
    reason = "the servers take the time from their own clocks"
)]
fn await_blocked(control: &mut Pair) -> io::Result<Option<Reply>> {
    let began = Instant::now();
    loop {
        let info = control.ours.call("INFO clients")?;
        if info.to_string().contains("blocked_clients:1") {
            return Ok(None);
        }
        if began.elapsed() > START_MAX {
            return Ok(Some(info));
        }
    }
}
