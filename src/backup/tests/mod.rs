//! Backups of an in-memory cluster, and what they bring back.

pub(crate) mod confined;
pub(crate) mod encrypted;
pub(crate) mod erased;
mod pages;
mod shortfalls;

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::Router;
use axum::http::{Method, StatusCode, Uri};
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_command::{Exit, RunningCommand};
use sterna_core::Wall;
use sterna_test_fake::{LINES, assert_contains, capture, run_to_exit};
use sterna_wire::Utc;
use sterna_wire::feed::{BulkDeletion, DeletionScope};
use tokio::net::TcpListener;

use crate::format::encryption::Recipients;
use crate::format::files::{SUMS, sum, sums_text};
use crate::format::manifest::Manifest;
use crate::format::segment::{Header, Track, compress};
use crate::format::time::{ago, time_of};
use crate::restore::selection::Selection;
use crate::store::names::MANIFEST;

pub(crate) type Setup = sterna_test_fake::Setup<Command>;

#[derive(clap::Parser)]
pub(crate) enum Command {
    Backup(Box<crate::BackupArgs>),
    Restore(Box<crate::RestoreArgs>),
    Import(Box<sterna_transfer::ImportArgs>),
    Watch(Box<sterna_transfer::WatchArgs>),
    Export(Box<sterna_transfer::ExportArgs>),
}

impl sterna_test_fake::CommandLine for Command {
    fn start<'a>(&'a self, out: &'a mut dyn Write, notes: &'a mut dyn Write) -> RunningCommand<'a> {
        match self {
            Self::Backup(args) => args.start(out, notes),
            Self::Restore(args) => args.start(out, notes),
            Self::Import(args) => args.start(out, notes),
            Self::Watch(args) => args.start(out, notes),
            Self::Export(args) => args.start(out, notes),
        }
    }
}

/// The folders of all backups.
fn folders(setup: &Setup) -> Vec<PathBuf> {
    let entries = fs::read_dir(setup.dir.path().join("backups")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut folders: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    folders.retain(|path| !path.ends_with(crate::format::erasures::FOLDER));
    folders.sort();
    folders
}

/// The exit code of a command, in which `@` is the directory. `None` if it has failed.
pub(crate) async fn exit(setup: &Setup, words: &str) -> Option<Exit> {
    let words = words.replace('@', &format!("{}/", setup.dir.path().display()));
    let ended = run_to_exit::<Command>(&setup.fake, &words).await;
    ended.ok().map(|(exit, _)| exit)
}

/// All files in a folder, and in its folders.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let files = paths.flat_map(|it| if it.is_dir() { files(&it) } else { vec![it] });
    files.collect()
}

/// A cluster with a full backup, one of changes, and later changes.
async fn backed_up() -> Setup {
    let setup = Setup::new().await;
    setup.fake.state().keyspaces = vec![("carts", "siblings")];
    setup.fake.change("carts", LINES);
    let first = setup.run("backup @backups").await;
    assert_contains(&first, ": full, 2 keyspaces, 10 lines");
    setup.fake.put("eu", "default", b"a", Some(b"1"));
    let second = setup.run("backup @backups").await;
    assert_contains(&second, ": changes, 2 keyspaces, 1 lines");
    setup
}

#[tokio::test]
async fn a_backup_and_its_changes_are_restored_into_another_cluster() {
    let (setup, mut other) = (backed_up().await, Setup::new().await);
    let wanted = ["default", "carts"].map(|keyspace| setup.fake.lines(keyspace));
    other.dir = setup.dir;
    let output = other.run("restore @backups").await;
    assert_contains(&output, "name = \"carts\"\nmerge = \"siblings\"");
    assert_contains(&output, "`sterna keyspace create`");
    other.fake.state().keyspaces = vec![("carts", "siblings")];
    other.fake.state().faults.extend(["unavailable"; 3]);
    let output = other.run("restore @backups").await;
    assert!(
        output.contains("carts: 7 lines\n") && output.ends_with(" 0 errors\n"),
        "{output}"
    );
    let found = ["default", "carts"].map(|keyspace| other.fake.lines(keyspace));
    assert_eq!(found, wanted);
}

#[tokio::test]
async fn expiring_fields_need_a_later_format() {
    let (setup, mut other) = (Setup::new().await, Setup::new().await);
    for (line, format) in [
        (r#"{"key":"k","field":"field_expires","value":"x"}"#, 2),
        (
            r#"{"key":"k","field":"f","value":"x","field_expires":"2096-10-02T07:06:40.000Z"}"#,
            3,
        ),
    ] {
        setup.fake.change("default", line);
        setup.run("backup @backups").await;

        let manifest = fs::read(folders(&setup).pop().unwrap().join(MANIFEST)).unwrap();
        let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
        assert_eq!(manifest.format, format);
    }

    other.dir = setup.dir;
    other.run("restore @backups").await;
    assert_eq!(other.fake.lines("default"), setup.fake.lines("default"));
}

#[tokio::test]
async fn old_names_in_a_backup_are_read_as_todays() {
    let setup = backed_up().await;
    let folder = folders(&setup).pop().unwrap();
    let old = "[limits]\nsilence_max_ms = 1500\n[[keyspace]]\nname = \"carts\"\nconsistency = \"each_quorum\"\n";
    fs::write(folder.join("topology.toml"), old).unwrap();

    // The options of `carts` are only in the topology.
    edit_manifest(&folder, |manifest| {
        manifest["keyspaces"]["default"]["options"] = json!({"consistency": "each_quorum"});
    });

    let printed = setup.run("restore @backups --print-topology").await;
    assert_contains(&printed, "all_regions");
    assert!(!printed.contains("silence_max_ms"), "{printed}");

    let store = crate::store::open(&setup.dir.path().join("backups")).unwrap();
    let reader = crate::format::reader::Reader::without_secret(&*store);
    let name = folder.file_name().unwrap().to_str().unwrap();
    let manifest = Manifest::read(reader, name).unwrap();
    for keyspace in ["default", "carts"] {
        let options = manifest.options(reader, keyspace).unwrap().unwrap();
        assert_eq!(options["consistency"], "all_regions", "{keyspace}");
    }
}

#[tokio::test]
async fn at_version_11_a_backup_does_not_ask_what_a_deletion_has_found() {
    let setup = backed_up().await;
    let now_ms = sterna_command::clock::wall().0 / 1000 + 60_000;
    setup.fake.state().cluster_versions = Some((11, 11));
    setup.fake.state().bulk_deletions.push(BulkDeletion {
        scope: DeletionScope::Table {
            table: "patients".to_owned(),
        },
        region: "eu".to_owned(),
        partition: 0,
        began_ms: now_ms,
        ended_ms: now_ms,
        keys: 1,
    });
    setup.run("backup @backups").await;

    let manifest = fs::read(folders(&setup).pop().unwrap().join(MANIFEST)).unwrap();
    let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
    let sighting = &manifest.keyspaces["default"].bulk_deletions[0];
    assert!(sighting.comparison.is_none());
}

#[tokio::test]
async fn data_is_only_replaced_on_request() {
    let setup = backed_up().await;
    let wanted = setup.fake.lines("carts");
    setup.fake.change("carts", r#"{"key":"new","counter":5}"#);
    let output = setup.run("restore @backups -k carts").await;
    assert_contains(&output, "has data");
    let output = setup.run("restore @backups -k carts --as default").await;
    assert_contains(&output, "merges by \"lww\"");
    setup.run("restore @backups -k carts --replace").await;
    assert_eq!(setup.fake.lines("carts"), wanted);
}

#[tokio::test]
async fn the_last_backup_before_a_time_is_restored() {
    let setup = backed_up().await;
    setup.fake.state().keyspaces.push(("old", "lww"));
    let [first, second] = &folders(&setup)[..] else {
        panic!("other backups than expected");
    };
    let time = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        let (day, time) = name.split_at(10);
        format!("{day}{}", time.replace('-', ":"))
    };
    let restore = "restore @backups -k default --as old --at";
    let output = setup.run(&format!("{restore} {}", time(first))).await;
    assert_contains(&output, "no backup had ended");
    let output = setup.run(&format!("{restore} {}", time(second))).await;
    assert_contains(&output, "old: 0 lines");
    let name = first.file_name().unwrap().display();
    let output = setup.run(&format!("{restore} {name}")).await;
    assert!(output.contains(&format!("restored {name}")), "{output}");
    let output = setup.run(&format!("{restore} 9999-01-01")).await;
    assert_contains(&output, "old: 1 lines");
    assert!(
        setup
            .run(&format!("{restore} soon"))
            .await
            .contains("write a time")
    );
}

#[tokio::test]
async fn any_flipped_byte_and_any_missing_file_is_found() {
    let setup = backed_up().await;
    let verify = "backup verify @backups";
    assert_eq!(setup.run(verify).await, "2 backups can be restored\n");
    let files = folders(&setup).into_iter().flat_map(|folder| {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|entry| entry.unwrap().path())
    });
    for file in files {
        let bytes = fs::read(&file).unwrap();
        for at in (0..bytes.len()).step_by(13) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            fs::write(&file, flipped).unwrap();
            let output = setup.run(verify).await;
            assert!(
                output.contains("problems"),
                "byte {at} of {}",
                file.display()
            );
        }
        fs::remove_file(&file).unwrap();
        let output = setup.run(verify).await;
        assert!(output.contains("problems"), "without {}", file.display());
        fs::write(&file, bytes).unwrap();
    }
    let first = &folders(&setup)[0];
    fs::rename(first, first.with_extension("old")).unwrap();
    let output = setup.run(verify).await;
    assert_contains(&output, "which is missing");
    let output = setup.run("backup @backups").await;
    assert_contains(&output, ": full");
}

#[tokio::test]
async fn a_lost_position_leads_to_a_full_backup() {
    let setup = backed_up().await;
    setup.fake.put("eu", "default", b"b", Some(b"2"));
    setup.fake.state().lost_positions = 0..12;
    let notes = setup.notes("backup @backups").await;
    assert_contains(&notes, "so this is a full one");
    let list = setup.run("backup list @backups").await;
    assert_eq!(list.matches("  full ").count(), 2, "{list}");
    let unfinished = folders(&setup)[2].with_extension("999Z.unfinished");
    fs::create_dir(unfinished).unwrap();
    setup.run("backup @backups --full").await;
    assert_eq!(folders(&setup).len(), 4);
}

#[tokio::test]
async fn old_chains_are_deleted_but_never_the_newest() {
    let setup = backed_up().await;
    let prune = "backup prune @backups --keep 1ms";
    assert_eq!(setup.run(prune).await, "");
    setup.run("backup @backups --full").await;
    assert_eq!(setup.run("backup prune @backups --keep 1d").await, "");
    assert_eq!(setup.run(prune).await.matches("deleted 2").count(), 2);
    assert_eq!(folders(&setup).len(), 1);
    let list = setup.run("backup list @backups --max-age 1h").await;
    assert_contains(&list, "  full ");
}

#[tokio::test]
async fn a_damaged_chain_is_not_continued_and_replaces_no_other() {
    let setup = backed_up().await;
    setup.run("backup @backups --full").await;
    fs::remove_file(folders(&setup)[2].join("carts.0001.ndjson.zst")).unwrap();
    let prune = "backup prune @backups --keep 1ms";
    let output = setup.run(prune).await;
    assert!(output.starts_with("nothing was deleted"), "{output}");
    let output = setup.run("backup @backups").await;
    assert_contains(&output, ": full");
    assert_eq!(setup.run(prune).await.matches("deleted 2").count(), 3);
}

/// With each page, it would be too slow to follow the writers.
#[tokio::test]
async fn a_backup_waits_for_other_regions_once() {
    let setup = Setup::new().await;
    setup.fake.change("default", LINES);
    setup.fake.state().page_items_max = Some(1);
    setup.run("backup @backups").await;
    let cluster_versions = setup.fake.headers("sterna-consistency");
    assert_eq!(cluster_versions, ["eventual", "all_regions", "regional"]);
}

#[tokio::test]
async fn commands_refuse_an_old_cluster_before_they_do_anything() {
    let setup = backed_up().await;
    fs::write(setup.dir.path().join("all.ndjson"), LINES).unwrap();
    setup.fake.state().cluster_versions = Some((10, 11));
    for line in [
        "backup @backups",
        "restore @backups",
        "export @new.ndjson --all",
        "import @all.ndjson",
        "import @all.ndjson --key key",
        "import @all.ndjson --table items",
        "watch",
    ] {
        setup.fake.state().headers.clear();
        let ended = tokio::time::timeout(Duration::from_secs(10), setup.run(line)).await;
        let output = ended.expect(line);
        assert!(
            output.contains("cluster version 10") && output.contains("`sterna upgrade finish`"),
            "{line}: {output}"
        );
        assert_eq!(setup.fake.state().headers.len(), 1, "{line}");
    }
}

/// A cluster with this id, in which the key `owner` has the id as its value.
async fn cluster(id: &'static str) -> Setup {
    let setup = Setup::new().await;
    setup.fake.state().cluster_id = Some(id);
    setup.fake.state().epoch = 1;
    setup
        .fake
        .put("eu", "default", b"owner", Some(id.as_bytes()));
    setup
}

#[tokio::test]
async fn two_clusters_in_one_path_are_kept_apart() {
    let production = cluster("production").await;
    let staging = cluster("staging").await;
    let path = production.dir.path().display();
    for (options, kind) in [("", ": full"), ("", ": changes"), (" --full", ": full")] {
        for setup in [&production, &staging] {
            assert_contains(&setup.run(&format!("backup {path}{options}")).await, kind);
        }
    }

    let third = cluster("third").await;
    let restore = format!("restore {path} --replace");
    assert_contains(&third.run(&restore).await, "Choose one with --cluster-id");
    let prune = format!("backup prune {path} --keep 1us");
    assert_eq!(staging.run(&prune).await.lines().count(), 4);

    let wanted = production.fake.lines("default");
    for (setup, options) in [(&production, ""), (&third, " --cluster-id production")] {
        assert_contains(
            &setup.run(&format!("{restore}{options}")).await,
            " 0 errors",
        );
        assert_eq!(setup.fake.lines("default"), wanted);
    }
    for setup in [&third, &staging] {
        assert_contains(
            &setup.run(&format!("{restore} --rebuild")).await,
            "Choose one with --cluster-id",
        );
    }
    assert_contains(
        &third.run(&format!("{restore} --cluster-id typo")).await,
        "staging: ",
    );

    let deleted = staging.run(&format!("{prune} --retired production")).await;
    assert_eq!(deleted.lines().count(), 1, "{deleted}");
}

#[tokio::test]
async fn a_path_goes_on_after_an_upgrade_and_a_rebuild() {
    let old = Setup::new().await;
    let path = old.dir.path().display();
    let backup = format!("backup {path}");
    old.run(&backup).await;

    old.fake.state().cluster_id = Some("old");
    for key in [b"a", b"b", b"c"] {
        old.fake.put("eu", "default", key, Some(b"1"));
    }
    // These changes do not count as data.
    for _ in 0..10 {
        old.fake.put("eu", "default", b"job", Some(b"1"));
        old.fake.put("eu", "default", b"job", None);
    }
    assert_contains(&old.run(&backup).await, ": changes");

    let new = cluster("new").await;
    assert_contains(&new.run(&backup).await, "keyspace `default` has 1 lines");
    let before = ago(Duration::ZERO);
    let restore = format!("restore {path} --replace");
    new.run(&restore).await;
    new.fake.put("eu", "default", b"d", Some(b"1"));
    assert_contains(&new.run(&backup).await, ": full");

    let test = Setup::new().await;
    test.run(&restore).await;
    assert_eq!(test.fake.lines("default"), new.fake.lines("default"));
    new.run(&format!("{restore} --at {before}")).await;
    assert_eq!(new.fake.lines("default"), old.fake.lines("default"));
}

/// Changes the manifest of a backup, and writes its sums again.
fn edit_manifest(folder: &Path, edit: impl FnOnce(&mut Value)) {
    let mut manifest = serde_json::from_slice(&fs::read(folder.join(MANIFEST)).unwrap()).unwrap();
    edit(&mut manifest);
    fs::write(folder.join(MANIFEST), manifest.to_string()).unwrap();
    let names = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let sums = names.filter(|name| name != SUMS).map(|name| {
        (
            name.clone(),
            sum(fs::File::open(folder.join(name)).unwrap()).unwrap(),
        )
    });
    fs::write(folder.join(SUMS), sums_text(&sums.collect())).unwrap();
}

/// Adds a segment to a backup, with a line of `carts` that no restore point follows. Returns its name.
fn add_unfinished_segment(folder: &Path, end_of: fn(&Manifest) -> Wall) -> String {
    let base: Manifest = serde_json::from_slice(&fs::read(folder.join(MANIFEST)).unwrap()).unwrap();
    let time = end_of(&base);
    let records = compress("{\"key\":\"half\",\"counter\":5}\n").unwrap();

    let mut track = Track {
        name: "carts".to_owned(),
        length: records.len(),
        ..Track::default()
    };
    track.entry.merge = "siblings".to_owned();
    track.entry.after = Some(base.keyspaces["carts"].position.clone());
    track.add_point(time, time);
    track.entry.lines = 1;

    let header = Header {
        format: base.format,
        recipients: base.recipients,
        encrypted_sum: None,
        cluster: base.cluster,
        description: base.description,
        release: base.release,
        base: folder.file_name().unwrap().to_str().unwrap().to_owned(),
        number: 0,
        began: time,
        ended: time,
        left_out: base.left_out,
        tracks: [(0, track)].into(),
    };
    let (name, content) = header
        .encode([(0, records)].into(), &Recipients::default())
        .unwrap();
    let path = folder.parent().unwrap().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    format!("{}+{}", Utc(time), header.base).replace(':', "-")
}

#[tokio::test]
async fn the_name_of_a_segment_stands_for_its_last_restore_point() {
    let setup = backed_up().await;
    let wanted = setup.fake.lines("carts");
    let after_base = |base: &Manifest| Wall(time_of(&base.ended).0 + 1000);
    let segment = add_unfinished_segment(&folders(&setup)[1], after_base);

    let restore = format!("restore @backups -k carts --replace --at {segment}");
    assert_contains(&setup.run(&restore).await, " 0 errors");
    assert_eq!(setup.fake.lines("carts"), wanted);
}

#[tokio::test]
async fn a_keyspace_from_an_earlier_follower_ends_at_its_last_restore_point() {
    let setup = backed_up().await;
    let wanted = setup.fake.lines("carts");
    let folders = folders(&setup);

    // The region of `carts` fails between two pages, and the next backup goes on without it.
    let segment = add_unfinished_segment(&folders[0], |base| time_of(&base.began));
    edit_manifest(&folders[1], |manifest| {
        let keyspaces = manifest["keyspaces"].as_object_mut().unwrap();
        keyspaces.remove("carts");
        manifest["missing"] = json!(["carts"]);
    });

    setup.fake.change("carts", r#"{"key":"new","counter":5}"#);
    let notes = setup.notes("restore @backups -k carts --replace").await;
    assert_contains(&notes, &format!("comes from backup {segment}"));
    assert_eq!(setup.fake.lines("carts"), wanted);
}

#[tokio::test]
async fn a_backup_with_a_date_in_the_future_does_not_stay_the_newest() {
    const FUTURE: &str = "2999-01-01T00-00-00.000Z";
    for (wrong, next) in [
        ("", ""),
        ("", " --full"),
        (" --full", ""),
        (" --full", " --full"),
    ] {
        let setup = backed_up().await;
        setup.run(&format!("backup @backups{wrong}")).await;
        let folder = folders(&setup).pop().unwrap();
        edit_manifest(&folder, |manifest| {
            manifest["began"] = json!("2999-01-01T00:00:00.000Z");
            manifest["ended"] = json!("2999-01-01T00:00:01.000Z");
        });
        fs::rename(&folder, folder.with_file_name(FUTURE)).unwrap();
        let alert = "backup list @backups --max-age 1h";
        let notes = setup.notes(alert).await;
        assert!(
            notes.contains(&format!("{FUTURE} has a date in the future")),
            "{notes}"
        );
        assert_contains(&notes, "no backup is as recent");
        for (value, options) in [(b"2", next), (b"3", "")] {
            setup.fake.put("eu", "default", b"a", Some(value));
            setup.run(&format!("backup @backups{options}")).await;
        }
        assert!(!setup.notes(alert).await.contains("no backup is as recent"));
        let pruned = setup.run("backup prune @backups --keep 1us").await;
        assert_eq!(
            pruned.contains(FUTURE),
            !(wrong.is_empty() && next.is_empty()),
            "{pruned}"
        );
        let wanted = setup.fake.lines("default");
        setup.fake.put("eu", "default", b"a", Some(b"wrong"));
        let output = setup.run("restore @backups --replace").await;
        assert_eq!(setup.fake.lines("default"), wanted, "{output}");
    }
}

/// Makes full backups that ended so many hours ago by the clock that made them. Returns their names.
async fn dated(setup: &Setup, hours: &[u64]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for hours in hours {
        setup.run("backup @backups --full").await;
        let (folder, time) = (
            folders(setup).pop().unwrap(),
            ago(Duration::from_hours(*hours)),
        );
        let name = time.replace(':', "-");
        edit_manifest(&folder, |manifest| {
            (manifest["began"], manifest["ended"]) = (json!(time), json!(time));
            manifest["follows"] = names.iter().filter(|one| **one > name).cloned().collect();
        });
        fs::rename(&folder, folder.with_file_name(&name)).unwrap();
        names.push(name);
    }
    names
}

#[tokio::test]
async fn prune_keeps_what_a_jump_of_the_clock_has_made_old() {
    const DAY: u64 = 24;
    for (hours, deleted) in [
        // The clock is a year ahead, with backups since then and without.
        (&[385 * DAY, 372 * DAY, 365 * DAY, 2, 1][..], 1),
        (&[385 * DAY, 372 * DAY, 365 * DAY], 1),
        // There are enough new ones.
        (&[385 * DAY, 380 * DAY, 15 * DAY, 1], 3),
        // Monthly and quarterly schedules.
        (&[62 * DAY, 31 * DAY, 1], 2),
        (&[270 * DAY, 180 * DAY, 90 * DAY, 1], 2),
        // A slow clock.
        (&[3, 365 * DAY, 1], 0),
    ] {
        let setup = Setup::new().await;
        let names = dated(&setup, hours).await;
        let lines = names[..deleted].iter().rev();
        let lines: Vec<_> = lines.map(|name| format!("deleted {name}\n")).collect();
        let output = setup.run("backup prune @backups --keep 14d").await;
        assert_eq!(output, lines.concat(), "{hours:?}");
    }
}

#[tokio::test]
async fn a_backup_of_a_slow_clock_is_no_earlier_than_those_before_it() {
    let setup = Setup::new().await;
    let names = dated(&setup, &[5, 3, 365 * 24]).await;
    for (hours, wanted) in [(4, &names[0]), (2, &names[2])] {
        let at = ago(Duration::from_hours(hours));
        let output = setup.run(&format!("restore @backups --at {at}")).await;
        assert!(output.contains(&format!("restored {wanted}")), "{output}");
    }
}

#[tokio::test]
async fn a_local_time_that_is_in_the_future_restores_nothing() {
    let setup = Setup::new().await;
    dated(&setup, &[2]).await;

    let local = ago(Duration::from_mins(30)).replace('Z', "-01:00");
    let output = setup.run(&format!("restore @backups --at {local}")).await;
    assert_contains(&output, "nothing was changed: --at is in the future");
}

#[tokio::test]
async fn a_time_may_have_an_offset() {
    let setup = Setup::new().await;
    let names = dated(&setup, &[6, 4, 2]).await;
    for (offset, wanted) in ["+01:30", "123+00:00", "-02:00"].into_iter().zip(names) {
        let at = ago(Duration::from_hours(3)).replace('Z', offset);
        let output = setup.run(&format!("restore @backups --at {at}")).await;
        assert_contains(&output, &format!("restored {wanted}"));
    }
}

#[tokio::test]
async fn a_restore_that_loses_its_backup_says_that_data_is_missing() {
    let setup = backed_up().await;
    setup.fake.state().faults.push_back("unavailable");
    let prune = async {
        // The first delete takes the fault, after the backup was checked.
        while !setup.fake.state().faults.is_empty() {
            tokio::task::yield_now().await;
        }
        fs::remove_dir_all(&folders(&setup)[0]).unwrap();
    };
    let (output, ()) = tokio::join!(setup.run("restore @backups -k carts --replace"), prune);
    assert_contains(&output, "may have only a part of its data");
}

#[tokio::test]
async fn keys_are_not_deleted_while_the_scan_goes_on() {
    let setup = Setup::new().await;
    let put = |keys: [&[u8]; 2], value: &[u8]| {
        for key in keys {
            setup.fake.put("eu", "default", key, Some(value));
        }
    };
    put([b"a", b"b"], b"1");
    setup.run("backup @backups").await;
    let saved = setup.fake.lines("default");
    put([b"a", b"b"], b"2");
    let wrong = setup.fake.lines("default");
    setup.fake.state().page_items_max = Some(1);
    for (lost_positions, wanted) in [(3..4, wrong), (0..0, saved)] {
        setup.fake.state().lost_positions = lost_positions;
        let output = setup.run("restore @backups --key a --key b").await;
        assert_eq!(setup.fake.lines("default"), wanted, "{output}");
    }
}

#[test]
fn each_of_a_few_keys_has_its_own_feed() {
    let feeds = |count| Selection::Keys(0, vec!["a".into(); count]).feed_parameters();
    assert_eq!(feeds(2), ["&prefix=a"; 2]);
    assert_eq!(feeds(11), [""]);
}

#[tokio::test]
async fn backups_are_private_and_tolerate_files_of_other_programs() {
    let setup = backed_up().await;
    let (dir, folder) = (setup.dir.path().join("backups"), folders(&setup).remove(0));
    let files = fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for path in files.chain([dir.clone(), folder.clone()]) {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
    for name in [".DS_Store", "._carts.0001.ndjson.zst", "notes.txt"] {
        fs::write(dir.join(name), "x").unwrap();
        fs::write(folder.join(name), "x").unwrap();
    }
    assert_eq!(
        setup.run("backup verify @backups").await,
        "2 backups can be restored\n"
    );
    assert!(setup.run("backup @backups").await.contains(": changes"));
}

#[tokio::test]
async fn a_rate_must_be_above_zero() {
    let setup = Setup::new().await;
    for rate in ["0", "-1", "NaN", "1e-300"] {
        let output = setup.run(&format!("backup @backups --rate={rate}")).await;
        assert_contains(&output, "write a number above 0");
    }
}

#[tokio::test]
async fn a_bare_line_of_an_earlier_release_is_skipped() {
    let setup = backed_up().await;
    let folder = folders(&setup).pop().unwrap();
    let lines = "{\"key\":\"k\"}\n{\"key\":\"a\",\"value\":\"1\"}\n";
    let file = zstd::encode_all(lines.as_bytes(), 1).unwrap();
    fs::write(folder.join("default.0001.ndjson.zst"), file).unwrap();
    edit_manifest(&folder, |manifest| {
        manifest["keyspaces"]["default"]["lines"] = json!(2);
    });
    assert_eq!(
        setup.run("backup verify @backups").await,
        "2 backups can be restored\n"
    );
    let output = setup.run("restore @backups -k default --replace").await;
    assert!(
        output.contains("default: 1 lines") && output.ends_with(" 0 errors\n"),
        "{output}"
    );
}

#[tokio::test]
async fn keys_that_the_backup_lacks_are_deleted_only_in_a_named_keyspace() {
    let setup = backed_up().await;
    setup.fake.put("eu", "default", b"cart", Some(b"new"));
    for keys in ["--key cart", "--prefix car"] {
        let output = setup.run(&format!("restore @backups {keys}")).await;
        assert!(
            output.starts_with("nothing was changed") && output.contains("with -k: carts\n"),
            "{output}"
        );
    }
    let output = setup
        .run("restore @backups -k default --key cart --database 0")
        .await;
    assert!(output.starts_with("--database is for"), "{output}");
    setup.run("restore @backups -k default --key cart").await;
    assert_eq!(setup.fake.lines("default").len(), 2);
    setup
        .run("restore @backups -k default --key cart --replace")
        .await;
    assert_eq!(setup.fake.lines("default").len(), 1);
}

#[tokio::test]
async fn a_newest_backup_without_a_manifest_is_not_passed_over() {
    let damages: [fn(PathBuf); 2] = [
        |file| fs::write(file, "").unwrap(),
        |file| fs::remove_file(file).unwrap(),
    ];
    for damage in damages {
        let setup = backed_up().await;
        let dir = setup.dir.path().join("backups");
        let alert = async || {
            let words = format!("backup list {} --max-age 3h", dir.display());
            // The command takes no endpoint.
            capture::<Command>(words.split(' ')).await.result.ok()
        };
        let newest = folders(&setup).pop().unwrap();
        fs::create_dir(dir.join("2999-01-01T00-00-00.000Z.unfinished")).unwrap();
        assert_eq!(alert().await, Some(Exit::Success));
        damage(newest.join(MANIFEST));
        assert_eq!(alert().await, Some(Exit::Negative));
        let restore = format!("restore {} -k carts --key cart", dir.display());
        let error = run_to_exit::<Command>(&setup.fake, &restore)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("with --at"), "{error}");
        let earlier =
            run_to_exit::<Command>(&setup.fake, &format!("{restore} --at 2999-01-01")).await;
        assert_eq!(earlier.unwrap().0, Exit::Success);
        // The next backup ends the alert, whatever date the damaged one has.
        fs::rename(newest, dir.join("2998-01-01T00-00-00.000Z")).unwrap();
        setup.run("backup @backups").await;
        assert_eq!(alert().await, Some(Exit::Success));
    }
}

#[tokio::test]
async fn only_a_restore_of_whole_keyspaces_is_repeated_with_replace() {
    let setup = backed_up().await;
    for (options, end) in [("--key a", "same region"), ("--replace", "with --replace")] {
        setup.fake.state().faults.push_back("forbidden");
        let output = setup
            .run(&format!("restore @backups -k default {options}"))
            .await;
        assert!(output.ends_with(end), "{output}");
    }
}

/// Runs a command at an empty node that cannot reach `us`, hides its topology, and answers one method of the feed with an error.
async fn failing(command: &str, failing: Method, code: &'static str) -> String {
    let setup = backed_up().await;
    let client = Client::new(&setup.fake.headers("host")[0]).unwrap();
    let status = sterna_command::cluster_version::full_status(&client).await;
    let mut status = json!(status.unwrap());
    status["keyspaces"][0]["regions"] = json!(["eu", "us"]);
    let error = |status, code| (status, json!({"error": {"code": code, "message": "fake"}}));
    let serve = move |method: Method, uri: Uri| {
        let (status, body) = match uri.path() {
            "/v1/status" => (StatusCode::OK, status.clone()),
            "/v1/topology" => error(StatusCode::FORBIDDEN, "forbidden"),
            "/v1/erasures" => (StatusCode::OK, json!({"items": [], "total": 0})),
            _ if method == failing => error(StatusCode::SERVICE_UNAVAILABLE, code),
            _ => (
                StatusCode::OK,
                json!({"results": [], "items": [], "next": "0", "is_current": true}),
            ),
        };
        std::future::ready((status, body.to_string()))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, dir) = (listener.local_addr().unwrap(), setup.dir.path().display());
    let words = format!("{command} {dir}/backups --patience 1ms --endpoint http://{address}");
    tokio::select! {
        ended = axum::serve(listener, Router::new().fallback(serve)).into_future() => panic!("{ended:?}"),
        output = capture::<Command>(words.split(' ')) => output.messages,
    }
}

#[tokio::test]
async fn a_restore_says_what_its_token_lacks() {
    for (method, need) in [
        (Method::POST, "`write`"),
        (Method::GET, "`read` and no prefix"),
    ] {
        let messages = failing("restore --prefix a", method, "forbidden").await;
        let start = format!("nothing was changed: the token needs {need}");
        assert!(messages.starts_with(&start), "{messages}");
    }
}

#[tokio::test]
async fn a_backup_names_a_region_that_is_cut_off() {
    let messages = failing("backup", Method::GET, "not_yet").await;
    assert_contains(&messages, "nothing was saved: eu cannot reach us\n");
    assert_contains(&messages, "--consistency regional");
}

#[tokio::test]
async fn a_backup_without_the_topology_has_a_plain_note() {
    let messages = failing("backup", Method::POST, "forbidden").await;
    assert_eq!(
        messages,
        "note: topology.toml is not saved, because only an administrator may read it\n"
    );
}

#[tokio::test]
async fn other_urls_are_not_taken_for_directories() {
    let setup = Setup::new().await;
    for command in [
        "backup",
        "backup list",
        "backup verify",
        "backup prune --keep 1d",
        "restore",
    ] {
        for url in [
            "ftp://host/x",
            "file:///x",
            "s3:/in-memory",
            "s3://",
            "s3://in-memory/x?region=eu",
        ] {
            let output = setup.run(&format!("{command} {url}")).await;
            assert_contains(&output, "give a directory, s3://");
        }
    }
}
