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

/// The round trips of a file. `regions` tells a header from a faulty first line.
pub(super) fn parse(text: &str, regions: &[&str]) -> Result<Vec<RoundTrip>, String> {
    // Excel on a Mac may end lines with CR alone.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    let mut separator = None;
    let mut header = Vec::new();
    let mut found = Vec::new();

    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        if !line.contains(char::is_alphanumeric) || line.starts_with('#') {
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
        if found.is_empty() && header.is_empty() && is_header(&fields, regions) {
            // A title has fewer fields.
            if fields.len() >= 3 {
                header = fields;
            }
            continue;
        }

        let round_trip = of_fields(&fields, &header, separator);
        found.push(round_trip.map_err(|problem| format!("line {number} {problem}"))?);
    }
    Ok(found)
}

fn first_separator(line: &str) -> u8 {
    line.bytes()
        .find(|it| b",;\t|".contains(it))
        .unwrap_or(b',')
}

/// The fields of a line in lower case, without empty ones at the end.
fn split(line: &str, separator: u8) -> Vec<String> {
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(separator)
        .from_reader(line.as_bytes());
    let record = reader.headers().into_iter().flatten();

    let mut fields: Vec<_> = record.map(|it| it.trim().to_lowercase()).collect();
    while fields.last().is_some_and(String::is_empty) {
        fields.pop();
    }
    fields
}

/// Whether a line has names of columns, or a title above them.
fn is_header(fields: &[String], regions: &[&str]) -> bool {
    let has_digits = fields.iter().any(|it| it.contains(char::is_numeric));
    let is_data =
        |field: &String| field.starts_with(char::is_numeric) || regions.contains(&field.as_str());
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
            .trim_end_matches([' ', 'm', 's'])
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

    let time = match *candidates {
        [] if !others.contains(&2) => 2,
        [only] => only,
        _ => return None,
    };

    match (&*columns_named(header, FROM), &*columns_named(header, TO)) {
        ([a, ..], [b, ..]) => Some([*a, *b, time]),
        _ => Some([0, 1, time]),
    }
}

fn columns_named(header: &[String], words: &str) -> Vec<usize> {
    let has_word = |name: &str| {
        let mut parts = name.split(|it: char| !it.is_alphanumeric());
        parts.any(|part| words.split(' ').any(|word| word == part))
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
        ] {
            let expected = RoundTrip::parse("us-1,eu-1=70.5").unwrap();
            assert_eq!(parse(text, REGIONS), Ok(vec![expected]), "{text}");
        }

        let found = parse("from,to,rtt,jitter\nus-1,eu-1,70,5", REGIONS);
        assert_eq!(found.unwrap().pop(), RoundTrip::parse("us-1,eu-1=70"));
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
        ] {
            let error = parse(text, REGIONS).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
