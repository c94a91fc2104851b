//! Round trips between regions: given by the user, measured at AWS, or estimated from the distance.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Result};
use sterna_placement::{Location, Region, Topology, units, usual_location};
use toml::{Table, Value};

use super::round_trip_file;

/// Ten regions of AWS with measured round trips. The file names their source.
pub(super) const GLOBAL: &str = include_str!("embedded/regions/global.toml");
/// Light in a straight fibre would need 0.01. For [`GLOBAL`], the estimates are off by 12 % in the median, and 42 % at most.
const MS_PER_KM: f64 = 0.015;
const SAME_PLACE_MS: f64 = 2.0;
const EARTH_RADIUS_KM: f64 = 6371.0;

#[derive(Args, Debug)]
pub(super) struct RoundTripArgs {
    /// A round trip in milliseconds, such as us-east,eu-west=80, or a CSV file with lines such as us-east,eu-west,80. May be repeated;
    /// the last one for a pair counts
    #[arg(long, value_name = "A,B=MS|FILE")]
    rtt: Vec<String>,
    /// The column with the round trips in milliseconds, in a CSV file with a header
    #[arg(long, requires = "rtt", value_name = "NAME")]
    rtt_column: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct RoundTrip {
    pub(super) a: String,
    pub(super) b: String,
    pub(super) ms: f64,
    pub(super) source: Source,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    Given,
    Aws,
    Distance,
}

impl RoundTrip {
    pub(super) fn joins(&self, a: &str, b: &str) -> bool {
        [(a, b), (b, a)].contains(&(&self.a, &self.b))
    }

    /// Reads exactly three fields, such as `a,b=80`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(3, [',', ';', '\t', ':', '=']);
        let a = fields.next()?;
        let b = fields.next()?;

        let mut time = fields.next()?.to_owned();
        if line.contains([';', '\t']) {
            time = time.replace(',', ".");
        }
        Self::given([a, b, &time])
    }

    /// Takes two regions and a time, as a user has written them.
    pub(super) fn given(fields: [&str; 3]) -> Option<Self> {
        let [a, b, time] = fields.map(|it| it.trim().trim_matches('"').to_lowercase());
        let ms = units::milliseconds(&time)
            .ok()
            .filter(|ms| ms.is_finite() && *ms >= 0.0)?;
        Some(Self {
            a,
            b,
            ms,
            source: Source::Given,
        })
    }
}

impl RoundTripArgs {
    /// One round trip for each pair of these regions.
    pub(super) fn between(&self, regions: &[&str]) -> Result<Vec<RoundTrip>> {
        let (given, aws) = (self.given(regions)?, Topology::parse("global", GLOBAL)?);
        let pairs = regions
            .iter()
            .enumerate()
            .flat_map(|(at, a)| regions.iter().skip(at + 1).map(move |b| (*a, *b)));
        let find = |(a, b): (&str, &str)| {
            let place = |name| {
                usual_location(name).ok_or_else(|| CommandError::usage(format!(
                "the location of `{name}` is not known: use the name of a cloud region or its city, such as eu-west-1, \
                 europe-west3 or tokyo, or add --rtt {a},{b}=MILLISECONDS"
            )))
            };
            let (ms, source) = match given.iter().rfind(|it| it.joins(a, b)) {
                Some(given) => (given.ms, Source::Given),
                None => usual(&aws, place(a)?, place(b)?),
            };
            Ok(RoundTrip {
                a: a.to_owned(),
                b: b.to_owned(),
                ms,
                source,
            })
        };
        pairs.map(find).collect()
    }

    /// Puts the given round trips into a topology file.
    pub(super) fn apply(&self, text: String) -> Result<String> {
        let topology = Topology::parse("topology", &text)?;
        let given = self.given(&Vec::from_iter(
            topology.regions.iter().map(|it| it.name.as_str()),
        ))?;
        if given.is_empty() {
            return Ok(text);
        }
        let mut file = text
            .parse::<Table>()
            .map_err(|error| CommandError::usage(error.to_string()))?;
        let mut links: Vec<Table> = file
            .remove("link")
            .and_then(|links| links.try_into().ok())
            .unwrap_or_default();
        for RoundTrip { a, b, ms, .. } in given {
            let [pair, reversed] = [vec![&*a, &*b], vec![&*b, &*a]].map(Value::from);
            let is_same =
                |link: &mut Table| [Some(&pair), Some(&reversed)].contains(&link.get("between"));
            let mut link = links.extract_if(.., is_same).next().unwrap_or_default();
            link.extend([
                ("between".to_owned(), pair),
                ("rtt_ms".to_owned(), ms.into()),
            ]);
            links.push(link);
        }
        file.insert("link".to_owned(), links.into());
        Ok(file.to_string())
    }

    /// The user's round trips between these regions. A file may have other regions, too.
    fn given(&self, regions: &[&str]) -> Result<Vec<RoundTrip>> {
        let mut all = Vec::new();
        for text in &self.rtt {
            let refuse = |problem: &str| CommandError::usage(format!("--rtt {text}: {problem}"));
            let mut found = if Path::new(text).exists() {
                let content = read_text(Path::new(text))?;
                let file = round_trip_file::parse(&content, regions, self.rtt_column.as_deref());
                let file = file.map_err(|problem| refuse(&problem))?;
                if let Some(note) = file.note {
                    tracing::info!("--rtt {text}: {note}");
                }
                file.round_trips
            } else {
                vec![
                    RoundTrip::parse(text).ok_or_else(|| {
                        refuse("this is no file, and no round trip such as a,b=80")
                    })?,
                ]
            };
            let names = found.iter().flat_map(|it| [it.a.clone(), it.b.clone()]);
            let unknown = BTreeSet::from_iter(names.filter(|it| !regions.contains(&it.as_str())));
            found.retain(|it| it.a != it.b && !unknown.contains(&it.a) && !unknown.contains(&it.b));
            if found.is_empty() {
                return Err(refuse(&format!(
                    "name two of the regions {}; its other names are {unknown:?}",
                    regions.join(", ")
                )));
            }
            if !unknown.is_empty() {
                tracing::warn!("--rtt {text}: these regions are not used: {unknown:?}");
            }
            all.extend(found);
        }
        Ok(all)
    }
}

/// The ends and the round trip of each link.
pub(super) fn links(topology: &Topology) -> impl Iterator<Item = (&Region, &Region, Duration)> {
    topology.links.iter().filter_map(|link| {
        Some((
            topology.region(link.between.0)?,
            topology.region(link.between.1)?,
            link.shape.rtt,
        ))
    })
}

/// The round trip between the regions of AWS at two places, or else an estimate.
fn usual(aws: &Topology, a: Location, b: Location) -> (f64, Source) {
    if let Some((.., rtt)) = links(aws)
        .find(|(x, y, _)| [Some((a, b)), Some((b, a))].contains(&x.place().zip(y.place())))
    {
        return (rtt.as_micros() as f64 / 1e3, Source::Aws);
    }
    let [from, to, apart] =
        [a.latitude, b.latitude, a.longitude - b.longitude].map(f64::to_radians);
    let angle = (from.sin() * to.sin() + from.cos() * to.cos() * apart.cos())
        .clamp(-1.0, 1.0)
        .acos();
    (
        (SAME_PLACE_MS + angle * EARTH_RADIUS_KM * MS_PER_KM).round(),
        Source::Distance,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(rtt: &[&str]) -> RoundTripArgs {
        RoundTripArgs {
            rtt: rtt.iter().map(|it| (*it).to_owned()).collect(),
            rtt_column: None,
        }
    }

    #[test]
    fn given_round_trips_come_before_measured_ones_and_estimates() {
        let found = args(&["london,dublin=9"])
            .between(&["dublin", "us-east-1", "london"])
            .unwrap();
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (it.ms, it.source))),
            [
                (70.5, Source::Aws),
                (9.0, Source::Given),
                (91.0, Source::Distance)
            ]
        );
    }

    #[test]
    fn a_file_from_excel_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "from\tto\trtt\r\ntokyo\tmars\t70,5\r\n";
        std::fs::write(&file, sterna_test_fake::utf16(text)).unwrap();

        let found = args(&[file.path().to_str().unwrap()]).between(&["tokyo", "mars"]);
        assert_eq!(found.unwrap().pop(), RoundTrip::parse("tokyo,mars=70.5"));
    }

    #[test]
    fn wrong_names_and_times_are_explained() {
        for (rtt, words) in [
            (&[][..], "--rtt tokyo,mars="),
            (&["tokio,mars=5"], "name two of"),
            (&["tokyo,mars=-5"], "no round trip"),
            (&["tokyo,mars=nan"], "no round trip"),
            (&["missing.csv"], "no file"),
        ] {
            let error = args(rtt).between(&["tokyo", "mars"]).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn a_changed_link_keeps_its_other_properties() {
        let text = args(&["us-west-2,us-east-1=9"])
            .apply(GLOBAL.to_owned())
            .unwrap();
        let links = Topology::parse("changed", &text).unwrap().links;
        let shape = links.last().unwrap().shape;
        assert_eq!(
            (links.len(), shape.rtt.as_millis(), shape.jitter.as_millis()),
            (45, 9, 1)
        );
    }
}
