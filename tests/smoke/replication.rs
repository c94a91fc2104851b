//! Regions go on while their links are cut.

use crate::harness::assert_has;
use crate::{await_replies, launch};

#[tokio::test]
async fn both_sides_of_a_cut_take_writes_and_merge_them_afterwards() {
    let cluster = launch(&["us", "eu"]).await;
    cluster.link("cut us eu");

    let mut us = cluster.redis("us-1");
    let mut eu = cluster.redis("eu-1");
    assert_eq!(us.call("INCRBY visitors 2|SADD tags red"), "2|1");
    assert_eq!(eu.call("INCRBY visitors 3|SADD tags blue"), "3|1");

    cluster.link("heal");
    for node in ["us-1", "eu-1"] {
        await_replies(&cluster, node, "GET visitors|SCARD tags", "5|2").await;
    }
    cluster.retry("us-1", "verify").await;
}

#[tokio::test]
async fn a_third_region_relays_writes_around_a_cut() {
    let cluster = launch(&["us", "eu", "ap"]).await;
    cluster.link("cut us ap");

    cluster.redis("us-1").ok("SET greeting hello");
    await_replies(&cluster, "ap-1", "GET greeting", "hello").await;
}

#[tokio::test]
async fn a_session_waits_for_its_write_in_another_region() {
    let cluster = launch(&["us", "eu"]).await;
    cluster.link("cut us eu");

    let mut us = cluster.redis("us-1");
    us.ok("SET cart kettle");
    let token = us.call("STERNA.SESSION");

    let mut eu = cluster.redis("eu-1");
    let refusal = eu.call(&format!("STERNA.SESSION {token} 100"));
    assert_has(&refusal, &["NOTYET"]);

    cluster.link("heal");
    let replies = eu.call(&format!("STERNA.SESSION {token} 60000|GET cart"));
    assert_eq!(replies, "OK|kettle");
}
