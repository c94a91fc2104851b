//! The comparison finds what it should find, and nothing else.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use sterna_test_support::programs::skip;

use super::connection::Connection;
use super::{COMMANDS_PER_SEED, Comparison, Contents, RedisServer, Servers};

/// Two servers. Without the program it says so, and returns `None`.
fn start() -> Option<(RedisServer, RedisServer)> {
    let server = || RedisServer::start().unwrap();
    let both = server().zip(server());
    if both.is_none() {
        skip(RedisServer::PROGRAM);
    }
    both
}

/// Forwards connections to a server. Each reply with `from` gets `to` instead.
fn change_replies(server: &str, from: &'static str, to: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = server.to_owned();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let mut to_server = TcpStream::connect(&server).unwrap();
            let mut from_server = to_server.try_clone().unwrap();
            let mut to_client = client.try_clone().unwrap();
            std::thread::spawn(move || {
                let _closed = std::io::copy(&mut client, &mut to_server);
                let _closed = to_server.shutdown(std::net::Shutdown::Write);
            });
            std::thread::spawn(move || {
                let mut chunk = vec![0; 1 << 16];
                while let Ok(length @ 1..) = from_server.read(&mut chunk) {
                    let mut replies = chunk[..length].to_vec();
                    for at in 0..length.saturating_sub(from.len()) {
                        if replies[at..].starts_with(from.as_bytes()) {
                            replies[at..at + to.len()].copy_from_slice(to.as_bytes());
                        }
                    }
                    if to_client.write_all(&replies).is_err() {
                        return;
                    }
                }
                let _closed = to_client.shutdown(std::net::Shutdown::Both);
            });
        }
    });
    address
}

fn compare(ours: &str, theirs: &str) -> Comparison {
    let servers = Servers {
        ours: ours.to_owned(),
        theirs: theirs.to_owned(),
        second_region: None,
    };
    Comparison::new(servers, &[]).unwrap()
}

#[test]
fn equal_servers_do_not_differ() {
    let Some((one, other)) = start() else {
        return;
    };
    let comparison = compare(&one.address, &other.address);
    assert!(comparison.unknown.is_empty(), "{:?}", comparison.unknown);
    for seed in 0..25 {
        if let Some(mismatch) = comparison.run_notified(seed, COMMANDS_PER_SEED).unwrap() {
            panic!("{mismatch}");
        }
    }
    if let Some(mismatch) = comparison.run_timed().unwrap() {
        panic!("{mismatch}");
    }
}

#[test]
fn a_wrong_reply_is_found_and_the_way_to_it_is_short() {
    let Some((server, other)) = start() else {
        return;
    };
    let proxy = change_replies(&server.address, "-WRONGTYPE", "-WRONGTIPE");
    let comparison = compare(&proxy, &other.address);
    let found = comparison.run(1, COMMANDS_PER_SEED).unwrap();
    let mismatch = found.expect("a difference");
    assert!(mismatch.ours.starts_with("-WRONGTIPE"), "{mismatch}");
    assert!(mismatch.theirs.starts_with("-WRONGTYPE"), "{mismatch}");
    // One command creates the key, another may rename it, and the last expects another type.
    assert!(mismatch.commands.len() <= 3, "{mismatch}");
}

#[test]
fn a_wrong_notification_is_found() {
    let Some((server, other)) = start() else {
        return;
    };
    let proxy = change_replies(&server.address, "__:hset", "__:hdel");
    let found = compare(&proxy, &other.address).run_notified(0, COMMANDS_PER_SEED);
    let mismatch = found.unwrap().expect("a difference");
    assert!(mismatch.theirs.contains("__:hset"), "{mismatch}");
}

#[test]
fn contents_differ_by_keys_types_values_and_expiry() {
    let Some((one, other)) = start() else {
        return;
    };
    let mut connections = [&one, &other].map(|server| Connection::open(&server.address).unwrap());
    for connection in &mut connections {
        connection.call("SELECT 15").unwrap();
    }
    for command in [
        "SET k 1",
        "INCR k",
        "EXPIREAT k 5000000000",
        "HSET h f 1",
        "HSET h f 2",
        "HEXPIREAT h 5000000000 FIELDS 1 f",
        "SADD s a",
        "SADD s b",
        "SUNIONSTORE k s",
        "RPUSH l a",
        "LSET l 0 b",
        "ZADD z 1 a",
        "ZADD z 2 a",
        "XADD x 1-1 f v",
        "XADD x 2-1 f v",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "XCLAIM x g c 0 1-1 TIME 1000 JUSTID",
        "XCLAIM x g c 0 1-1 TIME 1000 RETRYCOUNT 2",
    ] {
        for (connection, differs) in connections.iter_mut().zip([true, false]) {
            connection.call(command).unwrap();
            let [one, other] =
                [&one, &other].map(|server| Contents::read(&server.address).unwrap());
            assert_eq!(one.difference(&other, 0).is_some(), differs, "{command}");
            assert_eq!(other.difference(&one, 0).is_some(), differs, "{command}");
        }
    }
}
