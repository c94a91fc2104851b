//! Snapshots in the forms that users have them in, and exports of difficult streams.

use std::path::Path;

use sterna_core::evaluation::Reply;

use super::data::{assert_same, fill_with};
use super::server::{Server, programs};
use super::{NODE, PARTITIONED, Sterna};
use crate::harness::{ProcessCluster, assert_has, expect_exit, lacks, topology, until, with_ports};

#[tokio::test]
async fn a_snapshot_may_be_compressed_or_come_from_a_pipe() {
    if ["bash", "gzip", "redis-cli"].into_iter().any(lacks) {
        return;
    }
    let sterna = Sterna::start().await;
    let endpoint = format!("http://{}", sterna.cluster.endpoint(NODE));
    for program in programs() {
        let source = Server::start(&program, &["--rdbcompression", "no"], None);
        fill_with(&mut source.client(), 30);
        let shell = |code, script| {
            sterna.client().ok("FLUSHALL");
            let mut command = sterna.cluster.script("bash", script);
            command.env("PORT", source.port.to_string());
            expect_exit(code, command.env("STERNA_ENDPOINT", &endpoint))
        };
        for script in [
            "redis-cli -p $PORT --rdb - | tee dump.rdb | sterna import -",
            "sterna import dump.rdb",
            "gzip < dump.rdb > packed; sterna import packed",
            "TMPDIR=missing sterna import packed",
            "TMPDIR=missing sterna import --check redis://127.0.0.1:$PORT; sterna import dump.rdb",
            "sterna import <(head -c 5 dump.rdb | gzip; tail -c +6 dump.rdb | gzip)",
        ] {
            shell(0, script);
            assert_same(&mut source.client(), &mut sterna.client());
        }
        for (script, message) in [
            (
                "head -c 999 dump.rdb | sterna import -",
                "standard input, at byte 999",
            ),
            (
                "head -c 999 packed | sterna import -",
                "decompress standard input",
            ),
            ("true | sterna import -", "standard input is empty"),
            ("sterna import 127.0.0.1:$PORT", "redis://"),
            (
                "trap '' XFSZ; ulimit -f 0; sterna import packed",
                "Set TMPDIR",
            ),
            ("echo {} | sterna import -", "--format ndjson"),
        ] {
            assert_has(&shell(2, script), &[message]);
            assert_eq!(sterna.client().ok("DBSIZE"), Reply::Integer(0));
        }
    }
}

#[tokio::test]
async fn append_only_files_are_refused_with_what_to_do() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let sterna = Sterna::start().await;
    let source = Server::start(&program, &["--appendonly", "yes"], None);
    source.client().ok("SET k v");
    let folder = Path::new(&source.save()).with_file_name("appendonlydir");
    for name in ["", "appendonly.aof.manifest", "appendonly.aof.1.incr.aof"] {
        let printed = sterna.run(2, &format!("import {}", folder.join(name).display()));
        assert_has(&printed, &["append-only file", "start Redis from"]);
    }
}

#[tokio::test]
async fn expired_fields_do_not_return() {
    let sterna = Sterna::start().await;
    // Redis 7.0 cannot write this. The fields `old` have expired in 1970.
    let file: [&[u8]; 4] = [
        b"REDIS0012",
        b"\x18\x04some\x09\0\0\0\0\0\0\0\x02\x01\x03old\x01v\0\x04kept\x01v",
        b"\x18\x03all\x09\0\0\0\0\0\0\0\x01\x01\x03old\x01v",
        b"\xff\0\0\0\0\0\0\0\0",
    ];
    sterna.cluster.write("dump.rdb", file.concat());
    let printed = sterna.run(0, "import dump.rdb");
    assert_has(&printed, &["1 keys written", "1 had expired"]);
    assert_eq!(sterna.client().strings("KEYS *"), ["some"]);
    assert_eq!(sterna.client().strings("HKEYS some"), ["kept"]);
}

#[tokio::test]
async fn deadlines_of_fields_are_exported_and_imported() {
    let sterna = Sterna::start().await;
    let mut ours = sterna.client();
    let export = || {
        sterna.run(0, "export back.rdb");
        std::fs::read(sterna.cluster.path("back.rdb")).unwrap()
    };
    // This hash is too large for `DUMP`.
    for name in 0..5 {
        ours.script(&format!(
            "redis.call('hset', 'large', {name}, ('x'):rep(3e6))"
        ));
    }
    assert!(export().starts_with(b"REDIS0010"));

    ours.ok("HPEXPIREAT large 9000000000001 FIELDS 1 3|HSET small a 1 b 2|HPEXPIREAT small 9000000000002 FIELDS 1 b");
    assert!(export().starts_with(b"REDIS0012"));
    sterna.run(0, "import back.rdb --flush");
    let deadlines = [-1, 9_000_000_000_001].map(Reply::Integer);
    assert_eq!(
        ours.ok("HPEXPIRETIME large FIELDS 2 2 3"),
        Reply::Array(deadlines.into())
    );

    for program in programs() {
        if Server::start(&program, &[], None).has_field_deadlines() {
            let again = Server::start(&program, &[], Some(&sterna.cluster.path("back.rdb")));
            for client in [&mut again.client(), &mut ours] {
                client.ok("HDEL large 0 1");
            }
            assert_same(&mut again.client(), &mut ours);
        }
    }
}

#[tokio::test]
async fn a_closed_output_neither_ends_an_import_nor_hides_its_problems() {
    let sterna = Sterna::start().await;
    // The key `b` is in database 16.
    let snapshot = b"REDIS0009\0\x01a\x01v\xfe\x10\0\x01b\x01v\xff\0\0\0\0\0\0\0\0";
    sterna.cluster.write("dump.rdb", snapshot);
    let rows = "{\"id\":\"c\"}\n{}\n".repeat(20) + "{\"id\":\"last\"}\n";
    sterna.cluster.write("rows.ndjson", rows);
    for line in [
        "import rows.ndjson --key id --batch 1 --concurrency 1",
        "import dump.rdb --partial",
    ] {
        let (_, closed) = std::io::pipe().unwrap();
        let mut command = sterna.cluster.command(NODE, line);
        expect_exit(
            1,
            command.stderr(closed.try_clone().unwrap()).stdout(closed),
        );
    }
    sterna.run(0, "get last");
    assert_eq!(sterna.client().call("GET a"), "v");
}

#[tokio::test]
async fn a_large_stream_is_exported_with_all_its_pending_entries() {
    let sterna = Sterna::with(PARTITIONED).await;
    let mut ours = sterna.client();
    ours.ok("SELECT 3|XGROUP CREATE s busy 0 MKSTREAM|XGROUP CREATE s idle 0");
    let add = "for i = 1, 400 do redis.call('xadd', KEYS[1], '*', 'f', ('x'):rep(5000)) end";
    for consumer in ["ada", "bo"].repeat(4) {
        assert_eq!(ours.call_args(&["EVAL", add, "1", "s"]), Reply::Null);
        ours.ok(&format!("XREADGROUP GROUP busy {consumer} STREAMS s >"));
    }
    ours.ok(&format!("XADD s {0}-{0} f last", u64::MAX));
    assert!(!sterna.run(0, "export back.rdb").contains("warning"));
    // Trimmed entries stay pending, and then the stream fits into a reply.
    let trim = "SELECT 3|XTRIM s MAXLEN 5";
    assert_eq!(ours.ok(trim), Reply::Integer(3_196));
    for program in programs() {
        if Server::start(&program, &[], None).major >= 7 {
            let again = Server::start(&program, &[], Some(&sterna.cluster.path("back.rdb")));
            assert_eq!(again.client().ok(trim), Reply::Integer(3_196));
            assert_same(&mut again.client(), &mut ours);
        }
    }
}

#[tokio::test]
async fn an_export_names_the_streams_that_redis_would_mishandle() {
    let text = topology("move", &[("us", 1), ("eu", 1)]) + PARTITIONED;
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;
    let (mut us, mut eu) = (cluster.redis(NODE), cluster.redis("eu-1"));
    cluster.link("cut eu");
    eu.ok("XADD late 1 f v");
    for key in ["late", "deleted", "trimmed"] {
        let lines = "XADD $ 2 f v|XADD $ 3 f v|XADD $ 4 f v|XGROUP CREATE $ g 0|XREADGROUP GROUP g c COUNT 1 STREAMS $ >";
        us.ok(&lines.replace('$', key));
    }
    us.ok("XDEL deleted 3|XTRIM trimmed MAXLEN 1");
    for length in [123, 16_377, 16_378, 16_379, 2_097_146] {
        us.ok(&format!("XADD odd {length} f {}", "x".repeat(length)));
    }
    cluster.link("heal");
    until("the late entry", async || {
        us.ok("XLEN late") == Reply::Integer(4)
    })
    .await;
    let printed = cluster.expect(1, NODE, "export back.rdb");
    let late =
        "\"late\" in database 0: the group \"g\" has a lag of 3, but Redis will deliver only 2";
    assert_has(
        &printed,
        &[late, "\"odd\"", "entry 16378-0", "entry 2097146-0"],
    );
    assert_eq!(printed.matches("warning").count(), 3, "{printed}");

    us.ok("XREADGROUP GROUP g c STREAMS late >|XDEL odd 16378 2097146");
    assert!(!cluster.succeed(NODE, "export back.rdb").contains("warning"));
}
