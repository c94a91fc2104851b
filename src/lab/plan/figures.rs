//! The figures of a plan in the terminal.

use std::io::Write;

use sterna_command::Result;
use sterna_command::table::{or_dash, write};
use sterna_core::Consistency;

use super::case::{Case, Figure, Operation};
use super::pace::P99_SAMPLES_MIN;

/// Prints the reads and writes. The page has the rest.
pub(super) fn print(regions: &[&str], figures: &[Figure<'_>], out: &mut dyn Write) -> Result<()> {
    let median = |it: &Figure<'_>| Some(format!("{:.1} ({:.1})", it.median_ms?, it.limit_ms));
    print_table("median ms (links alone)", regions, figures, median, out)?;

    // Scripts may read the table of medians, so the p99 has one of its own.
    if figures.iter().any(|it| it.p99_ms.is_some()) {
        let p99 = |it: &Figure<'_>| Some(format!("{:.1}", it.p99_ms?));
        print_table("p99 ms", regions, figures, p99, out)?;
    }

    let fewest = figures.iter().map(|it| it.samples).min().unwrap_or(0);
    write!(out, "\nEach figure has at least {fewest} samples.")?;
    if fewest < P99_SAMPLES_MIN {
        write!(
            out,
            " A p99 needs {P99_SAMPLES_MIN}: ask for them with --samples."
        )?;
    }
    Ok(writeln!(out)?)
}

fn print_table(
    title: &str,
    regions: &[&str],
    figures: &[Figure<'_>],
    cell: impl Fn(&Figure<'_>) -> Option<String>,
    out: &mut dyn Write,
) -> Result<()> {
    let rows = figures.chunks(regions.len()).filter_map(|round| {
        let case = round.first()?.case;
        let Case { level, other, .. } = case;
        let mut row = vec![match (case.operation, level) {
            (Operation::Write, Consistency::Strong) => format!("strong write, {other} leads"),
            (Operation::Session | Operation::Lag, _) | (_, Consistency::Strong) => return None,
            (Operation::Read, _) => format!("{level} read"),
            (Operation::Write, _) => format!("{level} write"),
        }];
        row.extend(round.iter().map(|it| or_dash(cell(it))));
        Some(row)
    });

    let columns = Vec::from_iter(regions.iter().map(|region| format!(">{region}")));
    let headers = [title]
        .into_iter()
        .chain(columns.iter().map(String::as_str));
    writeln!(out)?;
    write(out, &Vec::from_iter(headers), rows)
}
