//! Limits of scripts, and what they protect.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use sterna_core::evaluation::{
    CommandBatch, EvalRound, Evaluate as _, Evaluated, Evaluation, Statement, Task, TaskOutcome,
};
use sterna_core::{KeyspaceId, Memory, PartitionId, Time};
use sterna_wire::resp::encode_all;

use crate::Evaluator;
use crate::testing::{PARTITION, alone, batch, on_empty_store, round_of};

/// Makes a table with few items, and a length of 671 million.
const GAPS: &str = "local t = 'return { 1, 2, 3, 4' for i = 0, 27 do t = t .. ', [5 * 2 ^ ' .. i .. '] = 1' end \
    t = loadstring(t .. '}')() assert(#t > 1e8)";

/// Evaluates command batches with one command each, on an empty store.
fn evaluate(evaluator: &mut Evaluator, commands: &[&[&str]]) -> Evaluation {
    let pipelines: Vec<_> = commands.chunks(1).collect();
    evaluate_pipelines(evaluator, &pipelines)
}

fn evaluate_pipelines(evaluator: &mut Evaluator, pipelines: &[&[&[&str]]]) -> Evaluation {
    let argument = |text: &&str| Bytes::copy_from_slice(text.as_bytes());
    let statement = |command: &&[&str]| alone(command.iter().map(argument).collect());
    let batches = pipelines.iter().map(|commands| CommandBatch {
        may_wait: true,
        ..batch(commands.iter().map(statement))
    });
    let round = EvalRound {
        key_bytes_max: 1000,
        value_bytes_max: 1 << 26,
        ..round_of(batches.map(Task::commands).collect())
    };
    on_empty_store(evaluator, round)
}

/// The reply to each command.
fn replies(evaluation: &Evaluation) -> Vec<String> {
    let results = evaluation.results.iter().map(|result| match result {
        Evaluated::Done(TaskOutcome::Replies(replies)) => {
            String::from_utf8_lossy(&encode_all(replies, 2)).into_owned()
        }
        other => panic!("{other:?}"),
    });
    results.collect()
}

fn eval(script: &str) -> String {
    replies(&evaluate(
        &mut Evaluator::default(),
        &[&["eval", script, "0"]],
    ))
    .remove(0)
}

/// Runs a script that must be stopped, after and before commands that must not be affected.
fn check_stopped(script: &str, reason: &str) {
    let script = format!("redis.call('set', 'a', 'script') {script}");
    let evaluation = evaluate(
        &mut Evaluator::default(),
        &[
            &["set", "a", "before"],
            &["eval", &script, "0"],
            &["get", "a"],
            &["eval", "return 1", "0"],
        ],
    );
    let replies = replies(&evaluation);
    assert!(
        replies[1].starts_with("-ERR the ") && replies[1].contains(reason),
        "{replies:?}"
    );
    assert_eq!(replies[2..], ["$6\r\nbefore\r\n", ":1\r\n"]);
    assert_eq!(evaluation.writes.len(), 1);
}

#[test]
fn endless_scripts_are_stopped_without_effect() {
    let reason = "ran for too long";
    check_stopped("while true do end", reason);
    check_stopped(
        "while true do pcall(function() while true do end end) end",
        reason,
    );
    check_stopped(
        "while true do xpcall(error, function() while true do end end) end",
        reason,
    );
    let inner = "coroutine.resume(coroutine.create(function() while true do end end))";
    check_stopped(&format!("while true do {inner} end"), reason);
    check_stopped("while true do redis.pcall('get', 'a') end", reason);
    let short = "local function f(n) for i = 1, n do coroutine.wrap(f)(n - 1) end end f(20)";
    check_stopped(short, reason);
}

#[test]
fn a_script_with_few_but_slow_instructions_is_stopped() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut evaluator = Evaluator::with_clock(|| Time(NOW.fetch_add(1_000_000, Ordering::Relaxed)));
    let slow = "for n = 1, 10 do redis.call('incr', 'a') end";
    evaluate(&mut evaluator, &[&["script", "flush"]]);
    let quick = ["eval", "return redis.call('incr', 'a')", "0"];
    // The round ends with it.
    let stopped = replies(&evaluate(&mut evaluator, &[&["eval", slow, "0"], &quick]));
    assert!(
        matches!(&stopped[..], [reply] if reply.contains("ran for too long")),
        "{stopped:?}"
    );
    assert_eq!(replies(&evaluate(&mut evaluator, &[&quick])), [":1\r\n"]);
}

#[test]
fn slow_scripts_of_a_pipeline_take_a_round_each() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut evaluator = Evaluator::with_clock(|| Time(NOW.fetch_add(1_000_000, Ordering::Relaxed)));
    let quick: &[&str] = &["eval", "return redis.call('incr', 'a')", "0"];
    let evaluation = evaluate_pipelines(&mut evaluator, &[&[quick; 30]]);
    assert_eq!(replies(&evaluation), [":1\r\n"]);
}

#[test]
fn the_scripts_of_a_transaction_share_their_time() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut evaluator = Evaluator::with_clock(|| Time(NOW.fetch_add(1_000_000, Ordering::Relaxed)));
    let quick = ["eval", "return redis.call('incr', 'a')", "0"].map(Bytes::from);
    let transaction = Statement {
        database: 0,
        watched: Some(Vec::new()),
        commands: vec![quick.to_vec(); 30],
    };

    let round = round_of(vec![Task::commands(batch([transaction]))]);
    let evaluation = on_empty_store(&mut evaluator, round);

    let reply = replies(&evaluation).remove(0);
    assert!(reply.contains("time limit of 5 seconds"), "{reply}");
    assert!(evaluation.writes.is_empty());
}

#[test]
fn scripts_that_take_too_much_memory_are_stopped_without_effect() {
    let reason = "64 MiB of memory";
    check_stopped(
        "local text = 'x' while true do text = text .. text end",
        reason,
    );
    check_stopped("while true do pcall(string.rep, 'x', 1e9) end", reason);
    let slots =
        "local all, text = {}, '[' .. ('[],'):rep(1e4) .. '1]' for i = 1, 1000 do all[i] = 0 end";
    let decode = "for i = 1, 1000 do all[i] = cjson.decode(text) end";
    check_stopped(&format!("{slots} {decode}"), reason);
    check_stopped(
        "local all = {} while true do all[#all + 1] = {} end",
        reason,
    );
    check_stopped(
        "local all = {} while true do all[#all + 1] = redis.call('echo', ('x'):rep(1e6) .. #all) end",
        reason,
    );
}

#[test]
fn scripts_that_change_too_much_are_stopped_without_effect() {
    check_stopped(
        "for key = 1, 100 do redis.call('set', key, ('x'):rep(1e6)) end",
        "too much at once",
    );
}

#[test]
fn a_script_leaves_nothing_for_the_next_one() {
    let mut evaluator = Evaluator::default();
    for change in [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "string.x = 1",
        "table.insert(string, 1)",
        "table.insert(string, 1, 1) while true do end",
        "table.insert(string, 1) string.rep('x', 1e9)",
        "getmetatable('').__index.x = 1",
        "setmetatable(_G, {})",
        "cjson.encode_number_precision(3)",
        "collectgarbage('stop')",
        "KEYS.x = 1",
    ] {
        let check = "return { tostring(string.x), tostring(string[1]), tostring(rawget(_G, 'x')), cjson.encode(0.12345), tostring(KEYS.x) }";
        let evaluation = evaluate(
            &mut evaluator,
            &[&["eval", change, "0"], &["eval", check, "0"]],
        );
        let expected =
            "*5\r\n$3\r\nnil\r\n$3\r\nnil\r\n$3\r\nnil\r\n$7\r\n0.12345\r\n$3\r\nnil\r\n";
        assert_eq!(replies(&evaluation)[1], expected, "after {change}");
    }
}

#[test]
fn small_values_that_mean_much_work_are_stopped() {
    let long = "local t, s = {}, ('x'):rep(1e6) for i = 1, 3000 do t[i] = s end";
    for call in [
        "t",
        "cjson.encode(t)",
        "cmsgpack.pack(t)",
        "struct.pack(('s'):rep(3000), unpack(t))",
        "redis.call('del', unpack(t))",
        "s:gsub('.', s)",
        "math.max(unpack(t))",
        "string.format(('%d'):rep(3000), unpack(t))",
        "cjson.encode(('\\1'):rep(1e6):rep(12))",
    ] {
        check_stopped(&format!("{long} return {call}"), "64 MiB of memory");
    }
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut evaluator = Evaluator::with_clock(|| Time(NOW.fetch_add(100_000, Ordering::Relaxed)));
    let circle = "local t = {} for i = 1, 8 do t[i] = t end";
    for call in [
        "t",
        "cmsgpack.pack(t)",
        "('a'):rep(40):find(('a*'):rep(20) .. 'b')",
    ] {
        let script = format!("{circle} return {call}");
        let replies = replies(&evaluate(&mut evaluator, &[&["eval", &script, "0"]]));
        assert!(
            replies[0].contains("ran for too long"),
            "{call}: {replies:?}"
        );
    }
}

#[test]
fn numbers_out_of_range_are_refused() {
    for (call, reason) in [
        ("unpack({}, 2^31, 2^31 - 0.5)", "too many results"),
        ("unpack({}, -2^31, -2^31)", "too many results"),
        ("unpack({}, 0, 2^31 - 1)", "too many results"),
        ("unpack({}, '2147483648', 1)", "too many results"),
        ("unpack({}, 0 / 0, 1)", "too many results"),
        ("unpack(t)", "too many results"),
        ("unpack({}, 'a')", "#2 to 'unpack' (number expected"),
        ("string.rep('', 2^31)", "out of range"),
        ("string.rep('', {})", "#2 to 'rep' (number expected"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("table.insert({}, -2e9, 1)", "out of bounds"),
        ("table.insert({}, 2^32, 1)", "out of bounds"),
        ("table.insert(t, 1, 1)", "out of bounds"),
        ("table.insert({})", "wrong number of arguments"),
        ("table.remove(t, 1)", "out of bounds"),
        ("table.sort(t, rawequal)", "array too big"),
        ("string.format('%d')", "#2 to 'format' (no value)"),
    ] {
        let reply = eval(&format!("{GAPS} {call}"));
        let is_refused = reply.starts_with("-ERR user_script:1: ") && reply.contains(reason);
        assert!(is_refused, "{call}: {reply}");
    }
}

#[test]
fn wrapped_functions_answer_as_those_of_lua() {
    for call in [
        "unpack(t, 1.9, '2.9')",
        "unpack(t, -0.5, 0.5)",
        "unpack(t, 2^31 - 1, 1)",
        "unpack(t, nil, 2)",
        "('ab'):rep(2.5), ('a'):rep(-1), string.rep(1, '2'), (''):rep(1e6)",
        "table.insert(t, 4), table.insert(t, 1, nil), table.insert(t, '2', 5), table.insert(t, nil)",
        "table.insert(t, -1, 4), table.insert(t, 9, 4)",
        "table.remove(t, 1.5), table.remove(t), table.remove(t, 7)",
        "table.sort(t)",
        "table.insert(t, -0.5), table.insert(t, 1 / 0), table.sort(t)",
        "(function() t = { 'b', 'a\\0b', '10', 'B', '', '9', 'a' } table.sort(t) end)()",
        "table.insert(t, '2'), (pcall(table.sort, t))",
        "table.sort(t, function(a, b) return a > b end)",
        "math.max(1, 2, 3, 4, 5, 6, 7, 8, '9'), math.min(2, 1), string.char(65), ('%s'):format(1)",
        "loadstring('return 1' .. (' + 1'):rep(5000))(), loadstring('')(), loadstring('x', 'a\\0b')",
        "loadstring('x')",
        "t[-2^31], rawget(t, -2^31), pcall(next, t, -2^31)",
    ] {
        let script = format!(
            "local function show(...) local text = '' for i = 1, select('#', ...) do text = text .. tostring((select(i, ...))) .. ' ' end
            return text end local t = {{ 3, 1, 2 }} return show({call}) .. show(t[-1], t[0], t[1], t[2], t[3], t[4], t[5], t[9])"
        );
        let expected: String = mlua::Lua::new().load(&script).eval().unwrap();
        assert_eq!(eval(&script).lines().nth(1), Some(&*expected), "{call}");
    }
    assert_eq!(eval("return #(''):rep(2^31 - 2)"), ":0\r\n");
}

#[test]
fn pcall_returns_many_values() {
    let script = "return select('#', pcall(string.byte, ('a'):rep(100), 1, -1))";
    assert_eq!(eval(script), ":101\r\n");
}

#[test]
fn a_million_numbers_are_sorted() {
    let script = "local t = {} for i = 1, 1e6 do t[i] = i * 7919 % 1e6 end table.sort(t)
        for i = 1, 1e6 do if t[i] ~= i - 1 then return i end end return 0";
    assert_eq!(eval(script), ":0\r\n");
}

/// Each look at this clock takes a tenth of a second, and none of the scripts has 5,000 instructions of its own.
#[test]
fn slow_calls_look_at_the_clock() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    let mut evaluator = Evaluator::with_clock(|| Time(NOW.fetch_add(100_000, Ordering::Relaxed)));
    let numbers = "local t = cjson.decode('[' .. ('1,'):rep(3000) .. '1]')";
    let long = "local s = (' '):rep(1e4):rep(1e3) .. 1";
    for script in [
        format!("{long} for i = 1, 200 do s:reverse() end"),
        format!("{long} bit.bor({}s)", "s, ".repeat(100)),
        format!("{numbers} for i = 1, 60 do table.insert(t, 1, 1) end"),
        format!("{numbers} for i = 1, 60 do table.remove(t, 1) end"),
        format!("{numbers} for i = 1, 20 do table.sort(t) end"),
        format!("{long} table.sort {{ {} }}", "s, ".repeat(100)),
        format!("{GAPS} table.foreachi(t, coroutine.running)"),
        "cjson.decode('[' .. ('\"a\",'):rep(1e5) .. '1]')".to_owned(),
        "loadstring(('x = 1 '):rep(1e5))".to_owned(),
        "do end ".repeat(100_000),
    ] {
        let replies = replies(&evaluate(&mut evaluator, &[&["eval", &script, "0"]]));
        assert!(
            replies[0].contains("ran for too long"),
            "{script:.200}: {replies:?}"
        );
    }
}

#[test]
fn the_memory_of_a_stopped_script_is_freed() {
    let fill = "for i = 1, 1000 do ARGV[i] = ('x'):rep(1e3):rep(1e3) .. i end";
    let next = "return #('x'):rep(1e3):rep(5e3)";
    let commands: [&[&str]; 3] = [
        &["eval", next, "0"],
        &["eval", fill, "0"],
        &["eval", next, "0"],
    ];
    let replies = replies(&evaluate(&mut Evaluator::default(), &commands));
    assert!(replies[1].contains("64 MiB of memory"), "{replies:?}");
    assert_eq!(replies[2], ":5000000\r\n");
}

#[test]
fn the_library_os_has_only_a_clock() {
    let script = "return os.clock() >= 0 and os.execute == nil and os.getenv == nil";
    assert_eq!(eval(script), ":1\r\n");
}

/// Tests have checks for overflows, so one would be a panic.
#[test]
fn no_arguments_make_a_library_panic() {
    let script = "
        local values = { 0, -1, 2 ^ 31, -2 ^ 31, 2 ^ 63, -2 ^ 63, 1 / 0, 0 / 0, '', 'b', 'c0', '!16i32s', '%f[', '\\221\\255', { 1 } }
        local count = 0
        for name in ARGV[2]:gmatch('%S+') do
          for _, a in ipairs(values) do for _, b in ipairs(values) do for _, c in ipairs(values) do
            pcall(_G[ARGV[1]][name], a, b, c)
          end end end
          count = count + 1
        end
        return count";
    for (library, names) in [
        ("struct", "pack unpack size"),
        ("cmsgpack", "pack unpack unpack_one unpack_limit"),
        ("cjson", "encode_sparse_array encode_max_depth"),
        ("bit", "tohex lshift arshift rol band"),
        ("math", "random randomseed"),
        ("string", "find match gsub rep sub byte char format"),
        ("table", "insert remove concat sort"),
        ("_G", "unpack select tonumber loadstring"),
    ] {
        let command = ["eval", script, "0", library, names];
        let replies = replies(&evaluate(&mut Evaluator::default(), &[&command]));
        assert_eq!(replies, [format!(":{}\r\n", names.split(' ').count())]);
    }
}

#[test]
fn searches_keep_their_place_and_pass_errors_on() {
    let words = "local all = {} for a, b in ('k=1, l=2'):gmatch('(%a)=(%d)') do all[#all + 1] = a .. b end return table.concat(all)";
    assert_eq!(eval(words), "$4\r\nk1l2\r\n");
    let failing = "return select(2, pcall(string.gsub, 'a', 'a', function() error('mine', 0) end))";
    assert_eq!(eval(failing), "$4\r\nmine\r\n");
    let refusing = "('a'):gsub('a', function() error(redis.error_reply('LIMIT reached')) end)";
    assert!(eval(refusing).starts_with("-LIMIT reached"));
}

#[test]
fn many_known_scripts_leave_room_for_arguments() {
    let mut evaluator = Evaluator::default();
    for number in 0..2000 {
        evaluate(
            &mut evaluator,
            &[&["script", "load", &format!("return {number}")]],
        );
    }
    let script = "local t = {} for i = 1, 7000 do t[i] = 'k' .. i end return redis.call('exists', unpack(t))";
    assert_eq!(
        replies(&evaluate(&mut evaluator, &[&["eval", script, "0"]])),
        [":0\r\n"]
    );
}

#[test]
fn a_reply_that_is_too_long_is_not_encoded() {
    // The round takes the next statement after a value of this size. The reply would have 20 GB.
    let value = "x".repeat(100_000);
    let mut get = vec!["k"; 200_000];
    get[0] = "mget";
    let pipeline: [&[&str]; 2] = [&["set", "k", &value], &get];
    let evaluation = evaluate_pipelines(&mut Evaluator::default(), &[&pipeline]);
    assert!(replies(&evaluation)[0].contains("more than 14 MiB"));
}

#[test]
fn compiled_code_is_refused() {
    for load in [
        "loadstring(code)",
        "load(function() local part = code code = nil return part end)",
    ] {
        let script = format!("local code = string.dump(function() end) return tostring({load})");
        assert_eq!(eval(&script), "$3\r\nnil\r\n");
    }
}

#[test]
fn deep_values_do_not_overflow_the_stack() {
    let json = "return #cjson.encode(cjson.decode(('['):rep(1000) .. '1' .. (']'):rep(1000)))";
    assert_eq!(eval(json), ":2001\r\n");
    let packed = "return type(cmsgpack.unpack(('\\145'):rep(400) .. '\\1'))";
    assert_eq!(eval(packed), "$5\r\ntable\r\n");
    let reply = "local value = 1 for _ = 1, 100000 do value = { value } end return value";
    assert!(eval(reply).ends_with("-ERR reached lua stack limit\r\n"));
}

#[test]
fn old_scripts_are_forgotten() {
    let mut evaluator = Evaluator::default();
    let load = |evaluator: &mut Evaluator, number: usize| {
        let script = format!("return {number} --{}", "x".repeat(1 << 20));
        let reply = replies(&evaluate(evaluator, &[&["script", "load", &script]])).remove(0);
        reply.lines().nth(1).unwrap().to_owned()
    };
    let first = load(&mut evaluator, 0);
    let last = (1..20)
        .map(|number| load(&mut evaluator, number))
        .last()
        .unwrap();
    let evaluation = evaluate(&mut evaluator, &[&["script", "exists", &first, &last]]);
    assert_eq!(replies(&evaluation), ["*2\r\n:0\r\n:1\r\n"]);
}

/// Each error that passes through Rust leaves a traceback in the memory of Lua.
#[test]
fn a_script_is_stopped_without_an_error_for_each_level_of_the_stack() {
    let mut evaluator = Evaluator::default();
    let sandbox = evaluator
        .scripts
        .entry(PARTITION.keyspace)
        .or_default()
        .sandbox()
        .unwrap();
    sandbox.lua.gc_stop();
    for script in [
        "while true do end",
        "xpcall(function() while true do end end, tostring)",
    ] {
        let before = sandbox.lua.used_memory();
        let reply = replies(&evaluate(&mut evaluator, &[&["EVAL", script, "0"]]));
        assert!(reply[0].contains("ran for too long"), "{reply:?}");
        let garbage = sandbox.lua.used_memory() - before;
        assert!(garbage < 20_000, "{script}: {garbage}");
    }
}

#[test]
fn a_script_reads_info() {
    let field = |sections: &str, name: &str| {
        let reply = eval(&format!(
            "return redis.call('INFO'{sections}):match('{name}:(%S+)')"
        ));
        reply.lines().nth(1).map(str::to_owned).unwrap_or_default()
    };
    assert_eq!(field("", "redis_version"), "7.4.0");
    assert_eq!(field(", 'all'", "maxmemory_policy"), "noeviction");
    assert_eq!(field(", 'server', 'Replication'", "role"), "master");
    assert_eq!(field(", 'server'", "role"), "");
}

#[test]
fn keyspaces_share_no_scripts() {
    let mut evaluator = Evaluator::default();
    let mut script = |keyspace, words: &str| {
        let command = format!("script {words}");
        let command = command
            .split(' ')
            .map(|word| word.to_owned().into())
            .collect();
        let round = round_of(vec![Task::commands(batch([alone(command)]))]);
        let partition = PartitionId {
            keyspace: KeyspaceId(keyspace),
            ..PARTITION
        };
        let outcome = evaluator.evaluate(partition, 1, round, &Memory::default());
        replies(&outcome.unwrap().evaluation().unwrap())[0]
            .lines()
            .last()
            .unwrap()
            .to_owned()
    };
    let exists = format!("exists {}", script(1, "load return(1)"));
    assert_eq!(script(2, &exists), ":0");
    assert_eq!(script(2, "flush"), "+OK");
    assert_eq!(script(1, &exists), ":1");
}
