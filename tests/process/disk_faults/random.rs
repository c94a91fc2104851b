//! Each kind of file gets a flipped bit, and each kind of call hangs, while another node is well, away or new.
//! `STERNA_DAMAGE_ROUNDS` sets how often.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use fastrand::Rng;

use super::region::{NODES, Region};
use crate::harness::{seeded_rng, setting};

/// The calls that `hang.c` knows.
const CALLS: [&str; 9] = [
    "read",
    "pread",
    "write",
    "pwrite",
    "fsync",
    "fdatasync",
    "open",
    "rename",
    "unlink",
];
const RAFT_LOG: &str = "store/consensus/N.log";
/// A node whose store seems to be of another build refuses to replace it, so this file comes after all others.
const RELEASE: &str = "store/release";

/// What happens to a second node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Second {
    Well,
    /// It misses the last writes before the fault.
    Away,
    /// It loses its disk.
    New,
}

/// The node with the fault, the second node, and the healthy one.
type Roles = [&'static str; 3];

#[tokio::test(flavor = "multi_thread")]
async fn no_flipped_bit_and_no_hanging_call_stops_a_region() {
    let mut rng = seeded_rng();

    for _ in 0..setting("STERNA_DAMAGE_ROUNDS").unwrap_or(1) {
        let mut region = Region::launch().await;
        region.write(NODES[0], 8).await;

        // The others keep an archive for a node that is away.
        region.cluster.kill(&[NODES[2]]);
        region.compact_a_log(NODES[0], &mut rng).await;
        let data = region.data(NODES[0]);
        let has_archive = || files_by_kind(&data).keys().any(|it| it.contains("archive"));
        region
            .supervise("there is an archive", async |_| has_archive())
            .await;

        let kinds = Vec::from_iter(files_by_kind(&data).into_keys());
        for kind in [RAFT_LOG, "store/keyspaces/N/tables/N", "topology.json"] {
            assert!(kinds.iter().any(|it| it == kind), "{kind}: {kinds:?}");
        }

        // The archive goes when that node has returned.
        let (archives, others): (Vec<_>, _) = kinds.iter().partition(|it| it.contains("archive"));
        for kind in archives {
            let roles = [NODES[0], NODES[2], NODES[1]];
            flip_and_restart(&mut region, roles[0], kind, &mut rng);
            region.start(roles[1]);
            recover(&mut region, roles).await;
        }

        for call in CALLS {
            hang(&mut region, call, &mut rng).await;
        }
        for kind in others.into_iter().filter(|it| *it != RELEASE) {
            damage(&mut region, kind, &mut rng).await;
        }
        damage(&mut region, RELEASE, &mut rng).await;
        region.cluster.succeed(NODES[0], "verify --wait 60s");
    }
}

fn draw(rng: &mut Rng) -> (Roles, Second) {
    let mut roles = NODES;
    rng.shuffle(&mut roles);

    let second = rng.choice([Second::Well, Second::Away, Second::New]);
    (roles, second.unwrap())
}

async fn damage(region: &mut Region, kind: &str, rng: &mut Rng) {
    let (roles @ [faulty, second, healthy], mut fate) = draw(rng);

    // A lost log and a new disk leave no majority.
    if kind == RAFT_LOG && fate == Second::New {
        fate = Second::Away;
    }
    println!("{kind} of {faulty} is damaged, and {second} is {fate:?}");

    // A store that was just replaced has no tables.
    while !files_by_kind(&region.data(faulty)).contains_key(kind) {
        region.write_large(healthy, rng).await;
    }

    if fate != Second::Well {
        region.cluster.kill(&[second]);
    }
    region.write(healthy, 8).await;
    flip_and_restart(region, faulty, kind, rng);
    region.scrub(faulty).await;

    // Two intact logs are a majority.
    if kind != RAFT_LOG || fate == Second::Well {
        region.write(healthy, 8).await;
    }

    if fate == Second::New {
        region.cluster.wipe(second);
    }
    if fate != Second::Well {
        region.start(second);
    }
    recover(region, roles).await;
}

async fn hang(region: &mut Region, call: &str, rng: &mut Rng) {
    let (roles @ [faulty, second, healthy], fate) = draw(rng);
    println!("{call} hangs on {faulty}, and {second} is {fate:?}");

    if fate == Second::Away {
        region.cluster.kill(&[second]);
        region.write(healthy, 8).await;
    }

    let calls = region.hanging_calls(faulty);
    fs::write(calls.join(call), "").unwrap();
    match fate {
        Second::Well => {}
        Second::Away => region.start(second),
        Second::New => region.replace_disk(second),
    }

    // Checkpoints, merges and a scrub make all kinds of calls. These writes may fail, because there may be no majority.
    let value = bytes::Bytes::from(super::region::large_value(rng));
    region
        .supervise(&format!("{call} is called"), async |cluster| {
            let client = cluster.strict_client(faulty);
            let _is_started = client.scrub().await;
            let _is_written = client.put("default", b"large", value.clone()).await;
            calls.join("hit").exists()
        })
        .await;

    // The other two are a majority.
    if fate != Second::New {
        region.check(healthy).await;
    }

    let is_killed = rng.bool();
    if is_killed {
        region.cluster.kill(&[faulty]);
    }
    fs::remove_file(calls.join(call)).unwrap();
    if is_killed {
        region.start(faulty);
    }
    recover(region, roles).await;
    fs::remove_file(calls.join("hit")).unwrap();
}

/// Waits until all nodes are well again, and checks the ledger.
async fn recover(region: &mut Region, [faulty, ..]: Roles) {
    region.await_all().await;
    region.check(faulty).await;

    // With three of these, a node refuses to set another store aside.
    let aside = region.data(faulty).join("store.damaged-1");
    if aside.exists() {
        fs::remove_dir_all(aside).unwrap();
    }
}

/// Flips a random bit in a random file of this kind, before the zeros at its end.
fn flip_and_restart(region: &mut Region, node: &str, kind: &str, rng: &mut Rng) {
    region.cluster.kill(&[node]);

    let files = files_by_kind(&region.data(node)).remove(kind);
    if let Some(path) = files.and_then(|files| rng.choice(files)) {
        let mut bytes = fs::read(&path).unwrap();
        let used = bytes.len() - zeros_at_end(&bytes);
        let at = rng.usize(..used.max(1));

        println!("flip byte {at} of {used} in {}", path.display());
        bytes[at] ^= 1 << rng.u8(..8);
        fs::write(path, bytes).unwrap();
    }
    region.start(node);
}

/// A journal may end with 64 MiB of zeros, so this first compares whole pages.
fn zeros_at_end(bytes: &[u8]) -> usize {
    let pages = bytes.rchunks(4096).take_while(|page| *page == [0; 4096]);
    let whole = pages.count() * 4096;

    let rest = bytes[..bytes.len() - whole].iter().rev();
    whole + rest.take_while(|byte| **byte == 0).count()
}

/// The files of a data directory that are not empty. The kind of a file is its path, with `N` for each number.
fn files_by_kind(data: &Path) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut directories = vec![data.to_owned()];

    while let Some(directory) = directories.pop() {
        // A running node may delete a file at any time.
        for path in fs::read_dir(directory)
            .unwrap()
            .flatten()
            .map(|it| it.path())
        {
            let name = path.strip_prefix(data).unwrap().to_str().unwrap();
            let is_temporary = name.ends_with(".next") || name.contains(".tmp");
            let is_occasional =
                name.contains("spare") || name.ends_with("scrub") || name == "reserve";

            // A log that was kept is reached through its store.
            if is_temporary || is_occasional || name.starts_with("raft-log-") {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if path.metadata().is_ok_and(|it| it.len() > 0) {
                kinds.entry(kind_of(name)).or_default().push(path);
            }
        }
    }

    kinds.values_mut().for_each(|paths| paths.sort());
    kinds
}

fn kind_of(name: &str) -> String {
    let mut kind = Vec::from_iter(
        name.chars()
            .map(|it| if it.is_ascii_digit() { 'N' } else { it }),
    );
    kind.dedup_by(|one, other| (*one, *other) == ('N', 'N'));
    String::from_iter(kind)
}
