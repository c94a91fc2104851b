//! Types the example of the README and those of `docs/recipes.md`, and compares what they print with the pages.
//! Also checks that the names in the examples of the manual do not collide.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use crate::harness::{MANY_NODES, ProcessCluster, free_port, lacks, local_topology};

const PAGES: &str = concat!(
    include_str!("../../../README.md"),
    include_str!("../../../docs/recipes.md")
);

/// Errors count as output, and `redis-cli` prints as on a terminal.
const PRELUDE: &str = "exec 2>&1; set -e; redis-cli() { command redis-cli --no-raw \"$@\"; }\n";
/// Printed after each command.
const END: &str = "<end of output>";

/// The commands in the `console` blocks of a page, each with the output that is shown for it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console").skip(1);
    blocks
        .flat_map(|block| block.split("```").next().unwrap().split("\n$ ").skip(1))
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect()
}

/// Replaces the ports of `sterna dev` with free ones, the same in both texts.
fn with_free_ports(texts: [&str; 2]) -> [String; 2] {
    let mut ports = BTreeMap::new();
    let is_separator = |character: char| !character.is_ascii_digit();
    texts.map(|text| {
        let pieces = text.split_inclusive(is_separator).map(|piece| {
            let number = piece.trim_end_matches(is_separator);
            match number.parse::<u16>() {
                Ok(port @ 7101..7400) => {
                    let free = ports.entry(port).or_insert_with(free_port);
                    piece.replace(number, &free.to_string())
                }
                _ => piece.to_owned(),
            }
        });
        pieces.collect()
    })
}

#[tokio::test]
async fn the_recipes_print_what_their_page_shows() {
    if lacks("redis-cli") || lacks("curl") {
        return;
    }
    let _turn = MANY_NODES.lock().await;
    // This cluster has 28 partitions fewer than that of the pages.
    let pages = PAGES.replace("39 partitions, 351 replicas", "11 partitions, 99 replicas");
    let [topology, guide] = with_free_ports([&local_topology(), &pages]);
    let cluster = ProcessCluster::launch_dev(&topology).await;
    cluster.write("regions/local.toml", topology);

    let steps = steps(&guide);
    assert!(steps.len() > 40, "{steps:?}");
    let mut script = PRELUDE.to_owned();
    for (command, _) in &steps {
        writeln!(script, "{command}\necho '{END}'").unwrap();
    }
    let output = cluster
        .script("bash", &script)
        .env("STERNA_ENDPOINT", cluster.endpoint("us-east-1"))
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let mut outputs = printed.split(END).map(str::trim).peekable();
    for (command, shown) in steps {
        assert_eq!(outputs.next(), Some(shown.trim()), "{command}");
        assert!(outputs.peek().is_some(), "{command} has failed");
    }
}

/// The names that follow `command` in the code blocks of a page.
fn names_after<'a>(page: &'a str, command: &str) -> Vec<&'a str> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks
        .flat_map(|block| block.split(command).skip(1))
        .filter_map(|rest| rest.split_whitespace().next())
        .collect()
}

/// Readers type all pages against one `sterna dev`, which refuses a name that is taken.
#[test]
fn no_two_pages_create_the_same_keyspace_or_token() {
    let mut creators = BTreeMap::new();
    for entry in fs::read_dir("docs").unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let page = fs::read_to_string(&path).unwrap();
        for command in ["sterna keyspace create ", "sterna token create --name "] {
            for name in names_after(&page, command) {
                let first = creators
                    .entry(format!("{command}{name}"))
                    .or_insert_with(|| path.clone());
                assert_eq!(*first, path, "both pages have `{command}{name}`");
            }
        }
    }
    assert!(creators.len() > 5, "{creators:?}");
}
