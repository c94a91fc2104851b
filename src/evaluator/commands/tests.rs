//! The table of commands, and what a refusal leaves behind.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::WriteAccess;
use sterna_core::evaluation::{
    Access, CommandBatch, EvalRound, Evaluated, Evaluation, Statement, Task, TaskOutcome,
};
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, Feature, Limits, Time, Wall};
use sterna_wire::resp::encode_all;

use super::{Effect, Keys, all, find};
use crate::testing::{alone, batch, on_empty_store, round_of};
use crate::{Evaluator, keys};

/// The longest key, member and value.
const BYTES_MAX: usize = 40;

/// Creates the keys of the samples.
const SETUP: &str = "mset k:a 1 k:b 2|hset k:h f 1|sadd k:s m|sadd k:t m n|zadd k:z 1 m|zadd k:y 1 m 2 n|rpush k:l 1 2|rpush k:m 3|\
    xadd k:x 1-1 f v|xadd k:w 1-1 f v|xgroup create k:x g 0|xgroup create k:w g 0|geoadd k:g 1 1 m 2 2 n|script load return(1)";

/// A valid call of each command. Keys begin with `k:`. `V` stands for a value, member or field whose length has a limit.
const SAMPLES: &str = "append k:a V|bitcount k:a|bitfield k:a set u8 0 1|bitfield_ro k:a get u8 0|bitop or k:n k:a k:b|bitpos k:a 1|\
    blmove k:l k:m left left 0|blmpop 0 2 k:l k:m left|blpop k:l k:m 0|brpop k:l k:m 0|brpoplpush k:l k:m 0|bzmpop 0 2 k:z k:y min|\
    bzpopmax k:z k:y 0|bzpopmin k:z k:y 0|copy k:a k:n|dbsize|decr k:a|decrby k:a 1|del k:a k:b|echo a|\
    eval redis.call('del',KEYS[1])redis.call('set',KEYS[2],ARGV[1]) 2 k:a k:b V|eval_ro redis.call('get',KEYS[1]) 1 k:a|\
    evalsha SHA 0|evalsha_ro SHA 0|exists k:a k:b|expire k:a 9|expireat k:a 9|expiretime k:a|flushall|flushdb|get k:a|getbit k:a 0|\
    getdel k:a|getex k:a ex 9|getrange k:a 0 1|getset k:a V|hdel k:h f|hexists k:h f|hget k:h f|hgetall k:h|hincrby k:h V 1|\
    hincrbyfloat k:h V 1|hkeys k:h|hlen k:h|hmget k:h f|hmset k:h g 1 V 1|hrandfield k:h|hscan k:h 0|hset k:h g 1 V 1|hsetnx k:h V 1|\
    hstrlen k:h f|hvals k:h|incr k:a|incrby k:a 1|incrbyfloat k:a 1|keys *|lcs k:a k:b|lindex k:l 0|linsert k:l before 1 V|llen k:l|\
    lmove k:l k:m left left|lmpop 2 k:l k:m left|lpop k:l|lpos k:l 1|lpush k:l 1 V|lpushx k:l 1 V|lrange k:l 0 1|lrem k:l 0 1|\
    lset k:l 0 V|ltrim k:l 0 0|memory usage k:a|mget k:a k:b|move k:a 1|mset k:a V k:b V|msetnx k:n V k:o V|object encoding k:a|\
    persist k:a|pexpire k:a 9|pexpireat k:a 9|pexpiretime k:a|ping|place k:x entry 2-1 f V|psetex k:a 9 V|pttl k:a|publish c m|spublish c m|randomkey|\
    rename k:a k:n|renamenx k:a k:n|rpop k:l|rpoplpush k:l k:m|rpush k:l 1 V|rpushx k:l 1 V|sadd k:s n V|scan 0|scard k:s|\
    script exists a|sdiff k:t k:s|sdiffstore k:n k:t k:s|select 1|set k:a V ex 9|setbit k:a 0 1|setex k:a 9 V|setnx k:n V|\
    setrange k:a 0 V|sinter k:s k:t|sintercard 2 k:s k:t limit 1|sinterstore k:n k:s k:t|sismember k:s m|smembers k:s|\
    smismember k:s m|smove k:t k:s n|sort k:l limit 0 1 store k:n|sort_ro k:l|spop k:s|srandmember k:s|srem k:s m|sscan k:s 0|\
    strlen k:a|substr k:a 0 1|sunion k:s k:t|sunionstore k:n k:s k:t|time|touch k:a k:b|ttl k:a|type k:a|unlink k:a k:b|unwatch|\
    watch k:a k:b|xadd k:x maxlen 1 * f V|xdel k:x 1-1|xinfo stream k:x|xlen k:x|xrange k:x - +|xread count 1 streams k:x k:w 0 0|\
    xrevrange k:x + -|xsetid k:x 2-1|xtrim k:x maxlen 0|zadd k:z 1 n 2 V|zcard k:z|zcount k:z 0 1|zdiff 2 k:y k:z|\
    zdiffstore k:n 2 k:y k:z|zincrby k:z 1 V|zinter 2 k:y k:z|zintercard 2 k:y k:z|zinterstore k:n 2 k:y k:z weights 1 2|\
    zlexcount k:z - +|zmpop 2 k:z k:y min|zmscore k:z m|zpopmax k:z|zpopmin k:z|zrandmember k:z|zrange k:z 0 1|zrangebylex k:z - +|\
    zrangebyscore k:z 0 1|zrangestore k:n k:z 0 1|zrank k:z m|zrem k:z m|zremrangebylex k:z - +|zremrangebyrank k:z 0 1|\
    zremrangebyscore k:z 0 1|zrevrange k:z 0 1|zrevrangebylex k:z + -|zrevrangebyscore k:z 1 0|zrevrank k:z m|zscan k:z 0|\
    zscore k:z m|zunion 2 k:y k:z|zunionstore k:n 2 k:y k:z|dump k:a|restore k:n 0 DUMPED|sterna.notify|\
    geoadd k:g 3 3 o 4 4 V|geodist k:g m n|geohash k:g m|geopos k:g m|georadius k:g 1 1 9 km store k:n|georadius_ro k:g 1 1 9 km|\
    georadiusbymember k:g m 9 km storedist k:n|georadiusbymember_ro k:g m 9 km|geosearch k:g frommember m byradius 9 km|\
    geosearchstore k:n k:g frommember m bybox 9 9 km|pfadd k:p a|pfcount k:p k:q|pfmerge k:p k:q|xack k:x g 1-1|\
    hexpire k:h 9 fields 1 f|hpexpire k:h 9 fields 1 f|hexpireat k:h 9 fields 1 f|hpexpireat k:h 9 fields 1 f|httl k:h fields 1 f|\
    hpttl k:h fields 1 f|hexpiretime k:h fields 1 f|hpexpiretime k:h fields 1 f|hpersist k:h fields 1 f|hgetdel k:h fields 1 f|\
    hgetex k:h ex 9 fields 1 f|hsetex k:h ex 9 fields 2 g V V 1|\
    xautoclaim k:x g c 0 0|xclaim k:x g c 0 1-1|xgroup create k:x h 0|xpending k:x g|xreadgroup group g c streams k:x k:w > >";

/// Calls whose options or arguments change what they need.
const OPTIONS: &str = "set k:a v get|set k:a v NX GET|set k:a get|zadd k:z incr 0 m|zadd k:z XX INCR 0 m|zadd k:z inf incr|\
    zadd k:z infinity incr|bitfield k:a incrby u8 0 1 GET u8 8|sort k:l get store|\
    sort k:l get k:*|script flush|script FLUSH async|script load return(2)|publish k:c m";

/// The commands whose samples a token may use that can only write. Redis 7.4 allows those that it has to a user with `%W~*`.
const WRITES: &str = "append del expire expireat flushall flushdb hdel hmset hset hsetnx linsert lpush lpushx lrem lset ltrim mset \
    msetnx persist pexpire pexpireat place psetex publish rpush rpushx sadd set setex spublish setnx srem unlink xadd xdel xsetid \
    xtrim zadd zrem zremrangebylex zremrangebyrank zremrangebyscore geoadd pfadd restore xack xgroup setrange hexpire hpexpire \
    hexpireat hpexpireat hpersist hsetex";
/// Those whose samples any token may use.
const PLAIN: &str = "echo evalsha evalsha_ro ping script select sterna.notify time unwatch";

type Command = Vec<Bytes>;

fn commands(text: &str) -> Vec<Command> {
    let word = |word: &str| match word {
        "SHA" => crate::ScriptTexts::default().add(b"return(1)"),
        "DUMPED" => Bytes::from_static(b"\x00\xc0\x0a\x09\x00\xbem\x06\x89Z(\x00\n"),
        word => Bytes::from(word.to_owned()),
    };
    let command = |text: &str| text.split(' ').map(word).collect();
    text.split('|').map(command).collect()
}

fn pipeline(text: &str) -> Vec<Statement> {
    commands(text).into_iter().map(alone).collect()
}

fn transaction(commands: Vec<Command>) -> Statement {
    Statement {
        database: 0,
        watched: Some(Vec::new()),
        commands,
    }
}

/// A script that does something first, and then calls a command.
fn in_script(first: &str, command: &Command) -> Command {
    let mut script = commands(&format!("eval {first}return(redis.call(unpack(ARGV))) 0")).remove(0);
    script.extend_from_slice(command);
    script
}

fn with_prefix() -> Access {
    Access {
        prefix: Some("k:".into()),
        ..Access::default()
    }
}

fn round(access: &Access, statements: Vec<Statement>) -> EvalRound {
    // With `FlushVectors`, a flush would wait for a round after that of the setup.
    let mut words = statements.iter().flat_map(|it| &it.commands).flatten();
    let cluster_version = if words.any(|word| word == "flushall" || word == "flushdb") {
        Feature::FlushVectors.cluster_version() - 1
    } else {
        CLUSTER_VERSION
    };

    let setup = batch(pipeline(SETUP));
    let batch = CommandBatch {
        access: access.clone(),
        ..batch(statements)
    };
    EvalRound {
        time: KeyTime {
            now: Wall(1_000_000),
            closed: Wall(0),
        },
        cluster_version,
        key_bytes_max: BYTES_MAX,
        value_bytes_max: BYTES_MAX,
        ..round_of([setup, batch].map(Task::commands).into())
    }
}

/// Returns the replies of the last command batch, and all effects.
fn evaluate(round: EvalRound) -> (String, Evaluation) {
    evaluate_with(Evaluator::default(), round)
}

fn evaluate_with(mut evaluator: Evaluator, round: EvalRound) -> (String, Evaluation) {
    let mut effects = on_empty_store(&mut evaluator, round);
    let Some(Evaluated::Done(TaskOutcome::Replies(replies))) =
        std::mem::take(&mut effects.results).pop()
    else {
        panic!("a command batch has no replies");
    };
    (
        String::from_utf8_lossy(&encode_all(&replies, 2)).replace("\r\n", "|"),
        effects,
    )
}

/// Checks that a statement gets this error and changes nothing, and that its neighbours in a pipeline are done.
fn check_refused(access: &Access, statement: Statement, error: &str) {
    let mut statements = pipeline(if access.writes == WriteAccess::None {
        "exists k:a|exists k:b"
    } else {
        "append k:before 1|append k:after 1"
    });
    let without = round(access, statements.clone());
    let shown = format!("{statement:?}");
    statements.insert(1, statement);
    let with = round(access, statements);

    // The effects of the setup depend on the cluster version.
    let (_, expected) = evaluate(EvalRound {
        cluster_version: with.cluster_version,
        ..without
    });
    let (replies, effects) = evaluate(with);

    let is_refused = replies.starts_with(&format!(":1|-{error}")) && replies.ends_with("|:1|");
    assert!(is_refused, "{shown}: {replies}");
    assert_eq!(effects, expected, "{shown}");
}

/// Checks that a command is refused without an effect: alone, in a transaction, and in a script.
fn check_refused_everywhere(access: &Access, command: &Command, error: &str) {
    check_refused(access, alone(command.clone()), error);
    let mut queued = commands(if access.writes == WriteAccess::None {
        "get k:a"
    } else {
        "append k:first 1|publish k:c m"
    });
    queued.push(command.clone());
    let aborted = format!("EXECABORT Transaction discarded because of: {error}");
    check_refused(access, transaction(queued), &aborted);
    let first = if access.writes == WriteAccess::None {
        ""
    } else {
        "redis.call('append','k:first',1)"
    };
    let script = in_script(first, command);
    let (reply, _) = evaluate(round(access, vec![alone(script.clone())]));
    if !reply.contains("not allowed from script") {
        check_refused(access, alone(script), error);
    }
}

/// Copies of the samples in which one argument that begins with `start` is replaced.
fn variants(start: &str, by: &str) -> Vec<Command> {
    let mut variants = Vec::new();
    for sample in commands(SAMPLES) {
        for at in (1..sample.len()).filter(|at| sample[*at].starts_with(start.as_bytes())) {
            let mut variant = sample.clone();
            variant[at] = Bytes::from(by.to_owned());
            variants.push(variant);
        }
    }
    variants
}

#[test]
fn all_commands_are_found() {
    for command in all() {
        let name = command.name.to_ascii_uppercase();
        assert!(find(name.as_bytes()).is_some(), "{name}");
    }
    assert!(find(&[b'x'; 100]).is_none());
}

#[test]
fn the_table_finds_the_keys_of_every_command() {
    let samples = commands(SAMPLES);
    let sampled: BTreeSet<&[u8]> = samples.iter().map(|sample| &*sample[0]).collect();
    assert_eq!(
        sampled,
        all().map(|command| command.name.as_bytes()).collect()
    );
    for sample in &samples {
        let named = sample.iter().filter(|word| word.starts_with(b"k:"));
        assert!(keys(sample).eq(named), "{sample:?}");
        let (reply, _) = evaluate(round(&Access::default(), vec![alone(sample.clone())]));
        assert!(!reply.starts_with('-'), "{sample:?}: {reply}");
    }
}

/// Checks that a command gets the same replies as with all permissions: alone, in a transaction, and in a script.
fn check_allowed_everywhere(access: &Access, command: &Command) {
    let queued = transaction(vec![command.clone()]);
    for statement in [
        alone(command.clone()),
        queued,
        alone(in_script("", command)),
    ] {
        let expected = evaluate(round(&Access::default(), vec![statement.clone()]));
        let found = evaluate(round(access, vec![statement]));
        assert_eq!(found, expected, "{access:?}: {command:?}");
    }
}

/// What `redis.acl_check_cmd` says about a command.
fn acl_check(access: &Access, command: &Command) -> bool {
    let mut script = commands("eval return(redis.acl_check_cmd(unpack(ARGV))) 0").remove(0);
    script.extend_from_slice(command);
    let (reply, _) = evaluate(round(access, vec![alone(script)]));
    assert!(!reply.starts_with('-'), "{command:?}: {reply}");
    reply == ":1|"
}

#[test]
fn a_script_can_ask_which_keys_it_may_use() {
    for command in variants("k:", "bank:a") {
        assert!(!acl_check(&with_prefix(), &command), "{command:?}");
    }
    assert!(acl_check(&with_prefix(), &vec!["info".into()]));
}

#[test]
fn each_token_allows_the_same_alone_in_a_transaction_and_in_a_script() {
    let reader = Access {
        writes: WriteAccess::None,
        ..Access::default()
    };
    let writer = Access {
        is_write_only: true,
        ..Access::default()
    };
    let (_, unchanged) = evaluate(round(&reader, Vec::new()));
    let flushes = commands("script flush|script FLUSH async");
    let reading = commands("set k:a v get|set k:a v NX GET|zadd k:z incr 0 m|zadd k:z XX INCR 0 m");
    let on_all_keys = "dbsize flushall flushdb keys randomkey scan";
    for command in [commands(SAMPLES), commands(OPTIONS)].concat() {
        let is_in = |names: &str| names.split(' ').any(|name| name == command[0]);
        let (_, effects) = evaluate(round(&Access::default(), vec![alone(command.clone())]));
        let is_write = effects != unchanged || find(&command[0]).unwrap().is_write();
        let is_flush = flushes.contains(&command);
        let is_foreign = is_in("publish spublish") && command[1] == "c";
        for (access, is_allowed) in [
            (&reader, !is_write && !is_flush),
            (
                &writer,
                (is_in(WRITES) || is_in(PLAIN)) && !reading.contains(&command),
            ),
            (
                &with_prefix(),
                !is_in(on_all_keys) && !is_flush && !is_foreign,
            ),
        ] {
            if !is_in("eval eval_ro") {
                assert_eq!(
                    acl_check(access, &command),
                    is_allowed,
                    "{access:?}: {command:?}"
                );
            }
            if is_allowed {
                check_allowed_everywhere(access, &command);
            } else {
                check_refused_everywhere(access, &command, "NOPERM");
            }
        }
    }
}

#[test]
fn only_a_token_that_may_write_all_keys_changes_the_notifications() {
    let reader = Access {
        writes: WriteAccess::None,
        ..Access::default()
    };
    for access in [reader, with_prefix()] {
        check_refused(&access, pipeline("sterna.notify KEA").remove(0), "NOPERM");
    }
}

#[test]
fn a_command_with_a_long_key_changes_nothing() {
    for command in variants("k:", &"k".repeat(Limits::KEY_BYTES_MAX + 1)) {
        check_refused_everywhere(&Access::default(), &command, "ERR the key is too long");
    }
}

#[test]
fn a_lower_limit_of_keys_refuses_only_the_commands_that_add_data() {
    let long = Bytes::from("k".repeat(BYTES_MAX + 1));

    for command in variants("k:", str::from_utf8(&long).unwrap()) {
        let effect = find(&command[0]).unwrap().effect;
        if effect == Effect::Write && keys(&command).any(|key| *key == long) {
            check_refused_everywhere(&Access::default(), &command, "ERR the key is too long");
        } else if effect != Effect::None {
            let (reply, _) = evaluate(round(&Access::default(), vec![alone(command.clone())]));
            assert!(!reply.contains("too long"), "{command:?}: {reply}");
        }
    }
}

#[test]
fn a_command_with_a_long_value_or_member_changes_nothing() {
    for command in variants("V", &"v".repeat(BYTES_MAX + 1)) {
        check_refused_everywhere(&Access::default(), &command, "ERR");
    }
}

#[test]
fn a_command_with_a_key_outside_the_prefix_changes_nothing() {
    let mut refused = variants("k:", "bank:a");
    let samples = commands(SAMPLES).into_iter();
    refused.extend(samples.filter(|sample| find(&sample[0]).unwrap().keys == Keys::Keyspace));
    refused.extend(commands("sort k:l by bank:* store k:n"));
    for command in refused {
        check_refused_everywhere(&with_prefix(), &command, "NOPERM");
    }
}

#[test]
fn a_full_disk_refuses_a_transaction_or_script_as_a_whole() {
    let script = pipeline("eval redis.call('publish','c','m')redis.call('incr','k:a') 0").remove(0);
    for statement in [transaction(commands("publish c m|incr k:a")), script] {
        let mut round = round(&Access::default(), vec![statement]);
        round.tasks.remove(0);
        round.is_space_low = true;
        let (reply, effects) = evaluate(round);
        assert!(reply.starts_with('-') && reply.contains("OOM"), "{reply}");
        assert_eq!(effects, Evaluation::default());
    }
}

#[test]
fn a_script_publishes_on_a_shard_channel() {
    let script = pipeline("eval redis.call('spublish','c','m') 0");
    let (_, effects) = evaluate(round(&Access::default(), script));
    let message = (Bytes::from("c"), Bytes::from("m"));
    assert_eq!(
        (effects.published, effects.shard_published),
        (Vec::new(), vec![message])
    );
}

#[test]
fn a_script_may_catch_a_refusal_and_declare_keys_that_it_does_not_use() {
    let statements =
        pipeline("eval redis.pcall('get',KEYS[1])return(redis.call('incr','k:a')) 1 bank:a");
    assert_eq!(evaluate(round(&with_prefix(), statements)).0, ":2|");
}

#[test]
fn the_neighbours_of_a_stopped_script_are_done() {
    let script = "eval redis.call('incr','k:a')string.rep('x',1e9) 0";
    check_refused(
        &Access::default(),
        pipeline(script).remove(0),
        "ERR the script",
    );
}

#[test]
fn a_transaction_with_an_unknown_script_does_not_begin() {
    let unknown = format!("incr k:a|evalsha {} 0", "0".repeat(40));
    check_refused(
        &Access::default(),
        transaction(commands(&unknown)),
        "NOSCRIPT",
    );
    let statements = vec![
        pipeline("script flush").remove(0),
        transaction(commands("eval return(1) 0|evalsha SHA 0")),
    ];
    assert_eq!(
        evaluate(round(&Access::default(), statements)).0,
        "+OK|*2|:1|:1|"
    );
}

#[test]
fn every_write_emits_an_event() {
    let is_write = |sample: &Command| find(&sample[0]).unwrap().is_write();
    let is_silent = |sample: &Command| {
        let mut statements = pipeline(
            "expire k:a 99|hexpire k:h 99 fields 1 f|xreadgroup group g d streams k:x >|sterna.notify EA",
        );
        statements.push(alone(sample.clone()));
        let (_, effects) = evaluate(round(&Access::default(), statements));
        effects.published.is_empty()
    };
    let writes = commands(SAMPLES).into_iter().filter(is_write);
    let silent: Vec<_> = writes.filter(is_silent).map(|it| it[0].clone()).collect();
    assert_eq!(silent, ["flushall", "flushdb", "xack"]);
}

#[test]
fn values_do_not_keep_the_request_buffer_alive() {
    let buffer = Bytes::from(b"SET key value and much more".to_vec());
    let command = [0..3, 4..7, 8..13].map(|word| buffer.slice(word));
    let round = round_of(vec![Task::commands(batch([alone(command.into())]))]);
    let mut evaluator = Evaluator::default();
    assert_eq!(on_empty_store(&mut evaluator, round).writes.len(), 1);
    assert!(buffer.is_unique());
}

/// Evaluates statements with a clock that advances by a millisecond whenever it is read.
fn evaluate_slowly(statements: Vec<Statement>) -> (String, Evaluation) {
    thread_local!(static NOW: Cell<u64> = const { Cell::new(0) });
    let evaluator = Evaluator::with_clock(|| Time(NOW.replace(NOW.get() + 1_000)));
    evaluate_with(evaluator, round(&Access::default(), statements))
}

#[test]
fn a_slow_transaction_is_stopped_without_effect() {
    let run = |count: usize| {
        let text = format!("incr k:own|publish c m{}", "|lcs k:a k:b".repeat(count));
        let mut statements = pipeline("incr k:before");
        statements.push(transaction(commands(&text)));
        let (reply, effects) = evaluate_slowly(statements);
        let has = |key: &str| effects.writes.iter().any(|write| write.key == key);
        (
            reply,
            (has("k:before"), has("k:own"), effects.published.len()),
        )
    };
    assert_eq!(run(4_900).1, (true, true, 1));
    let (reply, effects) = run(5_100);
    assert!(
        reply.starts_with(":1|-EXECABORT") && reply.contains("5 seconds"),
        "{reply:.200}"
    );
    assert_eq!(effects, (true, false, 0));
}

#[test]
fn a_slow_command_is_stopped_without_effect() {
    let (_, unchanged) = evaluate_slowly(Vec::new());
    for (start, repeated) in [
        ("zunionstore k:n 21000", " k:z"),
        ("bitop xor k:n", " k:a"),
        ("pfmerge k:n", " k:p"),
        ("sort k:l store k:n", " get k:*"),
    ] {
        let (reply, effects) =
            evaluate_slowly(pipeline(&[start, &repeated.repeat(21_000)].concat()));
        assert!(reply.contains("20 seconds"), "{start}: {reply}");
        assert_eq!(effects, unchanged);
    }
}

#[test]
fn a_slow_pipeline_gives_other_partitions_their_turn() {
    let (replies, _) = evaluate_slowly(pipeline(&["lcs k:a k:b len"; 500].join("|")));
    assert!(
        (1..=200).contains(&replies.matches(":0|").count()),
        "{replies}"
    );
}

#[test]
fn a_token_for_data_flushes_nothing_and_reads_only_if_it_may() {
    let mut access = Access {
        writes: WriteAccess::Data,
        ..Access::default()
    };
    let returning = commands(
        "bitfield k:a incrby u8 0 0|setbit k:a 0 1|incr k:new|hincrby k:h new 0|zadd k:z xx INCR 0 m",
    );
    for command in commands("flushdb|flushall async|script flush") {
        check_refused_everywhere(&access, &command, "NOPERM");
    }
    for command in [returning.clone(), commands("dbsize|del k:a")].concat() {
        check_allowed_everywhere(&access, &command);
    }

    access.is_write_only = true;
    for command in returning {
        let (reply, _) = evaluate(round(&access, vec![alone(command)]));
        assert!(reply.starts_with("-NOPERM"), "{reply}");
    }
    for command in commands("set k:a v|zadd k:z 1 incr") {
        assert!(acl_check(&access, &command));
    }
}
