//! The figures of a plan in the terminal.

use std::io::Write;

use sterna_command::Result;
use sterna_command::table::{or_dash, write};
use sterna_core::Consistency;

use super::case::{Case, Figure, Operation};
use super::pace::P99_SAMPLES_MIN;

/// Prints the reads and writes. The page has the rest.
pub(super) fn print(regions: &[&str], figures: &[Figure<'_>], out: &mut dyn Write) -> Result<()> {
    let has_p99 = figures.iter().any(|it| it.p99_ms.is_some());
    let cell = |figure: &Figure<'_>| {
        let median = figure.median_ms?;
        let limit = figure.limit_ms;
        if !has_p99 {
            return Some(format!("{median:.1} ({limit:.1})"));
        }

        let p99 = or_dash(figure.p99_ms.map(|ms| format!("{ms:.1}")));
        Some(format!("{median:.1} / {p99} ({limit:.1})"))
    };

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

    let title = if has_p99 {
        "median / p99 ms (links alone)"
    } else {
        "median ms (links alone)"
    };
    let columns = Vec::from_iter(regions.iter().map(|region| format!(">{region}")));
    let headers = [title]
        .into_iter()
        .chain(columns.iter().map(String::as_str));
    writeln!(out)?;
    write(out, &Vec::from_iter(headers), rows)?;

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
