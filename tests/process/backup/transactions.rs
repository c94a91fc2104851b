//! A bank on 16 partitions is saved while clients transfer money. Each restore must have all of that money.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::harness::{HttpClient, ProcessCluster, call_head, seeded_rng, topology, until};

const ACCOUNTS: usize = 40;
const CLIENTS: usize = 6;
/// How often a follower has a new restore point.
const POINT_INTERVAL: Duration = Duration::from_millis(500);

/// Clients that transfer money until they are stopped. All accounts begin at 0.
struct Transfers {
    is_over: Arc<AtomicBool>,
    count: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<()>>,
}

impl Transfers {
    fn start(cluster: &ProcessCluster) -> Self {
        let mut transfers = Self {
            is_over: Arc::default(),
            count: Arc::default(),
            threads: Vec::new(),
        };
        let mut rng = seeded_rng();
        for _ in 0..CLIENTS {
            let is_over = Arc::clone(&transfers.is_over);
            let count = Arc::clone(&transfers.count);
            let mut http = HttpClient::connect(&cluster.endpoint("us-1")).unwrap();
            let mut rng = rng.fork();

            transfers.threads.push(thread::spawn(move || {
                let head = call_head("bank", "TransactWriteItems");
                while !is_over.load(Ordering::Relaxed) {
                    let response = http.send(&head, &transfer(&mut rng).to_string());
                    count.fetch_add((response.status == 200).into(), Ordering::Relaxed);
                }
            }));
        }
        transfers
    }

    async fn await_more(&self) {
        let count = || self.count.load(Ordering::Relaxed);
        let wanted = count() + 2 * CLIENTS;
        until("clients have made transfers", async || count() >= wanted).await;
    }

    fn stop(self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
    }
}

/// One account pays two others. Some transfers begin with a check, so that their primary writes nothing.
fn transfer(rng: &mut fastrand::Rng) -> Value {
    let mut actions = Vec::new();
    if rng.u8(..4) == 0 {
        actions.push(json!({"ConditionCheck": {
            "TableName": "accounts",
            "Key": {"id": {"S": format!("block-{}", rng.u8(..))}},
            "ConditionExpression": "attribute_not_exists(id)",
        }}));
    }

    let amount = rng.i64(1..1_000_000);
    let accounts = rng.choose_multiple(0..ACCOUNTS, 3);
    for (account, amount) in accounts.iter().zip([-2 * amount, amount, amount]) {
        actions.push(json!({"Update": {
            "TableName": "accounts",
            "Key": {"id": {"S": account.to_string()}},
            "UpdateExpression": "ADD balance :amount",
            "ExpressionAttributeValues": {":amount": {"N": amount.to_string()}},
        }}));
    }
    json!({"TransactItems": actions})
}

/// The sorted balances in the backup with this name, or at this time.
fn restored_balances(cluster: &ProcessCluster, at: &str) -> Vec<i64> {
    // On a busy machine, a follower may truly have a gap.
    let restore = format!("restore backups -k bank --as copy --replace --allow-gap --at {at}");
    cluster.succeed("us-1", &restore);

    let scan = json!({"TableName": "accounts", "ConsistentRead": true}).to_string();
    let page = cluster
        .http("us-1", &call_head("copy", "Scan"), &scan)
        .success()
        .json();
    let balance = |item: &Value| item["balance"]["N"].as_str().unwrap().parse().unwrap();
    let mut balances = Vec::from_iter(page["Items"].as_array().unwrap().iter().map(balance));
    balances.sort_unstable();
    balances
}

async fn check_bank(regions: &[(&str, usize)], options: &str) {
    let keyspaces = format!(
        "[[keyspace]]\nname = \"bank\"\nmerge = \"tables\"\npartitions = 16\n{options}\n\
         [[keyspace]]\nname = \"copy\"\nmerge = \"tables\"\nregions = [\"us\"]\n"
    );
    let mut cluster = ProcessCluster::launch(&(topology("bank", regions) + &keyspaces)).await;
    cluster.create_table("us-1", "bank", "accounts").await;
    let transfers = Transfers::start(&cluster);

    let mut points = Vec::new();
    for (option, kind) in [(" --full", ": full"), ("", ": changes")].repeat(2) {
        transfers.await_more().await;
        let report = cluster.succeed("us-1", &format!("backup backups{option}"));
        let (name, _) = report.lines().find_map(|it| it.split_once(kind)).unwrap();
        points.push(name.to_owned());
    }
    let backups = points.len();

    cluster.spawn(
        "follower",
        cluster.command("us-1", "backup backups --follow"),
    );
    cluster.wait_for_log("follower", "following").await;
    let mut pace = tokio::time::interval(POINT_INTERVAL);
    for _ in 0..5 {
        pace.tick().await;
        transfers.await_more().await;
        points.push(UNIX_EPOCH.elapsed().unwrap().as_millis().to_string());
    }
    cluster.stop("follower").await;
    transfers.stop();

    let states = Vec::from_iter(points.iter().map(|at| restored_balances(&cluster, at)));
    let sums: Vec<i64> = states.iter().map(|it| it.iter().sum()).collect();
    assert_eq!(sums, vec![0; points.len()], "at {points:?}");
    // The follower has more states than that of its base.
    assert!(BTreeSet::from_iter(states).len() > backups + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_restore_points_have_whole_transfers() {
    check_bank(&[("us", 1), ("eu", 1)], "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn those_of_a_strong_keyspace_have_whole_transfers() {
    let options = "strong = true\nregions = [\"eu\", \"us\", \"ap\"]";
    check_bank(&[("us", 1), ("eu", 1), ("ap", 1)], options).await;
}

/// Otherwise a backup of many busy tables may never end once they were restored.
#[tokio::test(flavor = "multi_thread")]
async fn a_page_completes_transfers_of_a_restored_table_of_which_it_has_no_change() {
    let keyspace = "[[keyspace]]\nname = \"bank\"\nmerge = \"tables\"\npartitions = 4\n";
    let cluster = ProcessCluster::launch(&(topology("bank", &[("us", 1)]) + keyspace)).await;
    cluster.create_table("us-1", "bank", "accounts").await;
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "restore backups -k bank --replace");

    let transfers = Transfers::start(&cluster);
    transfers.await_more().await;
    until("a page completes a transfer", async || {
        let page = cluster.get("us-1", "changes/bank?after=now&transactions=whole");
        assert_eq!(page["is_current"], true);
        page["items"] != json!([])
    })
    .await;
    transfers.stop();
}
