//! Reads a CSV file of round trips, as people and spreadsheets save it.

use std::collections::BTreeSet;

use super::round_trips::RoundTrip;

/// All words that the header of a file with three columns may have above the times. Any other may tell of another quantity or unit.
const PLAIN_WORDS: [&str; 9] = [
    "rtt", "round", "trip", "time", "latency", "ping", "median", "avg", "ms",
];

/// What a file has.
#[derive(Debug)]
pub(super) struct RoundTripFile {
    pub(super) round_trips: Vec<RoundTrip>,
    /// Which column was read, if the user has named it, or what a matrix lacks.
    pub(super) note: Option<String>,
}

/// The round trips of a file. `regions` tells a header from a faulty first line. `column` is the name of the column with the times.
pub(super) fn parse(
    text: &str,
    regions: &[&str],
    column: Option<&str>,
) -> Result<RoundTripFile, String> {
    // Excel on a Mac may end lines with CR alone.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    let mut separator = None;
    let mut header: Option<Columns> = None;
    let mut matrix: Option<Matrix> = None;
    let mut found = Vec::new();

    for (number, line) in (1..).zip(text.lines()) {
        if !line.contains(char::is_alphanumeric) || line.starts_with('#') {
            continue;
        }
        if let Some(matrix) = &mut matrix {
            let row = matrix.row(line, regions);
            found.extend(row.map_err(|problem| format!("line {number} {problem}"))?);
            continue;
        }
        if header.is_none()
            && let Some(round_trip) = RoundTrip::parse(line)
        {
            found.push(round_trip);
            continue;
        }
        if let Some(declared) = line.trim_matches('"').strip_prefix("sep=") {
            separator = declared.bytes().next();
            continue;
        }

        let separator = separator.unwrap_or_else(|| first_separator(line));
        let fields = split(line, separator);
        let is_first = found.is_empty() && header.is_none();
        if is_first
            && column.is_none()
            && let Some(head) = Matrix::of(&fields, separator, regions)
        {
            matrix = Some(head);
            continue;
        }
        if is_first && is_header(&fields, regions) {
            // A title has fewer fields.
            if fields.len() >= 3 {
                let columns = Columns::of(&fields, column);
                header = Some(columns.map_err(|problem| format!("line {number} {problem}"))?);
            }
            continue;
        }

        let round_trip = header.unwrap_or(Columns::PLAIN).read(&fields);
        found.push(round_trip.map_err(|problem| format!("line {number} {problem}"))?);
    }

    if let Some(name) = column.filter(|_| header.is_none()) {
        return Err(format!(
            "it has no header with the column {name:?}: leave out --rtt-column"
        ));
    }

    match matrix {
        Some(matrix) => matrix.finish(&found, regions),
        None => Ok(RoundTripFile {
            round_trips: found,
            note: column
                .map(|name| format!("the column {name:?} is read as round trips in milliseconds")),
        }),
    }
}

/// Where the lines of a list have their two regions and their time.
#[derive(Clone, Copy)]
struct Columns {
    positions: [usize; 3],
    count: usize,
}

impl Columns {
    const PLAIN: Self = Self {
        positions: [0, 1, 2],
        count: 3,
    };

    /// The columns of a header. `wanted` is the name of that with the times.
    fn of(header: &[String], wanted: Option<&str>) -> Result<Self, String> {
        let position = |name: &str| header.iter().position(|it| it.eq_ignore_ascii_case(name));
        let time = match (wanted, header) {
            (Some(name), _) => position(name),
            (None, [_, _, name]) if is_plain_name(name) => Some(2),
            (None, _) => None,
        };
        let Some(time) = time else {
            let lack = wanted.map_or(String::new(), |name| format!(", but no {name:?}"));
            return Err(format!(
                "has the columns {header:?}{lack}. If one has round trips in milliseconds, name it with --rtt-column. Convert seconds \
                 or one-way times first. The regions must be in the columns `from` and `to`, or in the first two"
            ));
        };

        let (from, to) = position("from").zip(position("to")).unwrap_or((0, 1));
        Ok(Self {
            positions: [from, to, time],
            count: header.len(),
        })
    }

    fn read(self, fields: &[String]) -> Result<RoundTrip, String> {
        if fields.len() > self.count {
            return Err(format!(
                "has more than {} columns: write decimal points instead of commas, or name all columns in a header",
                self.count
            ));
        }

        let field = |index: usize| fields.get(index).map_or("", String::as_str);
        let [a, b, time] = self.positions.map(field);
        RoundTrip::given([a, b, &time.replace(',', ".")])
            .ok_or_else(|| "must have two regions and milliseconds, such as a,b,80".to_owned())
    }
}

/// Whether the name of a column says nothing that contradicts round trips in milliseconds, like `rtt` or `Avg latency (ms)`.
fn is_plain_name(name: &str) -> bool {
    let name = name.to_lowercase();
    let mut words = name.split(|it: char| !it.is_alphanumeric());
    words.all(|word| word.is_empty() || PLAIN_WORDS.contains(&word))
}

/// A table with a row and a column for each region.
struct Matrix {
    /// The region of each column, if it is wanted.
    columns: Vec<Option<String>>,
    separator: u8,
    /// The regions whose row has a time above zero to any other region, wanted or not.
    measured_rows: BTreeSet<String>,
    /// The same for their columns.
    measured_columns: BTreeSet<String>,
}

impl Matrix {
    /// `None` unless the fields have no number, and name two regions.
    fn of(fields: &[String], separator: u8, regions: &[&str]) -> Option<Self> {
        // Some programs leave the empty corner out.
        let has_corner = region_in(fields.first()?, regions).is_none();
        let labels = fields.iter().skip(has_corner.into());
        let columns = Vec::from_iter(labels.map(|label| region_in(label, regions)));

        let has_number = fields.iter().any(|it| it.starts_with(char::is_numeric));
        // A list may call its columns like regions, as in `date,a,b,rtt`.
        let is_list = fields
            .iter()
            .skip(1)
            .any(|it| !it.is_empty() && is_plain_name(it));
        // Without a corner, `a,b,timeout` would pass.
        let regions_min = if has_corner { 2 } else { 3 };
        let is_matrix = !has_number && !is_list && columns.iter().flatten().count() >= regions_min;
        is_matrix.then_some(Self {
            columns,
            separator,
            measured_rows: BTreeSet::new(),
            measured_columns: BTreeSet::new(),
        })
    }

    fn row(&mut self, line: &str, regions: &[&str]) -> Result<Vec<RoundTrip>, &'static str> {
        let mut cells = split(line, self.separator).into_iter();
        let from = cells.next().and_then(|label| region_in(&label, regions));

        for (cell, to) in cells.as_slice().iter().zip(&self.columns) {
            if *to != from && cell.contains(|it| matches!(it, '1'..='9')) {
                self.measured_rows.extend(from.clone());
                self.measured_columns.extend(to.clone());
            }
        }

        let Some(from) = from else {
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

    /// Leaves out the zeros that are no measurements, and says what the matrix lacks.
    fn finish(&self, cells: &[RoundTrip], regions: &[&str]) -> Result<RoundTripFile, String> {
        let (fillers, round_trips): (Vec<_>, Vec<_>) = cells
            .iter()
            .cloned()
            .partition(|cell| self.is_filler(cell, cells));

        let mut notes = Vec::new();
        let mut missing = regions.to_vec();
        missing.retain(|region| self.columns.iter().flatten().all(|it| it != region));
        if !missing.is_empty() {
            let names = missing.join(", ");
            notes.push(format!("the matrix has no column for {names}"));
        }

        let unmeasured = fillers
            .iter()
            .find(|zero| !round_trips.iter().any(|it| it.joins(&zero.a, &zero.b)));
        if let Some(RoundTrip { a, b, .. }) = unmeasured {
            let note = format!(
                "a column of zeros is no measurement, as between {a} and {b}. If you mean 0 ms, give --rtt {a},{b}=0"
            );
            if round_trips.iter().all(|it| it.a == it.b) {
                return Err(note);
            }
            notes.push(note);
        }

        Ok(RoundTripFile {
            round_trips,
            note: (!notes.is_empty()).then(|| notes.join("; ")),
        })
    }

    /// Whether a cell is a zero that only fills the matrix: for a region that did not answer, or in the unused half. Any other
    /// zero is a time, as between two sites in one building.
    fn is_filler(&self, cell: &RoundTrip, cells: &[RoundTrip]) -> bool {
        if cell.ms > 0.0 || cell.a == cell.b {
            return false;
        }

        let has_other_direction = cells
            .iter()
            .any(|it| it.ms > 0.0 && it.joins(&cell.a, &cell.b));
        let is_silent =
            !self.measured_rows.contains(&cell.a) && !self.measured_columns.contains(&cell.a);

        has_other_direction || is_silent || !self.measured_columns.contains(&cell.b)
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

#[cfg(test)]
mod tests {
    use super::*;

    const REGIONS: &[&str] = &["us-1", "eu-1"];

    fn parse(text: &str, regions: &[&str]) -> Result<RoundTripFile, String> {
        super::parse(text, regions, None)
    }

    #[test]
    fn files_are_read_as_spreadsheets_save_them() {
        for text in [
            "# pings\nfrom,to,rtt_ms\nus-1,eu-1,70.5\n",
            "US-1;EU-1;70,5\r\n;;\r\n",
            "\"us-1\"\t\"eu-1\"\t70.5ms",
            "from,to,rtt\rus-1,eu-1,70.5\r",
            "region1,region2,Avg latency (ms)\nus-1,eu-1,70.5",
            "Ping in 2026\nus-1,eu-1,70.5,",
            "us-1,eu-1,\"70,5\"",
            "sep=;\r\nvon;nach;ms\r\nus-1;eu-1;70,5",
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
    }

    #[test]
    fn a_named_column_is_read() {
        for (text, column) in [
            ("sep=;\r\nvon;nach;Zeit;Verlust\r\nus-1;eu-1;70,5;3", "Zeit"),
            (
                "date,To,From,min_ms,avg_ms\n2026-12-01,eu-1,us-1,68,70.5",
                "avg_ms",
            ),
            ("from,to,rtt,jitter\nus-1,eu-1,70.5,5", "RTT"),
        ] {
            let file = super::parse(text, REGIONS, Some(column)).unwrap();

            let expected = RoundTrip::parse("us-1,eu-1=70.5").unwrap();
            assert_eq!(file.round_trips, [expected], "{text}");
            assert!(file.note.unwrap().contains("in milliseconds"));
        }

        // Nothing else stands in for a column that is empty or missing.
        for text in [
            "us-1,eu-1,68",
            ",us-1,eu-1\nus-1,-,68",
            "from,to,min,avg\nus-1,eu-1,68",
            "from,to,rtt\nus-1,eu-1,68",
        ] {
            assert!(super::parse(text, REGIONS, Some("avg")).is_err(), "{text}");
        }
    }

    #[test]
    fn any_other_header_is_refused_and_listed() {
        for names in [
            "rtt (s)",
            "rtt_us",
            "RTT (µs)",
            "one_way_latency_ms",
            "avg_bandwidth",
            "rtt,jitter",
            "min_ms,max_ms",
        ] {
            let error = parse(&format!("from,to,{names}\nus-1,eu-1,3"), REGIONS).unwrap_err();

            let header = Vec::from_iter(["from", "to"].into_iter().chain(names.split(',')));
            assert!(error.contains(&format!("{header:?}")), "{error}");
            assert!(error.contains("--rtt-column"), "{error}");
        }
    }

    #[test]
    fn zeros_that_fill_a_matrix_are_no_measurements() {
        for (rows, wanted) in [
            // The column of `c`, its row, and both.
            ("a,0,7,0\nb,7,0,0\nc,8,9,0", "ab7 ba7 ca8 cb9"),
            ("a,0,7,8\nb,7,0,9\nc,0,0,0", "ab7 ac8 ba7 bc9"),
            ("a,1,7,0.0\nb,7,1,0ms\nc,0,0,1", "ab7 ba7"),
            // The lower half.
            ("a,0,7,8\nb,0,0,9\nc,0,0,0", "ab7 ac8 bc9"),
            // `a` and `b` are in one place.
            ("a\nb,0\nc,8,8", "ba0 ca8 cb8"),
            ("a,0,0,8\nb,0,0,8\nc,8,8,0", "ab0 ac8 ba0 bc8 ca8 cb8"),
        ] {
            let file = parse(&format!(",a,b,c\n{rows}"), &["a", "b", "c"]).unwrap();
            let pairs = file.round_trips.iter().filter(|it| it.a != it.b);
            let found = Vec::from_iter(pairs.map(|it| format!("{}{}{}", it.a, it.b, it.ms)));
            assert_eq!(found.join(" "), wanted, "{rows}");
        }
    }

    #[test]
    fn a_zero_is_judged_by_the_whole_matrix() {
        let file = parse(",a,b,c\na,-,0,8\nb,0,-,8\nc,8,8,-", &["a", "b"]).unwrap();
        assert_eq!(file.round_trips.first(), RoundTrip::parse("a,b=0").as_ref());
    }

    #[test]
    fn a_pair_that_has_only_zeros_is_named() {
        let text = ",a,b,c\na,0,7,0\nb,7,0,0";
        let note = parse(text, &["a", "b", "c"]).unwrap().note.unwrap();
        assert!(note.contains("--rtt a,c=0"), "{note}");

        let error = parse(text, &["b", "c"]).unwrap_err();
        assert!(
            error.contains("no measurement, as between b and c"),
            "{error}"
        );
    }

    #[test]
    fn a_line_that_could_be_misread_is_refused() {
        for (text, words) in [
            ("a,b,1\na,b,70,5", "line 2 has more than 3"),
            ("from,to,ms\na,b,70,5ms", "line 2 has more than 3"),
            ("from,to,ms\nus,eu,timeout", "line 2 must have"),
            ("from,to,ms\r\nus,eu,", "line 2 must have"),
            ("us-1,eu-1,unknown", "line 1 must have"),
            (",us-1,eu-1\nus-1,0,70,5", "line 2 has more cells"),
        ] {
            let error = parse(text, REGIONS).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
