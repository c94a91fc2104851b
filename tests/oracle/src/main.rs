//! Compares a server with the real Redis. `--help` says more.

use std::io;
use std::process::ExitCode;

use clap::Parser;
use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, Servers, Slots};

/// Sends the same random commands to two servers, and compares their replies. All data of both servers is deleted. At
/// the first difference it prints the shortest sequence of commands that shows it. Exit codes: 0 no difference, 1 a
/// difference, 2 an error.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
#[expect(clippy::struct_excessive_bools, reason = "flags of the command line")]
struct Arguments {
    /// The server to test.
    #[arg(long, value_name = "HOST:PORT")]
    ours: String,
    /// A redis-server.
    #[arg(long, value_name = "HOST:PORT")]
    theirs: String,
    /// A node of another region than `--ours`. Before keys are flushed and after each seed, it must get the same keys as
    /// the redis-server.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["timed", "waiting"])]
    second_region: Option<String>,
    /// What the two servers are.
    #[arg(long, value_enum, default_value_t = Slots::Ignored, conflicts_with_all = ["timed", "notifications"])]
    slots: Slots,
    /// How many commands to send.
    #[arg(long, default_value_t = 100_000)]
    commands: usize,
    /// The first seed. Each seed gives 400 commands, and begins with empty servers.
    #[arg(long, default_value_t = 0, value_name = "SEED")]
    from: u64,
    /// Commands that are not sent, separated by commas: the first words of their lines in commands.txt.
    #[arg(long, value_delimiter = ',', value_name = "WORDS")]
    without: Vec<String>,
    /// Only compare what depends on time: expiry, and commands that wait.
    #[arg(long)]
    timed: bool,
    /// Only compare commands that wait while others change their keys. The number of commands is that of the seeds.
    #[arg(long)]
    waiting: bool,
    /// Also compare keyspace notifications.
    #[arg(long, conflicts_with_all = ["timed", "waiting"])]
    notifications: bool,
    /// Go on after this many differences.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    tolerate: usize,
}

fn run(arguments: Arguments) -> io::Result<ExitCode> {
    let servers = Servers {
        ours: arguments.ours,
        theirs: arguments.theirs,
        second_region: arguments.second_region,
    };
    let comparison = Comparison::new(servers, &arguments.without)?.with_slots(arguments.slots);
    if !comparison.unknown.is_empty() {
        println!("unknown, not compared: {}", comparison.unknown.join(", "));
    }
    if arguments.timed {
        let mismatch = comparison.run_timed()?;
        if let Some(mismatch) = &mismatch {
            println!("{mismatch}");
        }
        return Ok(ExitCode::from(u8::from(mismatch.is_some())));
    }
    let (mut left, mut found) = (arguments.commands, 0);
    for seed in arguments.from.. {
        let commands = left.min(if arguments.waiting {
            1
        } else {
            COMMANDS_PER_SEED
        });
        if commands == 0 {
            break;
        }
        left -= commands;
        let mismatch = if arguments.waiting {
            comparison.run_waiting(seed)
        } else if arguments.notifications {
            comparison.run_notified(seed, commands)
        } else {
            comparison.run(seed, commands)
        };
        if let Some(mismatch) = mismatch? {
            println!("{mismatch}");
            found += 1;
            if found > arguments.tolerate {
                return Ok(ExitCode::from(1));
            }
        }
    }
    println!("{} commands, {found} differences", arguments.commands);
    Ok(ExitCode::from(u8::from(found > 0)))
}

fn main() -> ExitCode {
    run(Arguments::parse()).unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}
