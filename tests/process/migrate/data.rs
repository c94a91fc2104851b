//! Keys of all types and encodings, and their comparison.

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_wire::rdb::field;

use crate::harness::{RedisClient, leaves};

/// Collections of each size get another encoding, and so do numbers and strings of each length.
const FILL: &str = "
local values = {'', 'a', '\\0\\255\\r\\n', '0', '12', '13', '127', '128', '-1', '-4096', '4095', '32767', '-32768', '8388607',
    '-8388608', '2147483647', '-2147483649', '9223372036854775807', '-9223372036854775808', '007', '1.5'}
local long = {('ab'):rep(40), ('x'):rep(5000), ('y'):rep(16377), ('y'):rep(16379), ('z'):rep(70000)}
local scores = {'inf', '-inf', '0.1', '1e300', '-5e-324', '3', '-7000000000', '0.30000000000000004'}
local function add(name, i, value)
    redis.call('rpush', 'list' .. name, value)
    redis.call('sadd', 'set' .. name, value)
    redis.call('hset', 'hash' .. name, value, i, 'f' .. i, value)
    redis.call('zadd', 'zset' .. name, scores[i % #scores + 1], value)
    redis.call('xadd', 'stream' .. name, math.floor(i / 3) + 1 .. '-' .. i % 3, i % 7 == 0 and 'other' or 'f', value, 'n', i)
end
for i, value in ipairs(values) do redis.call('set', 'string' .. value, value) add('-small', i, value) end
for i, value in ipairs(long) do redis.call('set', 'long' .. i, value) add('-long', i, value) end
for i = 1, size do add('-many', i, 'v' .. i) redis.call('pfadd', 'hll-dense', i, -i) end
for i, width in ipairs({'-5', '70000', '-5000000000'}) do redis.call('sadd', 'integers' .. i, 1, width) end
";

/// The deadlines are far away, so that nothing expires.
const DETAILS: &str = "PFADD hll-sparse a b c|GEOADD places 13.4 52.5 berlin|SETBIT bits 100 1|\
    XGROUP CREATE stream-many early 0|XGROUP CREATE stream-many late $|XGROUP CREATECONSUMER stream-many late idle|\
    XREADGROUP GROUP early ada COUNT 4 STREAMS stream-many >|XREADGROUP GROUP early bo COUNT 3 STREAMS stream-many >|\
    XCLAIM stream-many early bo 0 1-2|XACK stream-many early 2-0|XDEL stream-many 2-1 9-0|XTRIM stream-many MINID 1-2|\
    XGROUP CREATE never-written g $ MKSTREAM|XADD emptied 5-5 f v|XDEL emptied 5-5|\
    PEXPIREAT stringa 9000000000001|PEXPIREAT list-many 9000000000002|PEXPIREAT stream-small 9000000000003|\
    SELECT 15|SET stringa other PXAT 9000000000004|HSET hash f v|SELECT 0";

/// Returns the fields that expire, with their deadlines. An older server has none.
const FIELD_DEADLINES: &str = "
local found = {}
for _, name in ipairs(redis.call('hkeys', KEYS[1])) do
    local at = redis.pcall('hpexpiretime', KEYS[1], 'fields', 1, name)[1]
    if at and at > 0 then found[#found + 1] = {name, at} end
end
return found";

pub(crate) fn fill(client: &mut RedisClient) {
    fill_with(client, 2_500);
}

/// The largest collections get so many elements.
pub(crate) fn fill_with(client: &mut RedisClient, size: usize) {
    client.script(&format!("local size = {size} {FILL}"));
    client.ok(DETAILS);
}

/// Compares all keys. Redis 6 does not tell exact deadlines.
pub(crate) fn assert_same(theirs: &mut RedisClient, ours: &mut RedisClient) {
    let is_exact = matches!(theirs.call_args(&["PEXPIRETIME", "k"]), Reply::Integer(_));
    for database in (0..16).rev() {
        let [keys, our_keys] = [&mut *theirs, &mut *ours].map(|client| {
            let mut keys = client.strings(&format!("SELECT {database}|KEYS *"));
            keys.sort();
            keys
        });
        assert_eq!(keys, our_keys, "database {database}");
        for key in keys {
            let (expected, found) = (read(theirs, &key, is_exact), read(ours, &key, is_exact));
            let difference = expected.iter().zip(&found).find(|(a, b)| a != b);
            assert_eq!(difference, None, "{key:?} in database {database}");
            assert_eq!(expected.len(), found.len(), "{key:?}");
        }
    }
}

fn read(client: &mut RedisClient, key: &Bytes, is_exact: bool) -> Vec<Bytes> {
    let mut ask = |line: &str| client.call_with(line, key);
    let mut all = leaves(&ask("TYPE $"));
    let sorted = |reply: Reply, width| {
        let mut elements = Vec::from_iter(leaves(&reply).chunks(width).map(<[_]>::to_vec));
        elements.sort();
        elements.concat()
    };
    all.extend(match all[0].as_ref() {
        b"string" if key.starts_with(b"hll") => leaves(&ask("PFCOUNT $")),
        b"string" => leaves(&ask("GET $")),
        b"list" => leaves(&ask("LRANGE $ 0 -1")),
        b"set" => sorted(ask("SMEMBERS $"), 1),
        b"hash" => sorted(ask("HGETALL $"), 2),
        b"zset" => {
            let mut pairs = leaves(&ask("ZRANGE $ 0 -1 WITHSCORES"));
            for score in pairs.iter_mut().skip(1).step_by(2) {
                let number: f64 = str::from_utf8(score).unwrap().parse().unwrap();
                *score = format!("{number:e}").into();
            }
            pairs
        }
        _ => stream(&ask("XINFO STREAM $ FULL COUNT 0"), is_exact),
    });
    if is_exact {
        all.extend(leaves(&ask("PEXPIRETIME $")));
    } else {
        all.push(format!("{}", ask("TTL $") == Reply::Integer(-1)).into());
    }
    if all[0] == "hash" {
        let script = [
            "EVAL".into(),
            FIELD_DEADLINES.into(),
            "1".into(),
            key.clone(),
        ];
        all.extend(sorted(client.call_args(&script), 2));
    }
    all
}

fn stream(info: &Reply, has_counts: bool) -> Vec<Bytes> {
    let of = |reply: &Reply, names: &[&str]| -> Vec<Bytes> {
        let values = names.iter().map(|name| field(reply, name).unwrap());
        values.flat_map(leaves).collect()
    };
    let each = |reply: &Reply, name| {
        let Some(Reply::Array(items)) = field(reply, name) else {
            panic!("no {name} in {reply:?}");
        };
        items.clone()
    };
    let mut all = of(info, &["last-generated-id", "entries"]);
    if has_counts {
        all.extend(of(info, &["entries-added", "max-deleted-entry-id"]));
    }
    for group in each(info, "groups") {
        all.extend(of(&group, &["name", "last-delivered-id", "pending"]));
        // Redis 7.0 does not tell its replicas how many entries a group reads.
        if has_counts && of(&group, &["name"]) != ["workers"] {
            all.extend(of(&group, &["entries-read"]));
        }
        for consumer in each(&group, "consumers") {
            all.extend(of(&consumer, &["name", "pending"]));
        }
    }
    all
}
