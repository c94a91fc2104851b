//! Fuzz targets for the parsers that Redis clients reach. Each mutates examples, and checks that nothing panics, and that time and memory
//! are in proportion to the input. See `docs/internals/testing.md` for longer runs.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use sterna_core::evaluation::{
    Access, CommandBatch, EvalRound, Evaluate as _, Evaluated, RegionRank, Statement, Task,
    TaskOutcome,
};
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, KeyspaceId, Memory, PartitionId, RegionId, Time, glob};
use sterna_evaluator::Evaluator;
use sterna_wire::resp::encode_all;
use tokio::time::Instant;

use crate::redis::connection::parser::Parser;

/// Long enough that quadratic time shows.
const INPUT_BYTES_MAX: usize = 128 << 10;
/// The time limit of an input: a base, and an amount per byte. Tests are not optimised.
const TIME_MAX: (Duration, Duration) = (Duration::from_millis(200), Duration::from_micros(20));
/// The memory limit of an input: a base, and an amount per byte. One byte of MessagePack can become a Lua table.
const MEMORY_MAX: (usize, usize) = (1 << 20, 256);
/// Numbers at the edges of types and limits.
const NUMBERS: &str = "0 -1 1 255 8000 65536 262144 16777216 2147483647 2147483648 -2147483648 4294967295 9223372036854775807 1e999";

/// Two texts, such as a pattern and what it is matched with. Targets that need only one join them.
type Input = [Vec<u8>; 2];

#[test]
fn resp() {
    let examples: &[[&[u8]; 2]] = &[
        [
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
            b"*0\r\n*-1\r\n*1\r\n$0\r\n\r\n",
        ],
        [
            b"SET \"a\\x41\\n\" 'b\\'c' d\r\n",
            b"\nPING\nGET / HTTP/1.1\r\n",
        ],
    ];
    fuzz(examples, |input| {
        let bytes = input.concat();
        for needs_auth in [false, true] {
            let whole = parse(&bytes, INPUT_BYTES_MAX * 2, needs_auth);
            let pieces = parse(&bytes, 1 + bytes.len() / 100, needs_auth);
            // A line that is too long is refused only while its end is missing.
            assert!(whole == pieces || bytes.len() > 64 << 10);
        }
    });
}

/// A hash of the commands and the error, if the bytes arrive in pieces of this size.
fn parse(bytes: &[u8], piece_bytes: usize, needs_auth: bool) -> u64 {
    let (mut parser, mut buffer) = (Parser::default(), BytesMut::new());
    let mut hasher = DefaultHasher::new();
    for piece in bytes.chunks(piece_bytes) {
        buffer.extend(piece);
        while let Some(next) = parser.next(&mut buffer, needs_auth).transpose() {
            match next {
                Ok(command) => {
                    assert!(!command.is_empty());
                    command.hash(&mut hasher);
                }
                Err(error) => {
                    format!("{error:?}").hash(&mut hasher);
                    return hasher.finish();
                }
            }
        }
    }
    hasher.finish()
}

#[test]
fn glob() {
    let examples: &[[&[u8]; 2]] = &[
        [b"*a?[b-d]*[^\\]x]\\**", b"aabcd*e"],
        [b"*[ab]*aab*", b"aaaab"],
    ];
    fuzz(examples, |[pattern, name]| {
        // Time is quadratic in the length of a name, which the limit of keys bounds.
        let name = &name[..name.len().min(8 << 10)];
        let is_match = glob::matches(pattern, name);
        assert!(!is_match || glob::matches(&[b"*", &pattern[..]].concat(), &[b"x", name].concat()));
        let escaped: Vec<u8> = name.iter().flat_map(|byte| [b'\\', *byte]).collect();
        assert!(glob::matches(&escaped, name));
    });
}

#[test]
fn lua_patterns() {
    let script = "local pattern, text = ...
        pcall(string.find, text, pattern) pcall(string.match, text, pattern, -9) pcall(string.gsub, text, pattern, '%1')
        pcall(function() for _ in text:gmatch(pattern) do end end)";
    let examples: &[[&[u8]; 2]] = &[
        [b"^(%w+)%s*=()(.-)%1?$", b"key = value key"],
        [b"%b()%f[%a][^%]a-c]+a*a-b", b"(a(b))word aaaaab"],
    ];
    // A pattern may take exponential time. Then the script must be stopped: with this clock, after 50 ms.
    let mut evaluator = Evaluator::with_clock(|| {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Time(0).after(START.elapsed() * 100)
    });
    fuzz(examples, |input| {
        let reply = eval(&mut evaluator, script, input);
        assert!(
            reply == ":1\r\n" || reply.contains("ran for too long"),
            "{reply}"
        );
    });
}

#[test]
fn cjson() {
    let script = "local is_ok, value = pcall(cjson.decode, table.concat { ... })
        if is_ok then pcall(cjson.encode, value) end pcall(cjson.encode, { ... })";
    let examples: &[[&[u8]; 2]] = &[
        [
            br#"{"a":[1,-2.5e3,true,null,{}],"#,
            br#""b\n":"\u00e9\ud83d\ude00"}"#,
        ],
        [b"[[0x1f,-inf,nan,", b"[], false]]"],
    ];
    fuzz_script(examples, script);
}

#[test]
fn cmsgpack() {
    let script = "local data = table.concat { ... }
        local is_ok, value = pcall(cmsgpack.unpack, data)
        if is_ok then pcall(cmsgpack.pack, value) end
        pcall(cmsgpack.unpack_one, data, #data % 7) pcall(cmsgpack.unpack_limit, data, #data, 1)";
    let examples: &[[&[u8]; 2]] = &[
        [
            b"\x93\x01\xa1a\x82\xc3\xc0\xcd\x01\x00",
            b"\xcb\x7f\xf8\0\0\0\0\0\0\x90\xa0",
        ],
        [
            b"\xdd\0\0\0\x02\x91\xd9\x01a",
            b"\xde\0\x01\xdb\0\0\0\0\xd3\x80\0\0\0\0\0\0\0",
        ],
    ];
    fuzz_script(examples, script);
}

#[test]
fn struct_formats() {
    let script = "local format, data = ...
        pcall(struct.size, format) pcall(struct.pack, format, 1, data, -1, data, 2 ^ 63, data)
        pcall(function() struct.pack(format, struct.unpack(format, data)) end)
        pcall(struct.unpack, format, data, tonumber(data:sub(1, 20):match('-?%d+')))";
    let examples: &[[&[u8]; 2]] = &[
        [
            b">!4bc0 xI3s<dfc2",
            b"\x02ab\0\0\0\0\0\x01text\0 1234567890123456789",
        ],
        [b"i16HlTs", b"3 45678901234567890123456789012345678\0"],
    ];
    fuzz_script(examples, script);
}

fn fuzz_script(examples: &[[&[u8]; 2]], script: &str) {
    let mut evaluator = Evaluator::default();
    fuzz(examples, |input| {
        assert_eq!(eval(&mut evaluator, script, input), ":1\r\n");
    });
}

/// Runs a script with the input as `...`. The reply is 1 if it gets to its end.
fn eval(evaluator: &mut Evaluator, script: &str, input: &Input) -> String {
    let script = format!("(function(...) {script} end)(ARGV[1], ARGV[2]) return 1");
    let command = [b"eval", script.as_bytes(), b"0", &input[0], &input[1]];
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![command.map(Bytes::copy_from_slice).to_vec()],
    };
    let batch = CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [statement].into(),
    };
    let round = EvalRound {
        region: RegionId(1),
        tasks: vec![Task::commands(batch)],
        cluster_version: CLUSTER_VERSION,
        time: KeyTime::default(),
        changed: None,
        applied: 0,
        merged: Vec::new(),
        unmerged: None,
        cancelled: Vec::new(),
        earliest_expiry: sterna_core::Wall(0),
        sweep: None,
        is_single_region: false,
        rank: RegionRank::ALONE,
        has_ordered_lists: true,
        is_space_low: false,
        cache: sterna_core::evaluation::EvictionWork::default(),
        key_bytes_max: 1000,
        value_bytes_max: 1000,
        effects_bytes_max: sterna_core::evaluation::EFFECTS_BYTES_MAX,
    };
    let partition = PartitionId {
        keyspace: KeyspaceId(1),
        index: PartitionId::ONLY,
    };
    let outcome = evaluator.evaluate(partition, 1, round, &Memory::default());
    match &outcome.unwrap().evaluation().unwrap().results[..] {
        [Evaluated::Done(TaskOutcome::Replies(replies))] => {
            String::from_utf8_lossy(&encode_all(replies, 2)).into_owned()
        }
        other => panic!("{other:?}"),
    }
}

/// Gives mutated examples to a target, for `STERNA_FUZZ_SECONDS` or one second.
fn fuzz(examples: &[[&[u8]; 2]], mut target: impl FnMut(&Input)) {
    let variable = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let seed = variable("STERNA_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("seed {seed}");
    let end = Instant::now() + Duration::from_secs(variable("STERNA_FUZZ_SECONDS").unwrap_or(1));
    let mut rng = Rng::with_seed(seed);
    // The first call sets the target up.
    target(&Input::default());
    let mut count = 0;
    while Instant::now() < end {
        let mut input = rng.choice(examples).unwrap().map(<[u8]>::to_vec);
        for _ in 0..rng.usize(1..8) {
            let other = rng.choice(examples).unwrap()[rng.usize(..2)];
            mutate(&mut input[rng.usize(..2)], other, &mut rng);
            let checked = catch_unwind(AssertUnwindSafe(|| check(&input, &mut target)));
            let [first, second] = input
                .each_ref()
                .map(|text| text[..text.len().min(300)].escape_ascii());
            assert!(
                checked.is_ok(),
                "input {count} begins with `{first}` and `{second}`"
            );
            count += 1;
        }
    }
    println!("{count} inputs");
}

fn check(input: &Input, target: &mut impl FnMut(&Input)) {
    let bytes = input[0].len() + input[1].len();
    let time_max = TIME_MAX.0 + TIME_MAX.1 * u32::try_from(bytes).unwrap();
    // A busy machine is not slow every time.
    let is_quick = (0..5).any(|_| {
        let start = Instant::now();
        let memory = allocation_counter::measure(|| target(input)).bytes_max;
        let memory_max = MEMORY_MAX.0 + MEMORY_MAX.1 * bytes;
        assert!(memory <= memory_max as u64, "{bytes} bytes took {memory}");
        start.elapsed() <= time_max
    });
    assert!(is_quick, "{bytes} bytes took more than {time_max:?}");
}

fn mutate(text: &mut Vec<u8>, other: &[u8], rng: &mut Rng) {
    let start = rng.usize(..=text.len());
    let end = text.len().min(start + rng.usize(..5));
    let new = match rng.u8(..32) {
        0..6 => Vec::new(),
        6..12 => (start..end).map(|_| rng.u8(..)).collect(),
        12..16 => {
            let numbers: Vec<&str> = NUMBERS.split(' ').collect();
            rng.choice(numbers).unwrap().into()
        }
        16..18 => vec![rng.choice([0, 0x7f, 0x80, 0xff]).unwrap(); end - start],
        18..28 => other
            .iter()
            .skip(rng.usize(..other.len()))
            .take(rng.usize(1..12))
            .copied()
            .collect(),
        28..31 => text[start..end].repeat(rng.usize(..40)),
        _ => text[start..end].repeat(1 << rng.u8(..17)),
    };
    text.splice(start..end, new);
    text.truncate(INPUT_BYTES_MAX);
}
