//! Commands and scripts on many keys, members and groups.

use sterna_evaluator::Reply;
use tokio::time::Instant;

use super::start;
use crate::harness::RedisClient;

#[tokio::test]
async fn a_script_counts_keys_and_scans_with_cursors_that_were_numbers() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = RedisClient::connect(&address);
    client.script(
        "for i = 1, 600 do
          redis.call('set', i, i) redis.call('sadd', 's', i) redis.call('hset', 'h', i, i) redis.call('zadd', 'z', i, i)
        end",
    );
    client.script("assert(redis.call('info', 'keyspace'):find('db0:keys=603,expires=0'))");
    for (scan, count) in [
        ("'scan'", 603),
        ("'sscan', 's'", 600),
        ("'hscan', 'h'", 1200),
        ("'zscan', 'z'", 1200),
    ] {
        for cursor in ["at", "tostring(at)", "cjson.decode(cjson.encode(at))"] {
            client.script(&format!(
                "local at, count = 0, 0
                repeat
                  local page = redis.call({scan}, {cursor})
                  at, count = tonumber(page[1]), count + #page[2]
                until at == 0
                assert(count == {count}, count)"
            ));
        }
    }
}

/// Compares two times on the same machine. With quadratic work, the groups take far longer.
#[tokio::test]
async fn timed_restoring_groups_takes_about_as_long_as_restoring_entries() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = RedisClient::connect(&address);
    for part in 0..10 {
        client.script(&format!(
            "for i = 1, 2000 do
              redis.call('xgroup', 'create', 'groups', '{part}-' .. i, 0, 'mkstream') redis.call('xadd', 'entries', '*', i, i)
            end"
        ));
    }
    let mut time_of = |key: &str| {
        let payload = client.strings(&format!("DUMP {key}")).remove(0);
        let began = Instant::now();
        assert_eq!(
            client.call_with("RESTORE copy 0 $ REPLACE", &payload),
            Reply::OK
        );
        began.elapsed()
    };
    // A busy machine may spoil an attempt.
    assert!((0..3).any(|_| time_of("entries") * 20 > time_of("groups")));
}
