//! `sterna import redis://…`.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, ChildStdout, Stdio};
use std::thread;

use rustix::process::Signal;
use sterna_core::evaluation::Reply;

use super::data::{assert_same, fill};
use super::server::{Server, programs};
use super::{NODE, PARTITIONED, Sterna};
use crate::harness::{RedisClient, assert_has, send_signal, until};

/// A running import. It is killed when this is dropped.
struct Import {
    process: Child,
    out: BufReader<ChildStdout>,
}

impl Import {
    /// Starts it, and waits until it is current.
    fn start(sterna: &Sterna, url: &str) -> Self {
        let mut command = sterna
            .cluster
            .command(NODE, &format!("import {url} --flush"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let out = BufReader::new(process.stdout.take().unwrap());
        let mut import = Self { process, out };
        let mut text = String::new();
        while !text.contains("current") {
            if import.out.read_line(&mut text).unwrap() == 0 {
                panic!("{text}{}", import.end(0));
            }
        }
        import
    }

    fn signal(&self, signal: Signal) {
        send_signal(&self.process, signal);
    }

    /// Waits until it ends with this code. Returns what it has printed.
    fn end(&mut self, code: i32) -> String {
        let mut text = String::new();
        self.out.read_to_string(&mut text).unwrap();
        let mut errors = self.process.stderr.take().unwrap();
        errors.read_to_string(&mut text).unwrap();
        assert_eq!(self.process.wait().unwrap().code(), Some(code), "{text}");
        text
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn write_round(client: &mut RedisClient, n: usize) {
    client.ok(&format!(
        "INCR count|RPUSH log {n}|SET key{n} v EX 9000|SETEX session 9000 {n}|INCRBYFLOAT sum 0.5|HINCRBYFLOAT sums f 0.25|\
         SADD pool {n} x{n}|SPOP pool|ZINCRBY scores 1.5 m|PFADD hll-live {n}|SET near {n} EX 170|RENAME near renamed|\
         MULTI|INCR count|SELECT 3|LPUSH other {n}|EXPIRE other 160|SELECT 0|EXEC|EVAL redis.call('incr','scripted') 0|\
         XADD events MAXLEN ~ 50 LIMIT 200 * n {n}|XREADGROUP GROUP workers w COUNT 1 STREAMS jobs >|XADD jobs * n {n}|PUBLISH news {n}"
    ));
    // Only some servers have these.
    for line in [
        "MSETEX 2 a 1 b 2 EX 150",
        "HSETEX sums FIELDS 1 g 1",
        "XADD once IDMPAUTO p * n 1",
    ] {
        client.call(line);
    }
}

#[tokio::test]
async fn a_move_under_writes_loses_none() {
    let sterna = Sterna::start().await;
    for program in programs() {
        for diskless in ["yes", "no"] {
            let options = ["--repl-diskless-sync", diskless, "--requirepass", "p@ss"];
            let source = Server::start(&program, &options, None);
            let mut theirs = source.client();
            theirs.ok("AUTH p@ss|XGROUP CREATE jobs workers $ MKSTREAM");
            fill(&mut theirs);
            let refused = sterna.run(2, &format!("import {} --flush", source.url()));
            assert_has(&refused, &["needs a password"]);
            let url = source.url().replace("//", "//:p%40ss@");
            let mut import = thread::scope(|scope| {
                let import = scope.spawn(|| Import::start(&sterna, &url));
                // `WAIT` spreads the rounds over the time in which the snapshot is made and imported.
                for n in (0..150).take_while(|_| !import.is_finished()) {
                    write_round(&mut theirs, n);
                    theirs.ok("WAIT 1 20");
                }
                import.join().unwrap()
            });
            for n in 1_000..1_100 {
                write_round(&mut theirs, n);
            }
            import.signal(Signal::INT);
            assert_has(&import.end(0), &["later writes, 0 problems"]);
            assert_same(&mut theirs, &mut sterna.client());
            assert_has(
                &sterna.run(2, &format!("import {url}")),
                &["has keys", "--flush"],
            );
        }
    }
}

#[tokio::test]
async fn a_move_into_several_partitions_stops_only_at_a_command_over_several_slots() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let (sterna, source) = (
        Sterna::with(PARTITIONED).await,
        Server::start(&program, &[], None),
    );
    let mut theirs = source.client();
    theirs.ok("XGROUP CREATE jobs workers $ MKSTREAM");
    let mut import = Import::start(&sterna, &source.url());
    for n in 0..30 {
        theirs.ok(&format!(
            "MSET a {n} b {n} c {n}|INCR b|DEL a c|MSETNX a 1 x{n} 1|SET {{u}}near {n} EX 170|RENAME {{u}}near {{u}}renamed|\
             MULTI|INCR a|INCR b|SELECT 3|LPUSH other {n}|SELECT 0|EXEC|\
             MULTI|HSET {{u}}h f {n}|SELECT 2|INCR {{u}}n|SELECT 0|EXEC|\
             SELECT 5|MULTI|SET a{n} 1|FLUSHDB|SET b{n} 1|EXEC|SELECT 0|\
             EVAL redis.call('incr','p');redis.call('incr','q') 0|SET moved{n} 1|MOVE moved{n} 4|\
             XADD jobs * n {n}|XREADGROUP GROUP workers w COUNT 1 STREAMS jobs >"
        ));
    }
    import.signal(Signal::INT);
    assert_has(&import.end(0), &["later writes, 0 problems"]);
    assert_same(&mut theirs, &mut sterna.client());

    let mut import = Import::start(&sterna, &source.url());
    theirs.ok("RENAME a b");
    assert_has(&import.end(2), &["RENAME", "CROSSSLOT", "{tag}"]);
}

#[tokio::test]
async fn a_key_stays_whose_time_the_source_extends_while_the_import_lags() {
    let sterna = Sterna::start().await;
    for program in programs() {
        let source = Server::start(&program, &[], None);
        let (mut theirs, mut ours) = (source.client(), sterna.client());
        let mut import = Import::start(&sterna, &source.url());
        theirs.ok("MULTI|HSET session user ada|PEXPIRE session 3000|SET gone v PX 3000|EXEC");
        assert_eq!(theirs.ok("WAIT 1 0"), Reply::Integer(1));
        import.signal(Signal::STOP);
        theirs.ok("HSET session cart 1|EXPIRE session 100");
        ours.ok("SET clock v PX 3000");
        let has_passed = async || ours.ok("EXISTS clock") == Reply::Integer(0);
        until("the first deadline", has_passed).await;
        import.signal(Signal::CONT);
        import.signal(Signal::TERM);
        import.end(0);
        assert_same(&mut theirs, &mut ours);
    }
}

#[tokio::test]
async fn a_move_that_cannot_be_complete_says_why() {
    let Some(program) = programs().into_iter().next() else {
        return;
    };
    let (sterna, source) = (Sterna::start().await, Server::start(&program, &[], None));
    let has_its_true_deadline = || {
        let ttl = sterna.client().ok("TTL k");
        assert!(matches!(ttl, Reply::Integer(1..=100)), "{ttl:?}");
    };
    let mut import = Import::start(&sterna, &source.url());
    source.client().ok("SET k v EX 100|WAIT 1 0|SWAPDB 0 1");
    assert_has(&import.end(2), &["SWAPDB", "not complete"]);
    has_its_true_deadline();

    let mut import = Import::start(&sterna, &source.url());
    source.client().ok("SET k v EX 100|WAIT 1 0");
    drop(source);
    assert_has(&import.end(2), &["may have had later ones"]);
    has_its_true_deadline();
}
