//! The kinds of writes, as templates of [requests](super::request).
//!
//! The part between `<` and `>` is repeated for each element, with its `$name` and its `$value`. Both are unique. `$key` is new for each
//! write, `$count` is the number of elements, and `$bytes` is the length of a value.

use crate::harness::KEYSPACE;

pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) keyspace: &'static str,
    /// Creates what the write needs, in small steps. All regions have that before the write.
    pub(super) before: Option<&'static str>,
    pub(super) write: &'static str,
    /// Follows the write in small steps, within the same cut.
    pub(super) after: Option<&'static str>,
    /// Reads all values in one reply.
    pub(super) read: Option<&'static str>,
    /// How many records of the feed remain, for a number of elements.
    pub(super) records: fn(usize) -> usize,
}

const SADD: &str = "SADD $key <$value>";
const HSET: &str = "HSET $key <$name $value>";
const RPUSH: &str = "RPUSH $key <$value>";
const MSET: &str = "MSET <$key:$name $value>";
const MGET: &str = "MGET <$key:$name>";
const SET_ADD: &str = r#"POST /v1/set/default/$key {"add":[<"$value">]}"#;
const BATCH_GET: &str = r#"POST /v1/batch/default/get {"keys":[<"$key:$name">]}"#;
const GET_ITEM: &str = r#"GetItem {"TableName":"items","Key":{"id":{"S":"$key"}}}"#;
const GET_ITEMS: &str =
    r#"BatchGetItem {"RequestItems":{"items":{"Keys":[<{"id":{"S":"$key:$name"}}>]}}}"#;

pub(super) const KINDS: &[Kind] = &[
    Kind::redis("set", "SET $key $value").read("GET $key"),
    Kind::redis("mset", MSET).read(MGET),
    Kind::redis("sadd", SADD).read("SMEMBERS $key"),
    Kind::redis("hset", HSET).read("HGETALL $key"),
    Kind::redis("zadd", "ZADD $key <1 $value>").read("ZRANGE $key 0 -1 WITHSCORES"),
    Kind::redis("rpush", RPUSH).read("LRANGE $key 0 -1"),
    Kind::redis("xadd", "MULTI <|XADD $key * f $value> |EXEC").read("XRANGE $key - +"),
    Kind::redis("rename", "RENAME $key $key:new").before(SADD).read("SMEMBERS $key:new"),
    Kind::redis("hdel", "HDEL $key <$name>").before(HSET).records(|_| 0),
    Kind::redis("lpop", "LPOP $key $count").before(RPUSH).records(|_| 0),
    Kind::redis("del", "DEL $key").before(HSET).records(|_| 0),
    Kind::redis("del-keys", "DEL <$key:$name>").before(MSET).records(|_| 0),
    Kind::redis("del-refill", "DEL <$key:$name>").before("MSET <$key:$name old>").after(MSET).read(MGET),
    Kind::redis("hexpire", "HEXPIRE $key 864000 FIELDS $count <$name>").before(HSET).read("HVALS $key"),
    Kind::redis("multi", "MULTI <|HSET $key:$name a $value b 1 c 1 d 1 e 1> |EXEC")
        .read("MULTI <|HGETALL $key:$name> |EXEC")
        .records(|hashes| 5 * hashes),
    Kind::redis("increments", "MULTI <|ZINCRBY $key 1 $value> |EXEC").read("ZRANGE $key 0 -1"),
    // A script can write more elements than a command has arguments. Its tabs keep it in one argument.
    Kind::redis("script", "EVAL for\ti=1,$count\tdo\tredis.call('hset',KEYS[1],i,('x'):rep($bytes))end 1 $key"),
    Kind::http("http-value", "PUT /v1/kv/default/$key $value").read("GET /v1/kv/default/$key"),
    Kind::http("http-set", SET_ADD),
    Kind::http("http-set-delete", "DELETE /v1/set/default/$key").before(SET_ADD).records(|_| 0),
    Kind::http("http-map", r#"POST /v1/map/default/$key {"put":{<"$name":"$value">}}"#),
    Kind::http("http-batch", r#"POST /v1/batch/default/put {"items":[<{"key":"$key:$name","value":"$value"}>]}"#).read(BATCH_GET),
    Kind::tables("table-item", r#"PutItem {"TableName":"items","Item":{"id":{"S":"$key"},"v":{"L":[<{"S":"$value"}>]}}}"#).read(GET_ITEM).records(|_| 1),
    Kind::tables(
        "table-batch",
        r#"BatchWriteItem {"RequestItems":{"items":[<{"PutRequest":{"Item":{"id":{"S":"$key:$name"},"v":{"S":"$value"}}}}>]}}"#,
    ).read(GET_ITEMS),
    Kind::tables(
        "table-transaction",
        r#"TransactWriteItems {"TransactItems":[<{"Put":{"TableName":"items","Item":{"id":{"S":"$key:$name"},"v":{"S":"$value"}}}}>]}"#,
    ).read(GET_ITEMS),
];

impl Kind {
    pub(super) fn named(name: &str) -> &'static Self {
        let names = Vec::from_iter(KINDS.iter().map(|kind| kind.name));
        let found = KINDS.iter().find(|kind| kind.name == name);
        found.unwrap_or_else(|| panic!("`{name}` is not one of {names:?}"))
    }

    /// Whether the write can have more than one element.
    pub(super) fn has_elements(&self) -> bool {
        let template = self.before.unwrap_or(self.write);
        template.contains('<') || template.contains("$count")
    }

    const fn redis(name: &'static str, write: &'static str) -> Self {
        Self {
            name,
            keyspace: "redis",
            before: None,
            write,
            after: None,
            read: None,
            records: |elements| elements,
        }
    }

    const fn http(name: &'static str, write: &'static str) -> Self {
        Self {
            keyspace: KEYSPACE,
            ..Self::redis(name, write)
        }
    }

    const fn tables(name: &'static str, write: &'static str) -> Self {
        Self {
            keyspace: "tables",
            ..Self::redis(name, write)
        }
    }

    const fn before(mut self, template: &'static str) -> Self {
        self.before = Some(template);
        self
    }

    const fn after(mut self, template: &'static str) -> Self {
        self.after = Some(template);
        self
    }

    const fn read(mut self, template: &'static str) -> Self {
        self.read = Some(template);
        self
    }

    const fn records(mut self, count: fn(usize) -> usize) -> Self {
        self.records = count;
        self
    }
}
