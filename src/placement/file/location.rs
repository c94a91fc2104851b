//! Where regions are, for the console's map and the lab. Nothing else depends on it.

use std::fmt;

/// Latitude, longitude, and the names that AWS, Google Cloud, Azure and people give to a region there.
#[rustfmt::skip]
const PLACES: &[(f64, f64, &str)] = &[
    (38.9, -77.4, "us-east us-east-1 us-east4 eastus eastus2 virginia"),
    (40.0, -83.0, "us-east-2 us-east5 ohio"),
    (33.2, -80.0, "us-east1"),
    (41.3, -95.9, "us-central us-central1 centralus iowa"),
    (41.9, -87.6, "northcentralus chicago"),
    (29.4, -98.5, "southcentralus"),
    (32.8, -96.8, "us-south1 dallas"),
    (37.4, -122.0, "us-west-1 westus california"),
    (45.8, -119.7, "us-west us-west-2 us-west1 oregon"),
    (47.2, -119.9, "westus2"),
    (33.4, -112.1, "westus3"),
    (34.1, -118.2, "us-west2"),
    (40.8, -111.9, "us-west3"),
    (36.2, -115.1, "us-west4"),
    (45.5, -73.6, "ca-central ca-central-1 northamerica-northeast1 montreal"),
    (43.7, -79.4, "northamerica-northeast2 canadacentral toronto"),
    (46.8, -71.2, "canadaeast"),
    (51.0, -114.1, "ca-west-1"),
    (20.6, -100.4, "mx-central-1 northamerica-south1 mexicocentral"),
    (-23.5, -46.6, "sa-east sa-east-1 southamerica-east1 brazilsouth sao-paulo"),
    (-33.4, -70.7, "southamerica-west1 chilecentral"),
    (53.3, -6.3, "eu-west eu-west-1 northeurope ireland dublin"),
    (51.5, -0.1, "eu-west-2 europe-west2 uksouth london"),
    (48.9, 2.4, "eu-west-3 europe-west9 francecentral paris"),
    (50.4, 3.8, "europe-west1"),
    (52.4, 4.9, "westeurope amsterdam"),
    (53.4, 6.8, "europe-west4"),
    (50.1, 8.7, "eu-central eu-central-1 europe-west3 germanywestcentral frankfurt"),
    (47.4, 8.5, "eu-central-2 europe-west6 switzerlandnorth zurich"),
    (52.5, 13.4, "europe-west10 berlin"),
    (52.2, 21.0, "europe-central2 polandcentral warsaw"),
    (59.3, 18.1, "eu-north eu-north-1 europe-north2 swedencentral stockholm"),
    (60.6, 27.2, "europe-north1"),
    (59.9, 10.8, "norwayeast"),
    (45.5, 9.2, "eu-south eu-south-1 europe-west8 italynorth milan"),
    (41.6, -0.9, "eu-south-2"),
    (40.4, -3.7, "europe-southwest1 spaincentral madrid"),
    (32.1, 34.8, "il-central-1 me-west1 israelcentral"),
    (26.1, 50.6, "me-south me-south-1"),
    (25.2, 55.3, "me-central-1 uaenorth dubai"),
    (25.3, 51.5, "me-central1 qatarcentral"),
    (-33.9, 18.4, "af-south af-south-1"),
    (-26.2, 28.0, "africa-south1 southafricanorth johannesburg"),
    (19.1, 72.9, "ap-south ap-south-1 asia-south1 westindia mumbai"),
    (18.5, 73.9, "centralindia"),
    (17.4, 78.5, "ap-south-2"),
    (28.6, 77.2, "asia-south2 delhi"),
    (13.1, 80.3, "southindia"),
    (1.4, 103.8, "ap-southeast ap-southeast-1 asia-southeast1 southeastasia singapore"),
    (-6.2, 106.8, "ap-southeast-3 asia-southeast2 indonesiacentral jakarta"),
    (3.1, 101.7, "ap-southeast-5 malaysiawest"),
    (13.8, 100.5, "ap-southeast-7"),
    (22.3, 114.2, "ap-east ap-east-1 asia-east2 eastasia hong-kong"),
    (24.1, 120.5, "asia-east1"),
    (35.7, 139.7, "ap-northeast ap-northeast-1 asia-northeast1 japaneast tokyo"),
    (34.7, 135.5, "ap-northeast-3 asia-northeast2 japanwest osaka"),
    (37.6, 127.0, "ap-northeast-2 asia-northeast3 koreacentral seoul"),
    (39.9, 116.4, "cn-north-1 beijing"),
    (-33.9, 151.2, "ap-southeast-2 australia-southeast1 australiaeast sydney"),
    (-37.8, 145.0, "ap-southeast-4 australia-southeast2 australiasoutheast melbourne"),
];

/// A point on the earth, in degrees.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Location {
    /// North of the equator, from -90 to 90.
    pub latitude: f64,
    /// East of Greenwich, from -180 to 180.
    pub longitude: f64,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {}]", self.latitude, self.longitude)
    }
}

/// The usual location of a region with this name, ignoring a prefix such as `aws-`.
pub fn usual_location(name: &str) -> Option<Location> {
    let mut clouds = ["aws-", "gcp-", "azure-"].into_iter();
    let name = clouds
        .find_map(|cloud| name.strip_prefix(cloud))
        .unwrap_or(name);
    let has_name = |names: &str| names.split(' ').any(|known| known == name);
    let &(latitude, longitude, _) = PLACES.iter().find(|(.., names)| has_name(names))?;
    Some(Location {
        latitude,
        longitude,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Topology;

    fn file(name: &str, location: &str) -> String {
        format!(
            "cluster = \"c\"\npartitions = 1\n[[region]]\nname = \"{name}\"\n{location}\n[[region.node]]\nid = \"n\"\nzone = \"a\"\n\
             http = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\n[[keyspace]]\nname = \"k\"\nmerge = \"lww\"\n"
        )
    }

    fn parse(name: &str, location: &str) -> Topology {
        Topology::parse("f", &file(name, location)).unwrap()
    }

    #[test]
    fn the_file_decides_and_usual_names_have_a_default() {
        let place = |name, location| {
            parse(name, location).regions[0]
                .place()
                .map(|at| at.to_string())
        };
        assert_eq!(place("eu-central-1", "").unwrap(), "[50.1, 8.7]");
        assert_eq!(place("gcp-europe-west3", "").unwrap(), "[50.1, 8.7]");
        assert_eq!(
            place("eu-central-1", "location = [-1, 2.5]").unwrap(),
            "[-1, 2.5]"
        );
        assert_eq!(place("basement", ""), None);
        let names = PLACES.iter().flat_map(|(.., names)| names.split(' '));
        assert_eq!(names.clone().collect::<BTreeSet<_>>().len(), names.count());
    }

    #[test]
    fn a_location_must_be_on_the_earth() {
        for wrong in ["[91, 0]", "[0, -181]", "[nan, 0]", "[1]", "[1, 2, 3]"] {
            let error =
                Topology::parse("f", &file("r", &format!("location = {wrong}"))).unwrap_err();
            assert!(
                error.line == 5 && error.message.contains("latitude"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_new_location_is_a_change() {
        let lines = parse("r", "").describe_change(&parse("r", "location = [1, 2]"));
        assert_eq!(lines, ["change region r: location none -> [1, 2]"]);
    }
}
