//! Types the blocks of `docs/recovery.md` in order. `recovery.sh` plays the hosts, causes each disaster, and checks the result.

use std::fmt::Write as _;

use super::init::free_offset;
use crate::harness::{MANY_NODES, ProcessCluster, assert_has, expect_exit, topology};

/// One script with the blocks of a page. Those below the heading `A node is lost` come between the functions
/// `before_a_node_is_lost` and `after_a_node_is_lost`, so a new block fails until it has its disaster.
fn script_of(page: &str) -> String {
    let mut script = String::new();
    for section in page.split("\n## ").filter(|it| it.contains("```sh\n")) {
        let heading = section.lines().next().unwrap();
        let name = heading.to_lowercase().replace(' ', "_");

        writeln!(
            script,
            "echo \"== {heading}, after $SECONDS s\"\nbefore_{name}"
        )
        .unwrap();
        let blocks = section.split("```sh\n").skip(1);
        script.extend(blocks.map(|block| block.split("```").next().unwrap()));
        writeln!(script, "after_{name}").unwrap();
    }
    script
}

#[tokio::test]
async fn the_runbook_recovers_from_each_disaster() {
    let _turn = MANY_NODES.lock().await;
    // Only for its directory.
    let cluster = ProcessCluster::new(&topology("unused", &[("us", 1)]));
    let offset = free_offset();

    let page = std::fs::read_to_string("docs/recovery.md").unwrap();
    let page = page.replace(":7101", &format!(":{}", 7101 + offset));
    let hosts = std::fs::read_to_string("tests/process/cli/recovery.sh").unwrap();
    cluster.write("runbook.sh", hosts + &script_of(&page));
    cluster.write(
        "sterna.service",
        include_str!("../../../deploy/sterna.service"),
    );

    // The loops of the page wait without a limit.
    let mut command = cluster.script("sh", "timeout 600 bash runbook.sh 2>&1");
    let printed = expect_exit(0, command.env("OFFSET", offset.to_string()));
    println!("{printed}");
    assert_has(&printed, &["== A cluster is lost"]);
}
