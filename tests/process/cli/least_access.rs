//! What a token with few rights cannot see, and changes of access that have not reached all regions.

use serde_json::{Value, json};
use sterna_client::{Client, Credentials};

use crate::harness::{ProcessCluster, assert_has, expect_exit, lacks, topology, until, with_ports};

use super::access::curl;

const REDIS: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";

async fn launch_secure(name: &str, regions: &[(&str, usize)]) -> ProcessCluster {
    let text = topology(name, regions) + REDIS;
    let cluster = ProcessCluster::launch_with(&text, "--secure --emulate-links").await;

    for node in cluster.nodes() {
        cluster.retry(&node, "status").await;
    }
    cluster
}

/// A request to `us-1` with a token and further arguments of `curl`.
fn send(cluster: &ProcessCluster, token: &str, path: &str, args: &[&str]) -> (u16, String) {
    let url = format!("https://{}{path}", cluster.endpoint("us-1"));
    let header = format!("Authorization: Bearer {token}");
    curl(cluster, &url, &[&["-H", &header], args].concat())
}

/// Runs a command at `us-1` with a token in place of the certificate.
#[track_caller]
fn run_with(cluster: &ProcessCluster, token: &str, code: i32, line: &str) -> String {
    let mut command = cluster.command("us-1", line);
    command.env_remove("STERNA_CLIENT_CERT");
    expect_exit(code, command.env("STERNA_TOKEN", token))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_only_writes_reads_by_no_protocol() {
    if lacks("curl") {
        return;
    }
    let cluster = launch_secure("blind", &[("us", 1)]).await;
    cluster.succeed("us-1", "put pin 4711 -k redis");

    for (name, permission) in [("writer", "--write"), ("app", "--write-data")] {
        let token = cluster.token(&format!("--name {name} {permission}"));
        let send = |path: &str, args: &[&str]| send(&cluster, &token, path, args);

        for command in [
            "BITFIELD pin INCRBY u8 0 0",
            "INCRBY pin 0",
            "SETBIT pin 0 0",
            "ZRANGESTORE copy scores 0 1",
            "COPY pin copy",
            "SORT list STORE copy",
            "EVAL return(redis.call('INCRBY','pin',0)) 0",
            "EVAL return(1) 1 pin",
        ] {
            let words = json!(Vec::from_iter(command.split(' ')));
            for (path, body) in [("", words.clone()), ("/multi-exec", json!([words]))] {
                let (_, answer) = send(
                    &format!("/v1/redis/redis{path}"),
                    &["-d", &body.to_string()],
                );
                assert!(
                    answer.contains("NOPERM") || answer.contains("EXECABORT"),
                    "{command}: {answer}"
                );
            }
        }

        let added = send("/v1/counter/redis/pin", &["-d", r#"{"add":0}"#]);
        assert_eq!(added, (204, String::new()));
        assert_eq!(
            run_with(&cluster, &token, 0, "counter add likes 1").trim(),
            ""
        );

        // This client promises the new value, so it must add nothing.
        let credentials = Credentials {
            ca: Some(cluster.path("certs/ca.pem")),
            token: Some(token.clone()),
            client_cert: None,
        };
        let endpoint = format!("https://{}", cluster.endpoint("us-1"));
        let client = Client::with_credentials(&endpoint, &credentials).unwrap();
        let refused = client.add("default", b"likes", 10).await.unwrap_err();
        assert!(refused.is_code("forbidden"), "{refused}");
        client
            .add_without_reading("default", b"likes", 100)
            .await
            .unwrap();

        let (status, head) = send(
            "/v1/kv/redis/pin",
            &["-i", "-X", "PUT", "-H", "If-None-Match: *", "-d", "0"],
        );
        assert_eq!(status, 412);
        assert!(!head.to_lowercase().contains("etag"), "{head}");
    }
    assert_eq!(cluster.succeed("us-1", "counter get likes").trim(), "202");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_one_keyspace_finds_no_other_in_any_view() {
    if lacks("curl") {
        return;
    }
    let cluster = launch_secure("views", &[("us", 1), ("eu", 1)]).await;
    cluster.succeed("us-1", "keyspace create payroll");
    cluster.succeed("us-1", "keyspace create gone");
    cluster.succeed("us-1", "put ada 100 -k payroll --consistency all_regions");
    let all = cluster.token("--name all --read");
    let own = cluster.token("--name own --read --keyspace default,gone");
    cluster.succeed("us-1", "keyspace drop gone --yes");

    // A node lists the partitions of another region only while it cannot reach that.
    cluster.link("cut us eu");
    for path in [
        "/v1/cluster",
        "/v1/cluster/keyspaces",
        "/v1/nodes",
        "/v1/status",
        "/v1/regions/eu",
        "/v1/digests",
        "/metrics",
    ] {
        until(path, async || {
            send(&cluster, &all, path, &[]).1.contains("payroll")
        })
        .await;

        let (status, text) = send(&cluster, &own, path, &[]);
        assert_eq!(status, 200, "{path}: {text}");
        assert!(
            text.contains("default") && !text.contains("payroll"),
            "{path}: {text}"
        );
    }

    let (status, text) = send(&cluster, &own, "/v1/kv/gone/k", &[]);
    assert!(
        status == 404 && !text.contains("payroll"),
        "{status}: {text}"
    );

    // The status has only the token's keyspaces, and they must not pass for the whole cluster.
    let refused = run_with(&cluster, &own, 2, "backup backups");
    assert_has(&refused, &["a token for all keyspaces"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drop_ends_the_rights_of_tokens_and_stays_undoable() {
    let text = with_ports(&topology("reused", &[("us", 1), ("eu", 1)]), &["redis"]) + REDIS;
    let mut cluster = ProcessCluster::launch(&text).await;
    let owner = |cluster: &ProcessCluster, node, token: &str| {
        cluster
            .redis(node)
            .call_brief(&format!("AUTH {token}|GET owner"))
    };

    // Creates the keyspace `team` with a key, a token and a file.
    let create = |name: &str| {
        cluster.succeed("us-1", "keyspace create team --redis");
        cluster.succeed("us-1", &format!("put owner {name} -k team"));
        cluster.succeed("us-1", "verify --wait 60s");
        cluster.write(
            &format!("{name}.toml"),
            cluster.run("us-1", "topology get").stdout,
        );
        cluster.token(&format!("--name {name} --read --keyspace team"))
    };
    let first = create("first");
    let mut connected = cluster.redis("us-1");
    assert_eq!(connected.call(&format!("AUTH {first}")), "OK");

    cluster.succeed("us-1", "keyspace drop team --yes");
    let second = create("second");
    assert_eq!(owner(&cluster, "us-1", &first), "NOPERM|NOAUTH");
    assert_has(
        &connected.call("GET owner"),
        &["NOPERM", "needs a new token"],
    );
    assert_has(&cluster.succeed("us-1", "token list"), &["team (dropped)"]);

    cluster.kill(&["eu-1"]);
    cluster.rejoin(&["eu-1"]).await;
    for node in ["us-1", "eu-1"] {
        assert_eq!(owner(&cluster, node, &first), "NOPERM|NOAUTH");
        assert_eq!(owner(&cluster, node, &second), "OK|second");
    }

    let refused = cluster.expect(2, "us-1", "topology apply first.toml --yes");
    assert_has(&refused, &["first type `sterna keyspace drop team`"]);

    for (name, own, other) in [("first", &first, &second), ("second", &second, &first)] {
        cluster.succeed("us-1", "keyspace drop team --yes");
        cluster.succeed("us-1", &format!("topology apply {name}.toml --yes"));

        for node in ["us-1", "eu-1"] {
            assert_eq!(owner(&cluster, node, own), format!("OK|{name}"));
            assert_eq!(owner(&cluster, node, other), "NOPERM|NOAUTH");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restriction_during_a_cut_names_the_regions_that_lack_it() {
    let open = |name| {
        format!(
            "[[keyspace]]\nname = '{name}'\nmerge = 'lww'\nregions = ['us']\nconfined = false\n"
        )
    };
    let text = topology("unconfirmed", &[("us", 1), ("eu", 1), ("ap", 1)])
        + &open("people")
        + &open("orders");
    let cluster = ProcessCluster::launch_dev(&text).await;
    let outdated = || {
        let findings = cluster.get("us-1", "cluster")["findings"].take();
        let findings = findings.as_array().unwrap().iter();
        let regions = findings.filter(|it| it["kind"] == "access_outdated");
        Value::from_iter(regions.map(|it| it["regions"].clone()))
    };
    for name in ["early", "leaked", "lost"] {
        cluster.token(&format!("--name {name} --read"));
    }
    cluster.succeed("us-1", "token revoke early");
    cluster.succeed("us-1", "keyspace create everywhere");

    cluster.succeed("us-1", "link cut ap");
    let confining = cluster
        .succeed("us-1", "topology get")
        .replace("confined = false", "confined = true");
    cluster.write("next.toml", confining);
    for line in [
        "token revoke leaked",
        "cert revoke --name bo",
        "keyspace set people --confined",
        "keyspace set people --confined",
        "topology apply next.toml --yes",
    ] {
        let printed = cluster.expect(1, "us-1", line);
        assert_has(&printed, &["is stored", "region ap (ap-1)"]);
        assert!(!printed.contains("eu-1"), "{line}: {printed}");
    }

    let printed = cluster.expect(1, "us-1", "keyspace drop everywhere --yes");
    assert_has(&printed, &["is dropped, but", "can be reached: ap"]);

    let answer = cluster.http("us-1", "DELETE /v1/tokens/lost", "");
    assert_eq!(answer.status, 202);
    assert_eq!(
        answer.json()["unconfirmed_regions"],
        json!({"ap": ["ap-1"]})
    );
    until("the console names ap", async || {
        outdated() == json!([["ap"]])
    })
    .await;

    cluster.succeed("us-1", "link heal");
    cluster
        .retry("us-1", "keyspace set people --confined")
        .await;
    until("the finding ends", async || outdated() == json!([])).await;
}
