//! Sends the same random commands to two servers that speak the protocol of Redis, and compares the replies.
//!
//! `commands.txt` says which commands there are, and `allowed.rs` which replies may differ.

mod allowed;
mod arguments;
mod connection;
mod contents;
mod generator;
mod notifications;
mod replies;
mod server;
mod session;
mod slots;
mod syntax;
#[cfg(test)]
mod tests;
mod timed;
mod waiting;

use std::fmt;
use std::io;

use connection::Connection;
pub use contents::Contents;
use generator::Step;
pub use server::RedisServer;
pub use session::Servers;
pub use slots::Slots;
use syntax::Syntax;

/// Commands for each seed. The servers are empty before.
pub const COMMANDS_PER_SEED: usize = 400;

/// The number of commands of a seed while other connections wait. Each of these commands is sent alone.
const STEPS_WHILE_WAITING: usize = 100;

/// Compares two servers.
#[derive(Debug)]
pub struct Comparison {
    servers: Servers,
    syntaxes: Vec<Syntax>,
    slots: Slots,
    /// Commands that the server to test does not have.
    pub unknown: Vec<String>,
}

/// Two replies that differ, and the shortest way to them that was found.
#[derive(Debug)]
pub struct Mismatch {
    /// The seed that shows it, if it was found with one.
    pub seed: Option<u64>,
    /// The commands as `redis-cli` takes them, each after the number of its connection.
    pub commands: Vec<String>,
    /// The last reply of the server to test.
    pub ours: String,
    /// The last reply of the other.
    pub theirs: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(seed) = self.seed {
            writeln!(f, "seed {seed}")?;
        }

        // The replies come first, because logs are often cut off within a long list of commands.
        writeln!(f, "  ours:   {}", self.ours)?;
        writeln!(f, "  theirs: {}", self.theirs)?;

        write!(f, "after these commands:")?;
        for command in &self.commands {
            write!(f, "\n  {command}")?;
        }
        Ok(())
    }
}

impl Comparison {
    /// Asks which commands both servers have. The others are not sent, nor those whose lines
    /// in `commands.txt` begin with words of `without`.
    pub fn new(servers: Servers, without: &[String]) -> io::Result<Self> {
        let mut syntaxes = syntax::all().map_err(io::Error::other)?;
        let mut names: Vec<String> = syntaxes
            .iter()
            .map(|syntax| syntax.name().join(" "))
            .collect();
        names.retain(|name| !name.is_empty());
        names.sort();
        names.dedup();
        let mut unknown = Vec::new();
        let mut too_new = Vec::new();
        for name in names {
            if !has_command(&servers.theirs, &name)? {
                too_new.push(name);
            } else if !has_command(&servers.ours, &name)? {
                unknown.push(name);
            }
        }
        syntaxes.retain(|syntax| {
            let name = syntax.name().join(" ");
            let line = format!("{} ", syntax.line.to_ascii_lowercase());
            let is_left_out =
                |start: &String| line.starts_with(&format!("{} ", start.to_ascii_lowercase()));
            !unknown.contains(&name) && !too_new.contains(&name) && !without.iter().any(is_left_out)
        });
        Ok(Self {
            servers,
            syntaxes,
            slots: Slots::Ignored,
            unknown,
        })
    }

    /// Draws keys and commands for servers with hash slots.
    #[must_use]
    pub fn with_slots(mut self, slots: Slots) -> Self {
        self.syntaxes
            .retain(|syntax| !allowed::is_left_out(syntax, slots));
        Self { slots, ..self }
    }

    /// Compares what depends on time: expiry, and commands that wait. It takes a few seconds.
    pub fn run_timed(&self) -> io::Result<Option<Mismatch>> {
        let lines = include_str!("timed.txt").lines();
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let lines: Vec<&str> = lines.collect();
        let difference = timed::run(&self.servers, &lines)?;
        Ok(difference.map(|difference| Mismatch {
            seed: None,
            commands: lines
                .iter()
                .take(difference.step + 1)
                .map(|line| (*line).to_owned())
                .collect(),
            ours: difference.ours,
            theirs: difference.theirs,
        }))
    }

    /// Sends commands of a seed while other connections wait for changes.
    pub fn run_waiting(&self, seed: u64) -> io::Result<Option<Mismatch>> {
        let steps = generator::steps(seed, STEPS_WHILE_WAITING, &self.syntaxes, self.slots);
        let waits = generator::waiting(seed, &self.syntaxes, self.slots);
        let mut commands = Vec::new();
        let difference = session::patiently(|| {
            commands.clear();
            waiting::run(&self.servers, &steps, &waits, &mut commands)
        })?;
        Ok(difference.map(|difference| Mismatch {
            seed: Some(seed),
            commands,
            ours: difference.ours,
            theirs: difference.theirs,
        }))
    }

    /// Sends the commands of a seed, at most so many, to empty servers.
    pub fn run(&self, seed: u64, commands: usize) -> io::Result<Option<Mismatch>> {
        let steps = generator::steps(seed, commands, &self.syntaxes, self.slots);
        self.run_steps(seed, steps, &mut || {})
    }

    /// As [`Self::run`], but also compares all keyspace notifications, in their order.
    pub fn run_notified(&self, seed: u64, commands: usize) -> io::Result<Option<Mismatch>> {
        let mut steps = generator::steps(seed, commands, &self.syntaxes, self.slots);
        steps.insert(0, Step::LISTEN);
        self.run_steps(seed, steps, &mut || {})
    }

    /// As [`Self::run`], but calls `restart` at a random moment. That must restart the server to test, so that it forgets
    /// what it has only in memory, and wait until it is ready.
    pub fn run_with_restart(
        &self,
        seed: u64,
        commands: usize,
        restart: &mut dyn FnMut(),
    ) -> io::Result<Option<Mismatch>> {
        let mut steps = generator::steps(seed, commands, &self.syntaxes, self.slots);
        let at = fastrand::Rng::with_seed(seed).usize(steps.len() / 4..=steps.len());
        steps.insert(at, Step::RESTART);
        self.run_steps(seed, steps, restart)
    }

    fn run_steps(
        &self,
        seed: u64,
        steps: Vec<Step>,
        restart: &mut dyn FnMut(),
    ) -> io::Result<Option<Mismatch>> {
        let Some(difference) = session::run(&self.servers, &steps, restart)? else {
            return Ok(None);
        };
        let (steps, difference) = session::shrink(&self.servers, steps, difference, restart)?;
        let commands = steps.iter().flat_map(|step| {
            let commands = step.commands.iter();
            let lines = commands.map(|command| command.line(step.connection));
            let restart = step.is_restart().then_some("(restart)");
            let listen = step.is_listen().then_some("(notifications)");
            lines.chain(restart.or(listen).map(str::to_owned))
        });
        Ok(Some(Mismatch {
            seed: Some(seed),
            commands: commands.collect(),
            ours: difference.ours,
            theirs: difference.theirs,
        }))
    }
}

fn has_command(address: &str, name: &str) -> io::Result<bool> {
    // Some commands change the connection, and some servers close it.
    let reply = Connection::open(address)?.call(name);
    Ok(!reply.is_ok_and(|reply| reply.is_error() && reply.starts_with("ERR unknown ")))
}
