//! The command `sterna erase`, and its route.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::{call_table, in_files, marker, redis, send};
use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, TABLES_KEYSPACE, assert_has, expect_exit, printed_by,
    seeded_rng, topology, until, with_ports,
};

async fn launch() -> ProcessCluster {
    let mut text = topology("erasures", &[("us", 1), ("eu", 1), ("ch", 1)]);
    text += "[[keyspace]]\nname = 'sessions'\nmerge = 'redis'\npartitions = 2\nregions = ['us', 'eu']\n";
    text += "[[keyspace]]\nname = 'old'\nmerge = 'lww'\npartitions = 1\n";
    text += "[[keyspace]]\nname = 'shop'\nmerge = 'tables'\nconflicts_kept_s = 3600\n";
    text += "[[keyspace]]\nname = 'patients'\nmerge = 'lww'\nregions = ['eu']\nconfined = true\n";
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;

    cluster.retry("us-1", "erase nobody").await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_with_a_purge_writes_a_receipt_even_if_the_home_region_is_outside() {
    let cluster = launch().await;
    let name = marker(&mut seeded_rng());
    cluster
        .retry("eu-1", &format!("put -k patients {name} 1"))
        .await;

    cluster.succeed("eu-1", "put bo 1");

    // Nothing happens if the receipt would be lost, or at a node outside.
    cluster.write("receipt", "of another erasure");
    let erase = format!("erase -k patients {name} bo --purge --receipt");
    assert_has(
        &cluster.expect(2, "eu-1", &format!("{erase} receipt")),
        &["nothing was erased"],
    );
    assert_has(
        &cluster.expect(2, "us-1", &format!("{erase} new")),
        &["is confined to eu"],
    );
    cluster.succeed("eu-1", &format!("get -k patients {name}"));

    let printed = cluster.succeed("eu-1", &format!("{erase} new"));
    let receipt = cluster.read("new");
    assert_has(&printed, &[&receipt]);
    assert_has(
        &receipt,
        &[
            &name,
            "Found:     1 key\n",
            "in the regions eu\n",
            "nodes us-1, eu-1, ch-1",
            "Backups from before",
            "- Nothing was found under \"bo\".",
            "- The keyspace default has data under these names",
        ],
    );
    assert_eq!(in_files(&cluster, std::slice::from_ref(&name)), []);

    // Later writes are ordinary data, also in a backup.
    cluster.succeed("eu-1", &format!("put -k patients {name} again"));
    cluster.succeed("eu-1", "backup backups");
    cluster.succeed("eu-1", "restore backups --replace");
    assert_has(
        &cluster.succeed("eu-1", &format!("get -k patients {name}")),
        &["again"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_receipt_of_an_erasure_names_a_dead_node_as_not_purged() {
    let text = format!("out_after_s = 10\n{}", topology("receipt", &[("us", 3)]));
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.retry("us-1", "put ada 1").await;

    cluster.kill(&["us-3"]);
    cluster.retry("us-1", "put ada 2").await;
    cluster.expect(1, "us-1", "erase ada --purge --receipt receipt");

    assert_has(&cluster.read("receipt"), &["us-1, us-2, but NOT from us-3"]);
    cluster.expect(1, "us-1", "get ada");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_needs_the_regions_of_its_keyspace_and_reaches_every_slow_log() {
    let cluster = launch().await;
    let long = "ada:".repeat(50);
    let slow_log = |node| cluster.log_in(node, "sessions").call("SLOWLOG GET -1");
    for node in ["us-1", "eu-1"] {
        let commands =
            format!("CONFIG SET slowlog-log-slower-than 0|SET ada 1|SET {long} 1|SET bob 1");
        redis(&cluster, node, "sessions", &commands).await;
    }
    let mut refused = cluster.log_in("ch-1", "sessions");
    refused.call("CONFIG SET slowlog-log-slower-than 0|GET ada");

    // Only eu has this member when the erasure begins.
    cluster.link("cut eu");
    redis(&cluster, "eu-1", "sessions", "SADD cart tea").await;
    let erase = format!("erase -k sessions ada {long} cart");
    let printed = cluster.expect(2, "us-1", &format!("{erase} --timeout 1s"));
    assert_has(&printed, &["not complete: region eu does not answer"]);
    cluster.link("heal");

    // A region without the keyspace is not needed.
    cluster.link("cut ch");
    assert_has(
        &cluster.succeed("us-1", &erase),
        &["Erased 3 keys in us, eu"],
    );
    for node in ["us-1", "eu-1"] {
        let lines = slow_log(node);
        assert!(
            lines.contains("bob") && !lines.contains("ada") && !lines.contains("tea"),
            "{lines}"
        );
        assert_eq!(cluster.log_in(node, "sessions").call("DBSIZE"), "1");
    }

    // Its node has missed the erasure, and makes up for that.
    assert_has(&slow_log("ch-1"), &["ada"]);
    cluster.link("heal");
    until("ch has cleared its slow log", async || {
        !slow_log("ch-1").contains("ada")
    })
    .await;
    until("ch knows both erasures", async || {
        cluster.get("ch-1", "erasures")["total"] == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_prefix_is_erased_in_pages_and_the_list_of_erasures_has_pages_too() {
    let cluster = launch().await;
    for chunk in 0..6 {
        let items = (0..1_000).map(
            |it| json!({"key": format!("{}:{chunk}:{it}", ["ada", "adam"][it % 2]), "value": "1"}),
        );
        let body = json!({"items": Vec::from_iter(items)}).to_string();
        send(&cluster, "us-1", "POST /v1/batch/default/put", &body).await;
    }

    // The other two regions need this one as their relay.
    cluster.link("cut us ch");
    let printed = cluster.succeed("eu-1", "erase --prefix ada: --yes --json");
    let reply: Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
    assert_eq!(reply["erased"]["keys"], 3_000);
    cluster.link("heal");
    let left = cluster.succeed("ch-1", "export -");
    assert_eq!(
        (left.matches("adam:").count(), left.matches("ada:").count()),
        (3_000, 0)
    );

    let keys = |count| json!({"keys": Vec::from_iter((0..count).map(|it: u32| it.to_string()))});
    cluster
        .post("us-1", "erasures/sessions", &keys(1_000))
        .success();
    assert_eq!(
        cluster
            .post("us-1", "erasures/sessions", &keys(1_001))
            .status,
        413
    );

    let first = cluster.get("us-1", "erasures?limit=2");
    assert_eq!(
        (&first["total"], &first["items"][1]["id"]),
        (&json!(3), &reply["id"])
    );
    let second = cluster.get(
        "us-1",
        &format!("erasures?after={}", first["next"].as_str().unwrap()),
    );
    assert_eq!(second["items"][0]["names"].as_array().unwrap().len(), 1_000);
    assert_eq!(second["next"], Value::Null);
    assert_eq!(cluster.get("us-1", "erasures?keyspace=default")["total"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_names_are_refused_with_their_cause() {
    let cluster = launch().await;
    cluster.create_table("us-1", "shop", "orders").await;
    let put = json!({"TableName": "orders", "Item": {"id": {"S": "ada"}}});
    call_table(&cluster, "us-1", "PutItem", &put).await;

    for (line, cause) in [
        ("--prefix a", "add --yes"),
        ("--prefix= --yes", "the prefix is empty"),
        ("-k shop ada", "name one with `--table`"),
        ("--table orders ada", "has keys, and no tables"),
        ("-k shop --table ordres ada", "no table `ordres`"),
        ("-k shop --table orders --key-type N 7", "Type mismatch"),
        ("-k nowhere ada", "no keyspace `nowhere`"),
    ] {
        assert_has(
            &cluster.expect(2, "us-1", &format!("erase {line}")),
            &[cause],
        );
    }
    assert_has(
        &cluster.expect(2, "ch-1", "erase -k sessions ada"),
        &["us", "eu"],
    );
    let foreign = json!({"keys": ["ada"], "after": "e30"});
    assert_has(
        &cluster.post("us-1", "erasures/default", &foreign).body,
        &["bad_cursor"],
    );
    assert_eq!(cluster.get("us-1", "erasures")["total"], 1);

    // The backups of a deleted table still have its items.
    cluster.succeed("us-1", "backup backups --skip-confined");
    call_table(
        &cluster,
        "us-1",
        "DeleteTable",
        &json!({"TableName": "orders"}),
    )
    .await;
    cluster
        .retry("us-1", "erase -k shop --table orders --key-type S ada")
        .await;
    let printed = cluster.succeed("us-1", "restore backups -k shop --replace");
    assert_has(&printed, &["1 line", "left out"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_finds_the_conflicts_of_an_earlier_table_and_the_items_of_a_later_one() {
    let cluster = launch().await;
    let put = |note: &str| json!({"TableName": "orders", "Item": {"id": {"S": "ada"}, "note": {"S": note}}});
    cluster.create_table("us-1", "shop", "orders").await;
    cluster.retry("us-1", "verify").await;

    cluster.link("cut eu");
    call_table(&cluster, "eu-1", "PutItem", &put("loses")).await;
    call_table(&cluster, "us-1", "PutItem", &put("wins")).await;
    cluster.link("heal");
    cluster.retry("us-1", "verify").await;

    // The erasure begins while eu knows only the earlier table.
    cluster.succeed("us-1", "backup backups --skip-confined");
    cluster.link("cut eu");
    cluster.run(
        "us-1",
        "restore backups -k shop --replace --consistency regional --patience 1s",
    );
    let mut erase = cluster.command("eu-1", "erase -k shop --table orders ada");
    let erasing = erase.stdout(Stdio::piped()).spawn().unwrap();
    cluster.link("heal");

    assert_has(
        &printed_by(&erasing.wait_with_output().unwrap()),
        &["Erased 1 item, 1 kept conflict"],
    );
    assert!(
        !cluster
            .succeed("us-1", "export --all -k shop -")
            .contains("ada")
    );
}

/// Runs an erasure at `us-1`, while `write` is called again and again. Returns the exit code and the output.
fn erase_during(
    cluster: &ProcessCluster,
    line: &str,
    mut write: impl FnMut() + Send,
) -> (Option<i32>, String) {
    let has_ended = AtomicBool::new(false);

    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                write();
            }
        });
        let output = cluster.run("us-1", line);
        has_ended.store(true, Ordering::Relaxed);

        (output.status.code(), printed_by(&output))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_repeats_or_fails_if_another_region_builds_on_the_old_value() {
    let text = topology("rewritten", &[("us", 1), ("eu", 1)]).replace("rtt_ms = 4", "rtt_ms = 60");
    let text = with_ports(&text, &["redis"]) + REDIS_KEYSPACE + TABLES_KEYSPACE;
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;

    cluster.create_table("us-1", "tables", "people").await;
    let key = json!({"id": {"S": "ada"}});
    let put =
        json!({"TableName": "people", "Item": {"id": {"S": "ada"}, "home": {"S": "Elm Street"}}});
    until("eu has the item", async || {
        cluster.call_tables("eu-1", "PutItem", &put).status == 200
    })
    .await;
    redis(&cluster, "eu-1", "redis", "SET ada Elm-Street").await;
    cluster.retry("us-1", "erase nobody").await;

    let update = json!({
        "TableName": "people", "Key": key, "UpdateExpression": "SET seen = :yes",
        "ExpressionAttributeValues": {":yes": {"BOOL": true}},
    });
    let mut client = cluster.redis("eu-1");
    let mut append = || drop(client.try_last("APPEND ada !").unwrap());
    let mut update = || drop(cluster.call_tables("eu-1", "UpdateItem", &update).success());
    let writes: [(&str, &str, &mut (dyn FnMut() + Send)); 2] = [
        ("redis", "ada", &mut append),
        ("tables", "--table people ada", &mut update),
    ];

    // Whether a write outlives a delete depends on their timing. Exit code 0 must be true either way.
    for (keyspace, names, write) in writes {
        let erase = format!("erase -k {keyspace} {names}");
        let (code, printed) = erase_during(&cluster, &erase, write);
        if code != Some(0) {
            assert_eq!(code, Some(2), "{printed}");
            assert_has(&printed, &["not complete: clients keep writing"]);
            cluster.succeed("us-1", &erase);
        }

        for node in ["us-1", "eu-1"] {
            let left = cluster.succeed(node, &format!("export --all -k {keyspace} -"));
            assert!(!left.contains("Elm"), "{printed}\n{left}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_of_an_erasure_sees_one_new_member_behind_thousands_of_deleted_ones() {
    let text = with_ports(&topology("hidden", &[("us", 1), ("eu", 1)]), &["redis"]);
    let cluster = ProcessCluster::launch_with(&(text + REDIS_KEYSPACE), "--emulate-links").await;
    let members = String::from_iter((0..6_000).map(|it| format!(" m{it}")));
    let commands = format!("SELECT 2|SET adam 1|SADD ada{members}");
    redis(&cluster, "us-1", "redis", &commands).await;
    cluster.retry("us-1", "erase -k redis nobody").await;

    let mut request = json!({"keys": ["ada"]});
    let mut go_on = || {
        let reply = cluster.post("us-1", "erasures/redis", &request);
        let reply = reply.success().json();
        request["after"] = reply["next"].clone();
        reply
    };

    // An exchange now outlasts the time of a request, so the one that deletes ends before the check.
    cluster.link("set us eu --rtt 600");
    let deleted = std::iter::repeat_with(&mut go_on).find(|it| it["erased"]["keys"] == 1);
    assert!(deleted.unwrap()["next"].is_string());
    cluster.link("set us eu --rtt 4");
    redis(&cluster, "us-1", "redis", "SELECT 2|SADD ada zzz").await;

    let last = std::iter::repeat_with(go_on).find(|it| it["next"].is_null());
    let erased = &last.unwrap()["erased"];
    assert_eq!(
        (&erased["keys"], &erased["repeats"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(cluster.redis("eu-1").call("SELECT 2|KEYS *"), "OK|adam");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_the_copies_and_the_names_that_it_has_not_found() {
    let cluster = launch().await;
    cluster.create_table("us-1", "shop", "orders").await;
    cluster.create_table("us-1", "shop", "products").await;
    let put = json!({"TableName": "orders", "Item": {"id": {"S": "ada"}}});
    call_table(&cluster, "us-1", "PutItem", &put).await;
    cluster.succeed("us-1", "set add ada tea");
    cluster.succeed("us-1", "put bo 1");

    cluster.succeed("us-1", "backup backups --skip-confined");
    cluster.succeed("us-1", "restore backups -k default --as old");
    cluster.succeed(
        "us-1",
        "restore backups -k shop --key orders --as-table earlier",
    );

    // This is what `xargs` makes of a file from Windows.
    let mut erase = cluster.command("us-1", "erase");
    let printed = expect_exit(0, erase.args(["\u{feff}ada\r", "bo\r"]));
    assert_has(&printed, &[r#"under "bo\r", "\ufeffada\r"."#, "--file"]);

    cluster.write("names", "\u{feff}ada\r\nbo\r\ncy\r\n");
    assert_has(
        &cluster.succeed("us-1", "erase --file names"),
        &[
            "Erased 2 keys in",
            r#"Nothing was found under "cy"."#,
            "keyspace old has data",
            "keyspace patients was not searched for these names: it is stored only in eu",
        ],
    );

    let findings = |line: &str| {
        let printed = cluster.succeed("eu-1", &format!("erase --json {line}"));
        let reply: Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
        reply["findings"].clone()
    };
    assert_eq!(
        findings("--prefix b --yes"),
        json!({"not_found": ["b"], "also_in": [{"keyspace": "old", "table": null}], "unchecked": []})
    );
    assert_eq!(
        findings("-k shop --table orders ada bo"),
        json!({"not_found": ["bo"], "also_in": [{"keyspace": "shop", "table": "earlier"}], "unchecked": []})
    );

    // What is erased is no copy, even while its records are only hidden.
    assert_eq!(
        findings("-k old ada bo"),
        json!({"not_found": [], "also_in": [], "unchecked": []})
    );
}
