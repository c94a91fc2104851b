//! The Helm chart with a topology of `sterna init`. `tests/external/helm` checks its values, and runs it with a real scheduler.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use sterna_core::{CLUSTER_VERSION, NodeId};
use sterna_placement::{Topology, layout};

use crate::harness::{expect_exit, lacks, printed_by, sterna};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/helm/sterna");
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// A keyspace with its own partitions, which are placed by another algorithm.
const CACHE: &str = "[[keyspace]]\nname = \"cache\"\nmerge = \"redis\"\npartitions = 16\n";

#[test]
fn the_loss_of_any_zone_leaves_every_majority() {
    if lacks("helm") {
        return;
    }
    // The zone of each pod.
    for zones in ["abc", "abcabc", "aabbcc", "abcabcabc", "aaaabbbcc"] {
        let objects = render(zones);
        let text = &of_kind(&objects, "ConfigMap")["data"]["topology.toml"];
        let topology = Topology::parse("rendered", text.as_str().unwrap()).unwrap();
        let pods = zones_of_pods(&objects);
        assert_eq!(pods.len(), zones.len());
        // The layout also has the partition that stores the topology.
        let layout = layout(&topology, 0, CLUSTER_VERSION, NodeId::of("us-east-1"));
        let partitions = layout
            .keyspaces
            .values()
            .flat_map(|it| it.replicas.values());
        let groups: Vec<_> = partitions.flat_map(BTreeMap::values).collect();
        assert_eq!(groups.len(), 52);
        for lost in pods.values() {
            for group in &groups {
                let left = group.iter().filter(|node| pods[*node] != *lost).count();
                assert!(2 * left > group.len(), "{zones} without {lost}: {group:?}");
            }
        }
    }
}

/// The objects of a release.
fn render(zones: &str) -> Vec<Value> {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let host = |(zone, number)| format!("us-east-{number}.db.default.svc@{zone}");
    let hosts: Vec<String> = zones.chars().zip(1..).map(host).collect();
    let region = format!("--region=us-east={}", hosts.join(","));
    expect_exit(0, sterna().args(["init", &region]).current_dir(dir));
    let text = fs::read_to_string(dir.join("sterna-cluster/topology.toml")).unwrap();
    let topology = format!("--set-literal=topology={text}{CACHE}");
    let yaml = template(
        Path::new(CHART),
        &[
            &topology,
            "--set=zones.a=east-a,zones.b=east-b,zones.c=east-c",
        ],
    );

    // A second chart converts the YAML to JSON.
    let convert =
        "{{ range splitList \"\\n---\" .Values.yaml }}\n---\n{{ fromYaml . | toJson }}{{ end }}";
    fs::create_dir(dir.join("templates")).unwrap();
    fs::write(dir.join("templates/json.yaml"), convert).unwrap();
    fs::write(
        dir.join("Chart.yaml"),
        "{apiVersion: v2, name: json, version: 1.0.0}",
    )
    .unwrap();
    let json = template(dir, &[&format!("--set-literal=yaml={yaml}")]);
    let objects = json.lines().filter(|line| line.starts_with('{'));
    objects
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn template(chart: &Path, options: &[&str]) -> String {
    let mut helm = Command::new("helm");
    helm.args([
        "template",
        "--namespace=default",
        "--kube-version=1.31.0",
        "db",
    ]);
    let output = helm.arg(chart).args(options).output().unwrap();
    assert!(output.status.success(), "{}", printed_by(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
    objects.iter().find(|it| it["kind"] == kind).unwrap()
}

/// The only zone in which the scheduler may put each pod: that of the one anchor that its affinity selects.
fn zones_of_pods(objects: &[Value]) -> BTreeMap<NodeId, &str> {
    let set = &of_kind(objects, "StatefulSet")["spec"];
    let affinity = &set["template"]["spec"]["affinity"]["podAffinity"];
    let term = &affinity["requiredDuringSchedulingIgnoredDuringExecution"][0];
    assert_eq!(term["topologyKey"], ZONE_LABEL);
    let index_label = "apps.kubernetes.io/pod-index";
    assert_eq!(term["matchLabelKeys"][0], index_label);
    let zone = |number: u64| {
        let mut labels = term["labelSelector"]["matchLabels"]
            .as_object()
            .unwrap()
            .clone();
        labels.insert(index_label.to_owned(), number.to_string().into());
        let is_selected = |pod: &&Value| {
            labels
                .iter()
                .all(|(key, value)| pod["metadata"]["labels"][key] == *value)
        };
        let pods = objects.iter().map(|it| &it["spec"]["template"]);
        let anchors: Vec<_> = pods.filter(is_selected).collect();
        assert_eq!(anchors.len(), 1);
        let zone = anchors[0]["spec"]["nodeSelector"][ZONE_LABEL].as_str();
        (NodeId::of(&format!("us-east-{number}")), zone.unwrap())
    };
    (1..=set["replicas"].as_u64().unwrap()).map(zone).collect()
}
