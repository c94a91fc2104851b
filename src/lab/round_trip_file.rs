//! Reads a CSV file of round trips, as people and spreadsheets save it.

use super::round_trips::RoundTrip;

/// Words in the names of the columns with the two regions.
const FROM: &str = "from source src origin a region1";
const TO: &str = "to target destination dest dst b region2";
/// Words in the name of the column with the time. Each line narrows down what the earlier ones leave.
const TIME: [&str; 4] = [
    "median p50",
    "avg average mean",
    "rtt round latency ping delay",
    "ms milliseconds",
];
/// Words in the names of columns that measure something else.
const NO_TIME: &str = "jitter loss count stddev mdev";
/// Parts of the names of columns that count something.
const COUNTS: &str = "sent received transmitted lost packets probes samples bytes size seq hops";
/// Parts of the names of columns that have a time.
const TIMES: &str = "rtt roundtrip latency ping delay time ms";

/// What a file has.
#[derive(Debug)]
pub(super) struct RoundTripFile {
    pub(super) round_trips: Vec<RoundTrip>,
    /// Which column was read, if there was a choice, or what a matrix lacks.
    pub(super) note: Option<String>,
}

/// The round trips of a file. `regions` tells a header from a faulty first line.
pub(super) fn parse(text: &str, regions: &[&str]) -> Result<RoundTripFile, String> {
    // Excel on a Mac may end lines with CR alone.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    let mut separator = None;
    let mut header = Vec::new();
    let mut matrix: Option<Matrix> = None;
    let mut found = Vec::new();

    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        if !line.contains(char::is_alphanumeric) || line.starts_with('#') {
            continue;
        }
        if let Some(matrix) = &matrix {
            let row = matrix.row(line, regions);
            found.extend(row.map_err(|problem| format!("line {number} {problem}"))?);
            continue;
        }
        if let Some(round_trip) = RoundTrip::parse(line) {
            found.push(round_trip);
            continue;
        }
        if let Some(declared) = line.trim_matches('"').strip_prefix("sep=") {
            separator = declared.bytes().next();
            continue;
        }

        let separator = separator.unwrap_or_else(|| first_separator(line));
        let fields = split(line, separator);
        let is_first = found.is_empty() && header.is_empty();
        if is_first && let Some(head) = Matrix::of(&fields, separator, regions) {
            matrix = Some(head);
            continue;
        }
        if is_first && is_header(&fields, regions) {
            // A title has fewer fields.
            if fields.len() >= 3 {
                header = fields;
            }
            continue;
        }

        let round_trip = of_fields(&fields, &header, separator);
        found.push(round_trip.map_err(|problem| format!("line {number} {problem}"))?);
    }

    Ok(RoundTripFile {
        round_trips: found,
        note: matrix.map_or_else(|| note_about(&header), |it| it.note(regions)),
    })
}

/// The head of a table with a row and a column for each region.
struct Matrix {
    /// The region of each column, if it is wanted.
    columns: Vec<Option<String>>,
    separator: u8,
}

impl Matrix {
    /// `None` unless the fields have no number, and name two regions.
    fn of(fields: &[String], separator: u8, regions: &[&str]) -> Option<Self> {
        // Some programs leave the empty corner out.
        let has_corner = region_in(fields.first()?, regions).is_none();
        let labels = fields.iter().skip(has_corner.into());
        let columns = Vec::from_iter(labels.map(|label| region_in(label, regions)));

        let has_number = fields.iter().any(|it| it.starts_with(char::is_numeric));
        // Columns such as `from_region,a,b,rtt` belong to a list.
        let is_list = TIME
            .iter()
            .any(|words| columns_named(fields, words).last() > Some(&0));
        // Without a corner, `a,b,timeout` would pass.
        let regions_min = if has_corner { 2 } else { 3 };
        let is_matrix = !has_number && !is_list && columns.iter().flatten().count() >= regions_min;
        is_matrix.then_some(Self { columns, separator })
    }

    fn note(&self, regions: &[&str]) -> Option<String> {
        let mut missing = regions.to_vec();
        missing.retain(|region| self.columns.iter().flatten().all(|it| it != region));
        (!missing.is_empty())
            .then(|| format!("the matrix has no column for {}", missing.join(", ")))
    }

    fn row(&self, line: &str, regions: &[&str]) -> Result<Vec<RoundTrip>, &'static str> {
        let mut cells = split(line, self.separator).into_iter();
        let Some(from) = cells.next().and_then(|label| region_in(&label, regions)) else {
            return Ok(Vec::new());
        };
        if cells.len() > self.columns.len() {
            return Err(
                "has more cells than the first line: begin that with an empty cell, and write decimal points",
            );
        }

        let mut found = Vec::new();
        for (cell, to) in cells.zip(&self.columns) {
            // A cell such as `-` or `N/A` has no measurement.
            if let Some(to) = to.as_ref().filter(|_| cell.contains(char::is_numeric)) {
                let round_trip = RoundTrip::given([&from, to, &cell.replace(',', ".")]);
                found.push(round_trip.ok_or("must have milliseconds in its cells, such as 80")?);
            }
        }
        Ok(found)
    }
}

/// The region in a label such as `eu-west-1`, `Europe (Ireland) eu-west-1` or `West Europe`.
fn region_in(label: &str, regions: &[&str]) -> Option<String> {
    let label = label.to_lowercase();
    let joined = label.replace(' ', "");
    let last_word = label.rsplit(' ').next().filter(|it| it.contains('-'));

    let parts = label.split(['(', ')']).map(str::trim);
    let mut names = parts.chain([joined.as_str()]).chain(last_word);
    names.find(|name| regions.contains(name)).map(str::to_owned)
}

fn note_about(header: &[String]) -> Option<String> {
    let [.., time] = columns(header).filter(|_| header.len() > 3)?;
    let name = header.get(time)?;
    Some(format!(
        "the round trips are from the column {name:?}. If another one has them, rename that to `median`"
    ))
}

fn first_separator(line: &str) -> u8 {
    line.bytes()
        .find(|it| b",;\t|".contains(it))
        .unwrap_or(b',')
}

/// The fields of a line, without empty ones at the end.
fn split(line: &str, separator: u8) -> Vec<String> {
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(separator)
        .from_reader(line.as_bytes());
    let record = reader.headers().into_iter().flatten();

    let mut fields: Vec<_> = record.map(|it| it.trim().to_owned()).collect();
    while fields.last().is_some_and(String::is_empty) {
        fields.pop();
    }
    fields
}

/// Whether a line has names of columns, or a title above them.
fn is_header(fields: &[String], regions: &[&str]) -> bool {
    let has_digits = fields.iter().any(|it| it.contains(char::is_numeric));
    let is_data = |field: &String| {
        field.starts_with(char::is_numeric) || regions.contains(&field.to_lowercase().as_str())
    };
    !has_digits || !fields.iter().any(is_data)
}

fn of_fields(
    fields: &[String],
    header: &[String],
    separator: u8,
) -> Result<RoundTrip, &'static str> {
    let columns = columns(header)
        .ok_or("has several columns that may be the time: name the right one `median`")?;
    let field = |index: usize| fields.get(index).map_or("", String::as_str);
    let [a, b, time] = columns.map(field);

    // In `a,b,70,5`, only a header tells a further column from a decimal comma.
    let [.., time_column] = columns;
    let may_be_split = separator == b','
        && time.parse::<u64>().is_ok()
        && field(time_column + 1)
            .trim_end_matches([' ', 'm', 's', 'M', 'S'])
            .parse::<u64>()
            .is_ok();
    if may_be_split && fields.len() > header.len() {
        return Err("may have a decimal comma: write a point, or name all columns in a header");
    }

    RoundTrip::given([a, b, &time.replace(',', ".")])
        .ok_or("must have two regions and milliseconds, such as a,b,80")
}

/// The columns of the two regions and the time. They are the first three, unless the header names others.
fn columns(header: &[String]) -> Option<[usize; 3]> {
    let others = columns_named(header, NO_TIME);
    let mut candidates = Vec::new();
    for words in TIME {
        let mut named = columns_named(header, words);
        named.retain(|it| {
            !others.contains(it) && (candidates.is_empty() || candidates.contains(it))
        });
        if !named.is_empty() {
            candidates = named;
        }
    }

    if candidates.is_empty() && (others.contains(&2) || is_third_doubtful(header)) {
        candidates = likely_times(header);
    } else if candidates.is_empty() {
        candidates.push(2);
    }
    let [time] = *candidates else {
        return None;
    };

    match (&*columns_named(header, FROM), &*columns_named(header, TO)) {
        ([a, ..], [b, ..]) => Some([*a, *b, time]),
        _ => Some([0, 1, time]),
    }
}

/// Whether the third column is a count, or an extreme beside other statistics.
fn is_third_doubtful(header: &[String]) -> bool {
    let statistics = columns_containing(header, "min max avg average mean median");
    let is_extreme = columns_containing(header, "min max").contains(&2) && statistics.len() > 1;

    // A name such as `Time (64 bytes)` only says how the time was measured.
    let is_only_time = header.len() == 3 && columns_containing(header, TIMES).contains(&2);
    let is_count = columns_containing(header, COUNTS).contains(&2) && !is_only_time;

    is_extreme || is_count
}

/// Looks inside names such as `AvgRtt`. That is only a last resort: `time` may also say when a line was measured.
fn likely_times(header: &[String]) -> Vec<usize> {
    let mut candidates = columns_containing(header, TIMES);
    let others = columns_containing(header, &format!("{NO_TIME} {COUNTS} stamp"));
    candidates.retain(|it| !others.contains(it));

    for parts in TIME {
        let named = columns_containing(header, parts);
        if candidates.iter().any(|it| named.contains(it)) {
            candidates.retain(|it| named.contains(it));
        }
    }
    candidates
}

fn columns_containing(header: &[String], parts: &str) -> Vec<usize> {
    let has_part = |name: &str| {
        parts
            .split(' ')
            .any(|part| name.to_lowercase().contains(part))
    };
    let named = header.iter().enumerate().filter(|(_, name)| has_part(name));
    named.map(|(index, _)| index).collect()
}

fn columns_named(header: &[String], words: &str) -> Vec<usize> {
    let has_word = |name: &str| {
        let mut parts = name.split(|it: char| !it.is_alphanumeric());
        parts.any(|part| words.split(' ').any(|word| word.eq_ignore_ascii_case(part)))
    };
    let named = header.iter().enumerate().filter(|(_, name)| has_word(name));
    named.map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGIONS: &[&str] = &["us-1", "eu-1"];

    #[test]
    fn files_are_read_as_spreadsheets_save_them() {
        for text in [
            "# pings\nfrom,to,rtt_ms\nus-1,eu-1,70.5\n",
            "\u{feff}US-1;EU-1;70,5\r\n;;\r\n",
            "\"us-1\"\t\"eu-1\"\t70.5ms",
            "from,to,rtt\rus-1,eu-1,70.5\r",
            "region1,region2,p50\nus-1,eu-1,70.5",
            "Ping in 2026\nus-1,eu-1,70.5,",
            "us-1,eu-1,\"70,5\",by day; calm",
            "sep=;\r\nvon;nach;Zeit;Verlust\r\nus-1;eu-1;70,5;3",
            "date,source,target,min_ms,avg_ms\n2026-12-01,us-1,eu-1,68,70.5",
            "from,to,time,avg_loss,jitter_ms,ping_count\nus-1,eu-1,70.5,1,2,3",
            "from,to,sent,received,time\nus-1,eu-1,10,10,70.5",
            "from,to,Time (64 bytes)\nus-1,eu-1,70.5",
            "From,To,MinRtt,AvgRtt,MaxRtt\nus-1,eu-1,60,70.5,80",
            "from,to,minrtt,avgrtt,maxrtt\nus-1,eu-1,60,70.5,80",
            "from,to,RttMs,AvgMbps\nus-1,eu-1,70.5,9",
            "from,to,latency,MaxLatency\nus-1,eu-1,70.5,99",
            "from,to,value,time\nus-1,eu-1,70.5,1795426215",
            ",us-1,eu-1\nus-1,-,70.5\neu-1,,",
            "Latency\nSource;ap-1;US (Ohio) us-1;Europe (eu-1)\nap-1;2;9;9\nUS (Ohio) us-1;9;N/A;70,5ms",
        ] {
            let expected = RoundTrip::parse("us-1,eu-1=70.5").unwrap();
            assert_eq!(
                parse(text, REGIONS).unwrap().round_trips,
                [expected],
                "{text}"
            );
        }

        let found = parse("from,to,rtt,jitter\nus-1,eu-1,70,5", REGIONS);
        assert_eq!(
            found.unwrap().round_trips.pop(),
            RoundTrip::parse("us-1,eu-1=70")
        );
    }

    #[test]
    fn a_chosen_column_is_named() {
        let file = parse("from,to,MinRtt,AvgRtt\nus-1,eu-1,60,70", REGIONS).unwrap();
        assert!(file.note.unwrap().contains("\"AvgRtt\""));
    }

    #[test]
    fn a_line_that_could_be_misread_is_refused() {
        for (text, words) in [
            ("a,b,1\na,b,70,5", "line 2 may have a decimal comma"),
            ("from,to,ms\na,b,70,5ms", "line 2 may have a decimal comma"),
            ("from,to,ms\nus,eu,timeout", "line 2 must have"),
            ("from,to,ms\r\nus,eu,", "line 2 must have"),
            ("us-1,eu-1,unknown", "line 1 must have"),
            ("from,to,min_ms,max_ms\na,b,1,2", "several columns"),
            ("from,to,sent,received\na,b,9,9", "several columns"),
            (",us-1,eu-1\nus-1,0,70,5", "line 2 has more cells"),
        ] {
            let error = parse(text, REGIONS).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
