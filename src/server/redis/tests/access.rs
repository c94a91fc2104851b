//! Access tokens.

use sterna_core::Outcome;
use sterna_core::evaluation::{Reply, TaskOutcome};
use sterna_placement::Permission::{Admin, Read, Write, WriteData};
use sterna_placement::{AccessToken, MetadataChange, Permission};
use sterna_wire::hash_token;
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::client::{Client, SEND_AGAIN, Server, command, connect, pipeline};
use crate::api::{AuditLog, Connections};

fn secret(name: &str) -> String {
    format!("sterna.{name}.{}", "s".repeat(43))
}

fn token(name: &str, permissions: &[Permission]) -> AccessToken {
    AccessToken {
        hash: hash_token(&secret(name)),
        permissions: permissions.iter().copied().collect(),
        ..AccessToken::default()
    }
}

/// Creates a token, and returns a client that uses it.
async fn client_with(server: &Server, name: &str, token: AccessToken) -> Client {
    let change = MetadataChange::CreateToken(name.to_owned(), token);
    server.change(change).await;
    let mut client = server.client().await;
    assert_eq!(client.call(&format!("AUTH {}", secret(name))).await, "+OK|");
    client
}

async fn check_refused(client: &mut Client, commands: &str) {
    for words in commands.split('|') {
        let reply = client.call(words).await;
        assert!(reply.starts_with("-NOPERM "), "{words}: {reply}");
    }
}

#[tokio::test]
async fn the_commands_of_the_endpoint_keep_to_the_token() {
    let server = Server::start_with(Connections::default(), true).await;
    let mut reader = client_with(&server, "r", token("r", &[Read])).await;
    let loaded = reader.call("SCRIPT LOAD return(1)").await;
    let forbidden = "PUBLISH c m|SPUBLISH c m|CONFIG SET hz 1|SCRIPT FLUSH";
    check_refused(&mut reader, forbidden).await;
    // The node has kept the script, and loads it again.
    let sha = loaded.split('|').nth(1).unwrap();
    assert_eq!(reader.call(&format!("EVALSHA {sha} 0")).await, ":1|");
    assert!(format!("{:?}", server.fake.take_call()).contains("LOAD"));

    let mut writer = client_with(&server, "w", token("w", &[Write])).await;
    let forbidden =
        "SUBSCRIBE c|PUBSUB CHANNELS|GETEX k|SET k x NX GET|BLPOP k 0|INCR k|RENAME k n";
    check_refused(&mut writer, forbidden).await;
    assert_eq!(writer.call("SETNX k 1").await, ":1|");

    let prefixed = AccessToken {
        prefix: Some("[ab]".to_owned()),
        ..token("p", &[Read, Write])
    };
    let mut some = client_with(&server, "p", prefixed).await;
    let forbidden = "PSUBSCRIBE [ab]*|SUBSCRIBE a|PUBLISH a m|PUBSUB NUMSUB a";
    check_refused(&mut some, forbidden).await;
    assert_eq!(some.call("PUBLISH [ab]c m").await, ":0|");
}

#[tokio::test]
async fn a_refusal_names_the_command_that_was_sent_and_the_permission() {
    let server = Server::start_with(Connections::default(), true).await;

    let mut application = client_with(&server, "a", token("a", &[Read, WriteData])).await;
    let mut reader = client_with(&server, "r", token("r", &[Read])).await;
    let mut writer = client_with(&server, "w", token("w", &[Write])).await;
    let refusal = |name: &str, permission: &str| {
        format!("-NOPERM this token may not run '{name}': it needs the permission `{permission}`|")
    };

    let notify = "CONFIG SET notify-keyspace-events Ex";
    let name = "config set notify-keyspace-events";
    assert_eq!(application.call(notify).await, refusal(name, "write"));
    assert_eq!(writer.call(notify).await, "+OK|");

    for (words, name, permission) in [
        ("SCRIPT FLUSH", "script flush", "write"),
        ("FLUSHDB", "flushdb", "write"),
        (
            "CONFIG SET tracking-table-max-keys 5",
            "config set tracking-table-max-keys",
            "admin",
        ),
    ] {
        assert_eq!(application.call(words).await, refusal(name, permission));
    }
    for (words, name) in [
        ("CONFIG SET hz 1", "config set"),
        ("SPUBLISH c m", "spublish"),
    ] {
        assert_eq!(reader.call(words).await, refusal(name, "write"));
    }
    for (words, name) in [
        ("KEYS *", "keys"),
        ("XREAD BLOCK 1 STREAMS s $", "xread"),
        ("PSUBSCRIBE *", "psubscribe"),
        ("PUBSUB CHANNELS", "pubsub"),
    ] {
        assert_eq!(writer.call(words).await, refusal(name, "read"));
    }

    let prefixed = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..token("p", &[Read, Write])
    };
    let reply = client_with(&server, "p", prefixed).await.call(notify).await;
    let start =
        format!("-NOPERM this token may not run '{name}': it may only use keys with a prefix");
    assert!(reply.starts_with(&start), "{reply}");
}

#[tokio::test]
async fn a_command_that_waits_ends_with_its_token() {
    for words in ["BLPOP k 0", "XREAD BLOCK 0 STREAMS k 0"] {
        let server = Server::start_with(Connections::default(), true).await;
        let mut client = client_with(&server, "a", token("a", &[Read, Write])).await;
        server.fake.script(SEND_AGAIN);
        server
            .fake
            .script(Outcome::Evaluated(TaskOutcome::Replies(vec![Reply::OK])));
        server.hold();
        client.send(command(words)).await;
        server.held().await;
        let change = MetadataChange::RevokeToken("a".to_owned());
        server.change(change).await;
        server.release();
        let reply = client.reply().await;
        assert!(reply.starts_with("-NOAUTH "), "{words}: {reply}");
    }
}

#[tokio::test]
async fn each_command_counts_for_the_rate() {
    let server = Server::start_with(Connections::default(), true).await;
    for (name, words) in [
        ("a", "INCR k"),
        ("b", "PUBLISH c m"),
        ("c", "MULTI|INCR k|EXEC"),
    ] {
        let limited = AccessToken {
            requests_per_second: Some(100),
            ..token(name, &[Read, Write])
        };
        let mut client = client_with(&server, name, limited).await;
        let began = Instant::now();
        client
            .send(pipeline(words).repeat(150 / words.split('|').count()))
            .await;
        for _ in 0..150 {
            assert!(!client.reply().await.starts_with('-'));
        }
        // The first second's quota is available as a burst.
        assert!(began.elapsed().as_millis() >= 450, "{words}");
    }
}

#[tokio::test]
async fn the_replies_to_a_pipeline_keep_to_the_rate_of_bytes() {
    let server = Server::start_with(Connections::default(), true).await;
    let mut admin = client_with(&server, "a", token("a", &[Admin])).await;
    admin.call(&format!("SET k {}", "v".repeat(10_000))).await;
    let limited = AccessToken {
        bytes_per_second: Some(100_000),
        ..token("b", &[Read])
    };
    let mut client = client_with(&server, "b", limited).await;
    let began = Instant::now();
    client.send(command("GET k").repeat(16)).await;
    for _ in 0..16 {
        assert!(client.reply().await.starts_with("$10000"));
    }
    assert!(began.elapsed().as_millis() >= 450);
}

#[tokio::test]
async fn a_command_that_waits_for_the_rate_is_not_done_after_its_client_has_left() {
    let server = Server::start_with(Connections::default(), true).await;
    let mut admin = client_with(&server, "a", token("a", &[Admin])).await;
    let limited = AccessToken {
        bytes_per_second: Some(10),
        ..token("b", &[Read, Write])
    };
    let mut client = client_with(&server, "b", limited).await;
    let commands = format!("RPUSH k {}|BLMOVE k m LEFT LEFT 0", "v".repeat(1000));
    client.send(pipeline(&commands)).await;
    assert_eq!(client.reply().await, ":1|");
    client.stream.shutdown().await.unwrap();
    assert!(
        client
            .rest()
            .await
            .starts_with("-ERR the token has exceeded its rate")
    );
    assert_eq!(admin.call("LLEN k").await, ":1|");
}

#[tokio::test]
async fn refusals_and_flushes_are_audited() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let log = AuditLog::open(&path, false).unwrap();
    let server = Server::start_with_audit(Connections::default(), true, Some(log)).await;
    let mut anonymous = server.client().await;
    let mut reader = client_with(&server, "r", token("r", &[Read])).await;
    let mut admin = client_with(&server, "a", token("a", &[Admin])).await;
    for (client, commands) in [
        (
            &mut anonymous,
            "AUTH hunter2|HELLO 3 AUTH r hunter2|GET k|hunter2",
        ),
        (
            &mut reader,
            "GET k|SET k hunter2|PUBLISH c m|MULTI|DEL k|EXEC|EVAL redis.call('del','k') 0",
        ),
        (
            &mut admin,
            "SET k v|FLUSHALL|MULTI|flushdb|EXEC|SCRIPT FLUSH|STERNA.NOTIFY |CLIENT KILL USER r",
        ),
    ] {
        for words in commands.split('|') {
            client.call(words).await;
        }
    }
    let text = std::fs::read_to_string(path).unwrap();
    assert!(!text.to_lowercase().contains("hunter2"));
    let lines = text.lines().map(|line| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        ["who", "command", "reply"]
            .map(|field| line[field].as_str().unwrap())
            .join(" ")
    });
    assert_eq!(
        lines.collect::<Vec<_>>().join("|"),
        "- AUTH WRONGPASS|- HELLO WRONGPASS|- GET NOAUTH|- UNKNOWN NOAUTH|r SET NOPERM|r PUBLISH NOPERM|r DEL NOPERM|r EVAL NOPERM|\
         a FLUSHALL OK|a FLUSHDB OK|a SCRIPT FLUSH OK|a STERNA.NOTIFY OK|a CLIENT KILL OK"
    );
}

#[tokio::test]
async fn a_token_changes_only_its_own_settings_and_slow_log() {
    let server = Server::start_with(Connections::default(), true).await;
    let mut admin = client_with(&server, "a", token("a", &[Admin])).await;
    let mut other = client_with(&server, "o", token("o", &[Read])).await;
    let mut writer = client_with(&server, "w", token("w", &[Read, Write])).await;
    admin.call("CONFIG SET slowlog-log-slower-than 0").await;
    other.call("GET early").await;
    writer.call("GET mine").await;
    for words in [
        "SLOWLOG RESET",
        "CONFIG SET slowlog-max-len 0 slowlog-log-slower-than -1",
    ] {
        assert_eq!(writer.call(words).await, "+OK|");
    }
    writer.call("GET late").await;
    assert_eq!(writer.call("SLOWLOG LEN").await, ":0|");
    assert!(
        writer
            .call("CONFIG GET slowlog-max-len")
            .await
            .ends_with("|0|")
    );
    assert!(
        other
            .call("CONFIG GET slowlog-max-len")
            .await
            .ends_with("|128|")
    );
    let log = admin.call("SLOWLOG GET -1").await;
    assert!(
        ["early", "mine", "late"]
            .iter()
            .all(|key| log.contains(key)),
        "{log}"
    );
    for _ in 0..200 {
        writer.call("PING").await;
    }
    let log = other.call("SLOWLOG GET -1").await;
    assert!(log.contains("early") && !log.contains("PING"), "{log}");
}

#[tokio::test]
async fn only_an_admin_token_sees_and_ends_the_connections_of_others() {
    let server = Server::start_with(Connections::default(), true).await;
    let mut admin = client_with(&server, "a", token("a", &[Admin])).await;
    let mut other = client_with(&server, "b", token("b", &[Read, Write])).await;
    assert!(!other.call("CLIENT LIST").await.contains("user=a "));
    assert_eq!(other.call("CLIENT KILL USER a").await, ":0|");
    assert!(admin.call("CLIENT LIST").await.contains("user=b "));
    assert_eq!(admin.call("CLIENT KILL USER b").await, ":1|");
    assert_eq!(other.rest().await, "");
}

#[tokio::test]
async fn what_looks_like_a_token_must_be_one_also_without_access_control() {
    let server = Server::start().await;
    client_with(&server, "queues", token("queues", &[Read, Write])).await;
    let right = secret("queues");
    for at in 0..right.len() {
        let mut wrong = right.clone();
        wrong.replace_range(at..=at, "X");
        for login in ["AUTH", "AUTH default", "HELLO 2 AUTH default"] {
            let mut client = server.client().await;
            client
                .send(pipeline(&format!("{login} {wrong}|RPUSH jobs x")))
                .await;
            assert!(client.reply().await.starts_with("-WRONGPASS "), "{wrong}");
            assert!(client.reply().await.starts_with("-NOAUTH "), "{wrong}");
        }
    }
    assert_eq!(server.client().await.call("AUTH default any").await, "+OK|");
}

#[tokio::test]
async fn without_access_control_a_failed_login_blames_the_user_name() {
    let server = Server::start().await;
    let reply = server.client().await.call("AUTH strnog any").await;

    assert_eq!(
        reply,
        "-WRONGPASS invalid username-password pair or user is disabled. The user name is not that of a keyspace for Redis clients|"
    );
}

#[tokio::test]
async fn command_answers_from_the_table() {
    let (_server, mut client) = connect().await;
    for (words, keys) in [
        ("EVAL s 2 a b c", "*2|$1|a|$1|b|"),
        ("ZUNIONSTORE a 1 b WEIGHTS 1", "*2|$1|a|$1|b|"),
        ("XREAD STREAMS a b 0 0", "*2|$1|a|$1|b|"),
        ("SORT a STORE b", "*2|$1|a|$1|b|"),
        ("PUBLISH a b", "-ERR The command has no key arguments|"),
    ] {
        assert_eq!(client.call(&format!("COMMAND GETKEYS {words}")).await, keys);
    }
    assert_eq!(
        client.call("COMMAND INFO BLPOP").await,
        "*1|*10|$5|blpop|:-3|*2|+write|+blocking|:1|:-2|:1|*3|+@read|+@write|+@blocking|*0|*0|*0|"
    );
}

#[tokio::test]
async fn the_password_is_a_token() {
    let server = Server::start_with(Connections::default(), true).await;
    let secret = "sterna.shop.secret";
    let token = AccessToken {
        hash: hash_token(secret),
        keyspace: Some("redis".to_owned()),
        prefix: Some("user:".to_owned()),
        ..token("shop", &[Read])
    };
    let change = MetadataChange::CreateToken("shop".to_owned(), token);
    server.change(change).await;
    let mut client = server.client().await;
    assert_eq!(
        client.call("GET a").await,
        "-NOAUTH Authentication required.|"
    );
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.|";
    assert_eq!(client.call("AUTH sterna.shop.other").await, wrong);
    assert_eq!(client.call(&format!("AUTH other {secret}")).await, wrong);
    assert_eq!(client.call(&format!("AUTH shop {secret}")).await, "+OK|");
    assert_eq!(client.call("ACL WHOAMI").await, "$4|shop|");
    assert_eq!(client.call("GET user:1").await, "$-1|");
    for refused in ["GET a", "SET user:1 a"] {
        let reply = client.call(refused).await;
        assert!(reply.starts_with("-NOPERM "), "{reply}");
    }
    let mut second = server.client().await;
    let hello = second.call(&format!("HELLO 3 AUTH default {secret}")).await;
    assert!(hello.starts_with("%7|"), "{hello}");

    let change = MetadataChange::RevokeToken("shop".to_owned());
    server.change(change).await;
    for client in [&mut client, &mut second] {
        let reply = client.call("GET user:1").await;
        assert_eq!(reply, "-NOAUTH Authentication required.|");
    }
}
