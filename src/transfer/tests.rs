//! Imports and exports against an in-memory cluster.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::process;

use serde_json::Value;
use sterna_command::RunningCommand;
use sterna_test_fake::{LINES, assert_contains, utf16};
use sterna_test_support::programs::lacks;

type Setup = sterna_test_fake::Setup<Command>;

#[derive(clap::Parser)]
enum Command {
    Import(Box<crate::ImportArgs>),
    Export(Box<crate::ExportArgs>),
    Watch(Box<crate::WatchArgs>),
}

impl sterna_test_fake::CommandLine for Command {
    fn start<'a>(&'a self, out: &'a mut dyn Write, notes: &'a mut dyn Write) -> RunningCommand<'a> {
        match self {
            Self::Import(args) => args.start(out, notes),
            Self::Export(args) => args.start(out, notes),
            Self::Watch(args) => args.start(out, notes),
        }
    }
}

/// Imports a file, and does what the messages say until there are none.
async fn follow_hints(setup: &Setup, file: &str, options: &str) -> BTreeMap<Vec<u8>, String> {
    let mut file = setup.dir.path().join(file).display().to_string();
    let mut options = parse_options(options);
    for _ in 0..6 {
        let words = options
            .iter()
            .map(|(name, value)| format!(" {name}={value}"));
        let words = format!("import {file}{}", words.collect::<String>());
        let mut messages = setup.notes(&words).await;
        // The file of errors has these lines, too.
        let notes = messages.split_inclusive('\n');
        messages = notes.filter(|it| !it.starts_with("line ")).collect();
        let errors = fs::read_to_string(format!("{file}.errors.ndjson"));
        for line in errors.unwrap_or_default().lines() {
            let error: Value = serde_json::from_str(line).unwrap();
            messages += error["error"].as_str().unwrap();
        }
        let command = messages.split_once("type `").map(|(_, rest)| rest);
        let command = command.and_then(|rest| rest.split_once("`, and import that"));
        let give = messages.split_once("give --");
        let found = give.or(messages.split_once("with --"));
        if let Some((command, rest)) = command {
            let done = process::Command::new("sh").args(["-c", command]).status();
            assert!(done.unwrap().success(), "{command}");
            command.rsplit_once("> ").unwrap().1.clone_into(&mut file);
            options.extend(parse_options(rest));
        } else if let Some((_, rest)) = found {
            options.extend(parse_options(&format!("--{rest}")));
        } else {
            let values = setup.fake.values("default").into_iter();
            let text = |value: bytes::Bytes| String::from_utf8(value.to_vec()).unwrap();
            return values.map(|(key, value)| (key, text(value))).collect();
        }
    }
    panic!("{file} {options:?}: the hints do not end");
}

/// The options after the first word of a text that is no option.
fn parse_options(text: &str) -> BTreeMap<String, String> {
    let mut words = text.split_whitespace().peekable();
    words.next_if(|word| !word.starts_with("--"));
    let mut options = BTreeMap::new();
    while let Some(name) = words.next_if(|word| word.starts_with("--")) {
        let value = words.next().unwrap().replace('\'', "");
        options.insert(name.to_owned(), value);
    }
    options
}

fn lines(count: u32) -> String {
    let line = |n| format!("{{\"id\":\"k{}\",\"n\":{n}}}\n", n % 900);
    (0..count).map(line).collect()
}

#[tokio::test]
async fn the_last_record_of_a_key_wins_and_faults_are_tried_again() {
    let setup = Setup::new().await;
    let faults = ["unavailable", "overloaded", "unknown_outcome"];
    setup.fake.state().faults.extend(faults);
    setup.write("a.ndjson", lines(1_000));
    let output = setup
        .run("import @a.ndjson --key id --batch 7 --concurrency 4")
        .await;
    assert_contains(&output, " 0 errors");
    let rows = setup.fake.values("default");
    assert_eq!(rows.len(), 900);
    assert_eq!(rows[&b"k5"[..]], "{\"id\":\"k5\",\"n\":905}");
    assert_eq!(fs::read_dir(setup.dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn of_many_records_with_one_key_the_last_is_sent() {
    let setup = Setup::new().await;
    let rows: String = (0..3_000).map(|n| format!("one,{n}\n")).collect();
    setup.write("a.csv", format!("id,v\n{rows}"));
    let output = setup.run("import @a.csv --key id --value v").await;
    assert!(
        output.starts_with("1 records written, 0 errors"),
        "{output}"
    );
    assert_contains(
        &output,
        "2999 records not written, as a later one has the same key",
    );
    assert_eq!(setup.fake.values("default")[&b"one"[..]], "2999");
}

#[tokio::test]
async fn nothing_is_sent_before_progress_can_be_kept() {
    let setup = Setup::new().await;
    setup.write("a.ndjson", lines(10));
    for ending in ["errors.ndjson", "sterna-import.new"] {
        let taken = setup.dir.path().join(format!("a.ndjson.{ending}"));
        fs::create_dir(&taken).unwrap();
        let output = setup.run("import @a.ndjson --key id").await;
        assert_contains(&output, "Copy the file to a directory");
        fs::remove_dir(taken).unwrap();
    }
    let output = setup.run("import @a.ndjson --key id -k nowhere").await;
    assert!(
        output.starts_with("there is no keyspace `nowhere`"),
        "{output}"
    );
    assert!(setup.fake.values("default").is_empty());
}

#[tokio::test]
async fn bad_records_are_counted_listed_and_do_not_stop_the_rest() {
    let setup = Setup::new().await;
    setup.write("a.csv", "id,v\na,1\n,2\nb\nc,3\n");
    let output = setup.run("import @a.csv --key id").await;
    assert_contains(&output, "2 records written, 2 errors");
    let listed = setup.read("a.csv.errors.ndjson");
    let wanted = "{\"line\":3,\"error\":\"the key is empty\"}\n{\"line\":4,";
    assert!(listed.starts_with(wanted), "{listed}");
}

#[tokio::test]
async fn a_cluster_that_takes_nothing_stops_the_import_until_it_is_resumed() {
    let setup = Setup::new().await;
    setup.fake.state().faults.extend(["unavailable"; 500]);
    setup.write("a.ndjson", lines(10));
    let output = setup.run("import @a.ndjson --key id --patience 1ms").await;
    assert!(
        output.ends_with("0 records are done: continue with --resume"),
        "{output}"
    );
    setup.fake.state().faults.clear();
    let checkpoint = setup.read("a.ndjson.sterna-import");
    let checkpoint = checkpoint.replace("\"records\":0", "\"records\":6");
    setup.write("a.ndjson.sterna-import", &checkpoint);
    let output = setup.run("import @a.ndjson --key n --resume").await;
    assert_contains(&output, "other options");
    setup.run("import @a.ndjson --key id --resume").await;
    assert_eq!(setup.fake.values("default").len(), 4);
}

#[tokio::test]
async fn records_come_back_as_they_were_imported() {
    let table = |line: fn(u32) -> String| (0..1_200).map(line).collect::<String>();
    for (file, text) in [
        (
            "a.ndjson",
            table(|n| format!("{{\"z\":\"k{n}\", \"a\":{n}.50}}\n")),
        ),
        (
            "a.tsv",
            "z\ta\n".to_owned() + &table(|n| format!("z{n}\tv \"{n}\n")),
        ),
        (
            "a.csv",
            "z,a\n".to_owned() + &table(|n| format!("z{n},\"v, \"\"{n}\"\n")),
        ),
    ] {
        let setup = Setup::new().await;
        setup.write(file, &text);
        setup.run(&format!("import @{file} --key z")).await;
        let output = setup.run(&format!("export @back-{file} --records")).await;
        assert_contains(&output, " 0 left out");
        let back = setup.read(&format!("back-{file}"));
        let sorted = |text: &str| {
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            lines.sort();
            lines
        };
        assert_eq!(sorted(&back), sorted(&text), "{file}");
    }
}

#[tokio::test]
async fn bytes_come_back_through_ndjson_and_are_left_out_of_tables() {
    let (setup, other) = (Setup::new().await, Setup::new().await);
    let rows = [
        (&b"\xff\x00"[..], &b"\x00\xfe"[..]),
        (b"text", b"{\"b64\":\"QUI=\"}"),
        (b"tab", b"a\tb"),
    ];
    for (key, value) in rows {
        setup.fake.put("eu", "default", key, Some(value));
    }
    setup.run("export @all.ndjson").await;
    other.write("all.ndjson", setup.read("all.ndjson"));
    other
        .run("import @all.ndjson --key key --value value")
        .await;
    assert_eq!(other.fake.values("default"), setup.fake.values("default"));
    let output = setup.run("export @all.tsv").await;
    assert_contains(&output, "left out: key \"tab\": TSV cannot hold tabs");
    assert_contains(&output, "1 rows written, 30 B, 2 left out");
    assert_eq!(
        setup.read("all.tsv"),
        "key\tvalue\ntext\t{\"b64\":\"QUI=\"}\n"
    );
}

#[tokio::test]
async fn only_spreadsheets_have_formulas_to_escape() {
    let setup = Setup::new().await;
    for file in ["a.ndjson", "a.rdb"] {
        let command = format!("export @{file} --escape-formulas");
        assert_contains(&setup.run(&command).await, "needs CSV or TSV");
    }
}

#[tokio::test]
async fn an_export_resumes_at_its_cursor_and_drops_what_came_after() {
    let setup = Setup::new().await;
    for n in 0..10 {
        setup
            .fake
            .put("eu", "default", format!("k{n}").as_bytes(), Some(b"v"));
    }
    setup.run("export @a.ndjson").await;
    let whole = setup.read("a.ndjson");
    let bytes: usize = whole.lines().take(4).map(|line| line.len() + 1).sum();
    let job = r#"{"keyspace":"default","format":"Ndjson","records":false,"expiring":false}"#;
    let progress = format!(r#"{{"cursor":"4","bytes":{bytes},"rows":4,"skipped":0,"expiring":0}}"#);
    setup.write("a.ndjson.sterna-export", format!("[{job},{progress}]"));
    let output = setup.run("export @a.ndjson --resume").await;
    assert!(output.starts_with("10 rows written"), "{output}");
    assert_eq!(setup.read("a.ndjson"), whole);
    setup.write("a.ndjson.sterna-export", format!("[{job},{progress}]"));
    setup.write("a.ndjson", "");
    let output = setup.run("export @a.ndjson --resume").await;
    assert_contains(&output, "shorter than when the transfer stopped");
}

#[tokio::test]
async fn whoever_follows_the_hints_gets_the_values() {
    if ["sh", "iconv", "gzip"].into_iter().any(lacks) {
        return;
    }
    let consul = br#"[{"key":"a","flags":0,"value":"b25lLCAidHdvIg=="}]"#.to_vec();
    let etcd = br#"{"header":{},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":2,"value":"b25lLCAidHdvIg=="}]}"#;
    let dynamo = br#"{"Item":{"id":{"S":"a"},"v":{"S":"one, \"two\""}}}"#.to_vec();
    let mongo =
        br#"{"_id":{"$binary":{"base64":"YQ==","subType":"00"}},"v":"one, \"two\""}"#.to_vec();
    let (both, v) = ("--key id --value v", "one, \"two\"");
    for (file, bytes, options) in [
        (
            "semicolons.csv",
            b"id;v\na;\"one, \"\"two\"\"\"\n".to_vec(),
            both,
        ),
        ("tabs.csv", b"id\tv\na\tone, \"two\"\n".to_vec(), both),
        ("tabs.ndjson", b"id\tv\na\tone, \"two\"\n".to_vec(), both),
        (
            "sheet.tsv",
            b"id\tv\na\t\"one, \"\"two\"\"\"\n".to_vec(),
            both,
        ),
        (
            "unicode.txt",
            utf16("id\tv\r\na\t\"one, \"\"two\"\"\"\r\n"),
            both,
        ),
        (
            "lines.txt",
            utf16("{\"id\":\"a\",\"v\":\"one, \\\"two\\\"\"}\n"),
            both,
        ),
        ("case.csv", b"ID,V\na,\"one, \"\"two\"\"\"\n".to_vec(), both),
        ("no-names.csv", b"a,\"one, \"\"two\"\"\"\n".to_vec(), both),
        (
            "numbers.csv",
            b"a,\"one, \"\"two\"\"\"\n".to_vec(),
            "--key 1 --value 2",
        ),
        (
            "title.csv",
            b"Users\n\nid,v\na,\"one, \"\"two\"\"\"\n".to_vec(),
            both,
        ),
        ("cassandra.csv", b"a,\"one, \\\"two\\\"\"\n".to_vec(), both),
        (
            "redis.csv",
            b"\"a\",\"one, \\\"two\\\"\"\n".to_vec(),
            "--key a",
        ),
        ("consul.json", consul, "--key key"),
        ("etcd.json", etcd.to_vec(), "--key key"),
        ("dynamo.json", dynamo, both),
        ("mongo.json", mongo, "--key _id --value v"),
    ] {
        let setup = Setup::new().await;
        setup.write(file, bytes);
        let values = follow_hints(&setup, file, options).await;
        assert_eq!(
            values.into_iter().collect::<Vec<_>>(),
            [(b"a".to_vec(), v.to_owned())],
            "{file}"
        );
    }
    for (file, text, options, value) in [
        ("psql.tsv", &b"id\tv\tw\na\tx\\ty\t\\N\n"[..], both, "x\ty"),
        ("escapes.tsv", b"id\tv\na\tx\\ty\n", both, "x\ty"),
        (
            "mysqldump.tsv",
            b"a\tx\\\ty\t\\N\n",
            "--key id --value v",
            "x\ty",
        ),
        ("windows.csv", b"id,v\na,Z\xfcrich\n", both, "Z\u{fc}rich"),
        (
            "windows-names.csv",
            b"id,\xfc\na,1\n",
            "--key id",
            "{\"id\":\"a\",\"\u{fc}\":\"1\"}",
        ),
    ] {
        let setup = Setup::new().await;
        setup.write(file, text);
        let values = follow_hints(&setup, file, options).await;
        assert_eq!(values[&b"a"[..]], value, "{file}");
    }
    let setup = Setup::new().await;
    setup.write("packed.csv", "id,v\na,1\n");
    let path = setup.dir.path().join("packed.csv");
    assert!(
        process::Command::new("gzip")
            .arg(path)
            .status()
            .unwrap()
            .success()
    );
    let values = follow_hints(&setup, "packed.csv.gz", both).await;
    assert_eq!(values[&b"a"[..]], "1");
}

#[tokio::test]
async fn what_is_not_copied_is_said_on_the_error_stream() {
    let setup = Setup::new().await;
    for (file, text) in [
        (
            "a.ndjson",
            "{\"key\":\"a\",\"v\":1}\n{\"key\":\"b\",\"v\":1,\"expires\":5}\n",
        ),
        ("b.csv", "key,v,session_ttl\na,1,5\n"),
    ] {
        setup.write(file, text);
        let import = format!("import @{file} --key key --value v");
        let note = setup.notes(&import).await;
        assert_eq!(
            note.matches("does not make values expire: give --ttl")
                .count(),
            1,
            "{note}"
        );
        assert_eq!(setup.notes(&format!("{import} --ttl 1h")).await, "");
    }
}

#[tokio::test]
async fn plain_text_that_was_read_as_base64_is_noted_with_a_way_out() {
    let setup = Setup::new().await;
    let record = r#"{"key":"a","flags":0,"value":"true"}"#;
    setup.write("a.json", format!("[{record}]"));
    let import = "import @a.json --key key --value value";
    let note = setup.notes(import).await;
    assert!(
        note.starts_with("note: 1 values were read as base64"),
        "{note}"
    );
    assert_contains(&note, "put each record in a line");
    setup.write("a.json", record);
    let note = setup.notes(import).await;
    assert!(!note.contains("were read as base64"), "{note}");
    assert_eq!(setup.fake.values("default")[&b"a"[..]], "true");
}

#[tokio::test]
async fn an_answer_of_etcd_without_keys_has_no_records() {
    let setup = Setup::new().await;
    let answer = r#"{"header":{"cluster_id":1,"member_id":2,"revision":3,"raft_term":4}}"#;
    setup.write("a.json", answer);
    let import = "import @a.json --key key --value value";
    let note = setup.notes(import).await;
    assert_eq!(note, "note: the file has no records\n");
    let output = setup.run(import).await;
    assert!(
        output.starts_with("0 records written, 0 errors"),
        "{output}"
    );
}

#[tokio::test]
async fn a_checkpoint_of_the_first_release_is_resumed() {
    let setup = Setup::new().await;
    let text = lines(3);
    setup.write("a.ndjson", &text);
    let layout = r#"{"key":"id","value":null,"format":null,"delimiter":null}"#;
    let job = format!(
        r#"{{"keyspace":"default","layout":{layout},"file_bytes":{}}}"#,
        text.len()
    );
    let progress = r#"{"records":2,"written":2,"replaced":0,"errors":0,"errors_bytes":0}"#;
    setup.write("a.ndjson.sterna-import", format!("[{job},{progress}]"));
    let output = setup.run("import @a.ndjson --key id --resume").await;
    assert!(output.starts_with("3 records written"), "{output}");
    assert_eq!(setup.fake.values("default").len(), 1);
}

#[tokio::test]
async fn an_import_of_utf16_is_resumed_at_its_record() {
    let setup = Setup::new().await;
    let bytes = utf16("id,v\r\nä,🐦\r\nb,\"two\r\nlines\"\r\nc,東京\r\n");
    setup.write("a.csv", &bytes);

    let layout = r#"{"key":"id","value":"v"}"#;
    let job = format!(
        r#"{{"keyspace":"default","layout":{layout},"file_bytes":{}}}"#,
        bytes.len()
    );
    let progress = r#"{"records":2,"written":2,"replaced":0,"errors":0,"errors_bytes":0}"#;
    setup.write("a.csv.sterna-import", format!("[{job},{progress}]"));

    let output = setup.run("import @a.csv --key id --value v --resume").await;
    assert!(output.starts_with("3 records written"), "{output}");
    assert_eq!(
        Vec::from_iter(setup.fake.values("default")),
        [(b"c".to_vec(), "東京".into())]
    );
}

/// Lines of all types, and some that delete.
#[tokio::test]
async fn all_types_come_back_through_an_export() {
    let (setup, other) = (Setup::new().await, Setup::new().await);
    setup.fake.change("default", LINES);
    setup.fake.state().page_items_max = Some(3);
    let output = setup.run("export @all.ndjson --all").await;
    assert!(output.starts_with("10 rows written"), "{output}");
    other.write("all.ndjson", setup.read("all.ndjson"));
    let faults = ["unavailable", "overloaded", "unavailable"];
    other.fake.state().faults.extend(faults);
    for _ in 0..2 {
        let output = other.run("import @all.ndjson --batch 2").await;
        assert!(
            output.starts_with("10 records written, 0 errors"),
            "{output}"
        );
        assert_eq!(other.fake.lines("default"), setup.fake.lines("default"));
    }
    assert_eq!(setup.fake.lines("default").len(), 6);
}

#[tokio::test]
async fn a_large_key_takes_few_requests() {
    let setup = Setup::new().await;
    let line = |n| format!("{{\"key\":\"k\",\"member\":\"{n}\"}}\n");
    setup.write("a.ndjson", (0..3_000).map(line).collect::<String>());
    assert_contains(&setup.run("import @a.ndjson").await, "3000 records written");
    let requests = setup.fake.state().headers.len();
    assert!(requests <= 6, "{requests}");
}

#[tokio::test]
async fn without_a_key_other_files_are_refused() {
    let setup = Setup::new().await;
    for (file, text) in [
        ("a.ndjson", "{\"id\":\"a\",\"value\":\"b\"}"),
        ("a.ndjson", "{\"key\":\"a\",\"value\":\"b\",\"ttl\":5}"),
        ("a.csv", "key,value\na,b\n"),
    ] {
        setup.write(file, text);
        let output = setup.run(&format!("import @{file}")).await;
        assert_contains(&output, "name the column with the key");
    }
    setup.write(
        "b.ndjson",
        "{\"key\":\"a\",\"value\":\"b\"}\n{\"key\":\"a\",\"counter\":\"x\"}",
    );
    let output = setup.run("import @b.ndjson").await;
    assert_contains(&output, "1 records written, 1 errors");
}

#[tokio::test]
async fn changes_are_printed_until_the_position_is_lost() {
    let setup = Setup::new().await;
    for key in [&b"a1"[..], b"b", b"a2"] {
        setup.fake.put("eu", "default", key, Some(b"v"));
    }
    let change = |n| format!("{{\"key\":\"a{n}\",\"value\":\"v\"}}\n");
    setup.fake.state().page_items_max = Some(2);
    setup.fake.state().lost_positions = 3..9;
    let watch = "watch --after start --prefix a --position-file @position";
    let (out, notes) = setup.streams(watch).await;
    assert_eq!(out, change(1) + &change(2));
    assert_contains(&notes, "add --restart");
    assert_eq!(setup.read("position"), "3");
    // The file says where to go on.
    setup.write("position", "2");
    assert_eq!(setup.streams(watch).await.0, change(2));
}
