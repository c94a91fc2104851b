//! Prints the results, and marks what misses the goal.

use std::time::Duration;

use crate::cases::Case;
use crate::measure::{Timing, Timings};

/// The other client may wait this long, or as long as with Redis.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// A time may grow this many times more than Redis documents, for logarithms and the caches of the processor.
const GROWTH_SLACK: f64 = 3.0;
/// Smaller differences are noise of the disk and the scheduler: for a median, and for a single run.
const MEDIAN_NOISE: Duration = Duration::from_millis(1);
const SINGLE_NOISE: Duration = Duration::from_millis(10);

/// Prints a line for each case. Returns how many miss the goal.
pub(crate) fn print(cases: &[Case], sizes: [usize; 2], results: &[Vec<Timings>; 2]) -> usize {
    let [small, large] = sizes;
    println!(
        "Times in ms, with {small} and with {large} elements. `wait` is the longest one of another client.\n"
    );
    let times = format!("{:>8} {:>8} {:>7}", "small", "large", "growth");
    println!(
        "{:46} | {:25} | {:25} | {:7} | Redis",
        "", "Sterna, warm", "Sterna, after a restart", "Sterna"
    );
    println!(
        "{:44} O | {times} | {times} |    wait | {times}    wait",
        "command"
    );
    let mut missed = 0;
    for ((case, of_small), of_large) in cases.iter().zip(&results[0]).zip(&results[1]) {
        let warm = [&of_small.warm, &of_large.warm];
        let cold = [&of_small.cold, &of_large.cold];
        let redis = [&of_small.redis, &of_large.redis];
        let wait = longest_wait(warm).max(longest_wait(cold));
        let documented = if case.is_linear {
            large as f64 / small as f64
        } else {
            1.0
        };
        let grows = |[small, large]: [&Timing; 2], noise| {
            large.time > small.time.mul_f64(documented * GROWTH_SLACK) + noise
        };
        let warm_noise = if case.is_destructive {
            SINGLE_NOISE
        } else {
            MEDIAN_NOISE
        };
        let errors = errors([("warm", warm), ("cold", cold), ("Redis", redis)], sizes);
        let goals = [
            ("growth", grows(warm, warm_noise)),
            ("cold-growth", grows(cold, SINGLE_NOISE)),
            ("wait", wait > WAIT_MAX.max(longest_wait(redis))),
            ("error", !errors.is_empty()),
        ];
        let misses = goals.iter().filter(|(_, is_missed)| *is_missed);
        let marks: String = misses.map(|(goal, _)| format!("  MISS:{goal}")).collect();
        missed += usize::from(!marks.is_empty());
        println!(
            "{:44.44} {} | {} | {} | {:>7.1} | {} {:>7.1}{marks}",
            case.command,
            if case.is_linear { "n" } else { "1" },
            columns(warm),
            columns(cold),
            ms(wait),
            columns(redis),
            ms(longest_wait(redis)),
        );
        for (error, runs) in errors {
            println!("    {runs}: {error}");
        }
    }
    println!("\n{missed} of {} cases miss the goal", cases.len());
    missed
}

/// Each error, with the runs that got it.
fn errors<'a>(runs: [(&str, [&'a Timing; 2]); 3], sizes: [usize; 2]) -> Vec<(&'a str, String)> {
    let mut errors: Vec<(&str, String)> = Vec::new();
    for (name, timings) in runs {
        for (timing, size) in timings.into_iter().zip(sizes) {
            let Some(error) = &timing.error else { continue };
            match errors.iter_mut().find(|(known, _)| known == error) {
                Some((_, runs)) => *runs += &format!(", {name} {size}"),
                None => errors.push((error, format!("{name} {size}"))),
            }
        }
    }
    errors
}

fn longest_wait([small, large]: [&Timing; 2]) -> Duration {
    small.wait.max(large.wait)
}

fn columns([small, large]: [&Timing; 2]) -> String {
    let (small, large) = (ms(small.time), ms(large.time));
    format!("{small:>8.2} {large:>8.2} {:>6.1}x", large / small)
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
