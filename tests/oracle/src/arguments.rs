//! The arguments of commands, by kind. There are few of each, so that the commands meet.

use fastrand::Rng;

/// One kind of argument. Its name stands in `commands.txt`.
struct Kind {
    name: &'static str,
    usual: Usual,
    /// Wrong or strange ones.
    rare: &'static [&'static [u8]],
}

/// What an argument is most of the time.
enum Usual {
    Words(&'static [&'static [u8]]),
    /// A number from the first to the last.
    Numbers(i64, i64),
    /// A number in this range, with six decimal places.
    Decimals(i64, i64),
}

use Usual::{Decimals, Numbers, Words};

const EVERY_KEY: &[&[u8]] = &[
    b"s1",
    b"s2",
    b"s3",
    b"h1",
    b"h2",
    b"u1",
    b"u2",
    b"u3",
    b"z1",
    b"z2",
    b"z3",
    b"l1",
    b"l2",
    b"x1",
    b"none",
    b"\x00\x7f\r\n",
];

const NOT_NUMBERS: &[&[u8]] = &[
    b"",
    b"abc",
    b" 1",
    b"1 ",
    b"+1",
    b"01",
    b"-0",
    b"1.5",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775808",
];

/// Ids in streams. None is too large for 64 bits: after one, `SORT` of Redis may refuse all numbers.
const ENTRIES: &[&[u8]] = &[
    b"",
    b"-",
    b"+",
    b"(",
    b"(-",
    b"(0",
    b"0-0",
    b"0-*",
    b"*-1",
    b"5-",
    b"-5",
    b"5-1-1",
    b"5--1",
    b"05-01",
    b" 5-1",
    b"abc",
    b"$",
    b">",
    b"7-18446744073709551615",
    b"(18446744073709551615-18446744073709551615",
];

/// Times to expiry are far away, so that no key expires on one server only.
const BAD_TIMES: &[&[u8]] = &[
    b"0",
    b"-1",
    b"abc",
    b"",
    b"1.5",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775",
    b"9999999999999999999",
];

const KINDS: &[Kind] = &[
    Kind {
        name: "key",
        usual: Words(EVERY_KEY),
        rare: EVERY_KEY,
    },
    Kind {
        name: "string",
        usual: Words(&[b"s1", b"s2", b"s3"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "number",
        usual: Words(&[b"n1", b"n2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "numbers",
        usual: Words(&[b"l3"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "related",
        usual: Words(&[b"n*", b"s*", b"h1->*", b"#", b"none*"]),
        rare: &[b"nosort", b"", b"*", b"h1->f1", b"n1"],
    },
    Kind {
        name: "bits",
        usual: Words(&[b"u8", b"i8", b"u1", b"i5", b"u16", b"i64", b"u63"]),
        rare: &[b"u64", b"i65", b"i0", b"u", b"8", b"", b"x8", b"U8"],
    },
    Kind {
        name: "known-script",
        usual: Words(&[b"return redis.call('GET', KEYS[1])"]),
        rare: &[b"return 1"],
    },
    Kind {
        name: "hash",
        usual: Words(&[b"h1", b"h2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "set",
        usual: Words(&[b"u1", b"u2", b"u3"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "zset",
        usual: Words(&[b"z1", b"z2", b"z3"]),
        rare: EVERY_KEY,
    },
    // All scores are equal: otherwise the results of a range of members are not defined.
    Kind {
        name: "equal-zset",
        usual: Words(&[b"equal"]),
        rare: &[b"never"],
    },
    Kind {
        name: "list",
        usual: Words(&[b"l1", b"l2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "stream",
        usual: Words(&[b"x1", b"x2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "new-entry",
        usual: Words(&[b"1-*", b"2-*", b"3-*", b"5-*", b"5-*", b"5-*", b"3-3", b"4"]),
        rare: ENTRIES,
    },
    Kind {
        name: "entry",
        usual: Words(&[
            b"0", b"1-0", b"1-1", b"2-0", b"2-1", b"3", b"5", b"5-1", b"5-2", b"5-3", b"5-4",
            b"5-5", b"5-6", b"5-7",
        ]),
        rare: ENTRIES,
    },
    Kind {
        name: "entry-bound",
        usual: Words(&[
            b"-", b"+", b"-", b"+", b"1", b"2", b"(2-1", b"5", b"(5-1", b"5-5",
        ]),
        rare: ENTRIES,
    },
    Kind {
        name: "grouped",
        usual: Words(&[b"x1", b"x1", b"x1", b"x1", b"x1", b"x1", b"x1", b"x2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "group",
        usual: Words(&[b"g1", b"g1", b"g1", b"g1", b"g1", b"g2"]),
        rare: &[b"", b"G1", b"\x00\xff"],
    },
    Kind {
        name: "consumer",
        usual: Words(&[b"c1", b"c2", b"c3"]),
        rare: &[b"", b"C1", b"\x00\xff"],
    },
    Kind {
        name: "unread",
        usual: Words(&[b">"]),
        rare: ENTRIES,
    },
    // In milliseconds. An entry was delivered a moment ago, or was claimed with `long-ago`.
    Kind {
        name: "idle",
        usual: Words(&[b"0", b"0", b"3600000"]),
        rare: &[b"-1", b"abc", b""],
    },
    Kind {
        name: "long-ago",
        usual: Numbers(7_200_000, 100_000_000),
        rare: &[b"0", b"-1", b"abc", b"", b"9999999999999"],
    },
    Kind {
        name: "hyperloglog",
        usual: Words(&[b"p1", b"p2", b"p3"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "visitor",
        usual: Numbers(0, 200),
        rare: NOT_NUMBERS,
    },
    Kind {
        name: "places",
        usual: Words(&[b"geo1", b"geo1", b"geo2"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "longitude",
        usual: Decimals(12, 15),
        rare: &[
            b"180", b"-180", b"179.9", b"-179.9", b"0", b"181", b"abc", b"", b"nan", b"inf",
        ],
    },
    Kind {
        name: "latitude",
        usual: Decimals(37, 39),
        rare: &[
            b"85.05112878",
            b"-85.05112878",
            b"84",
            b"-70",
            b"0",
            b"86",
            b"abc",
            b"",
        ],
    },
    Kind {
        name: "distance",
        usual: Words(&[b"50", b"100", b"150.5", b"300", b"1000", b"200000"]),
        rare: &[b"0", b"-1", b"abc", b"", b"1e9", b"inf"],
    },
    Kind {
        name: "unit",
        usual: Words(&[b"km", b"km", b"KM", b"mi", b"m", b"ft"]),
        rare: &[b"yd", b""],
    },
    Kind {
        name: "payload",
        usual: Words(PAYLOADS),
        rare: BAD_PAYLOADS,
    },
    Kind {
        name: "copy-script",
        usual: Words(&[b"local dump = redis.call('DUMP', KEYS[1]) \
            return dump and redis.call('RESTORE', KEYS[2], 0, dump, unpack(ARGV))"]),
        rare: &[b"return type(redis.call('DUMP', KEYS[1]))"],
    },
    Kind {
        name: "names",
        usual: Words(&[b"geo*", b"x*", b"pf[acm]*", b"?et", b"H*ALL"]),
        rare: &[b"", b"none"],
    },
    Kind {
        name: "sorted",
        usual: Words(&[b"z1", b"z2", b"z3", b"u1"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "sortable",
        usual: Words(&[b"l1", b"l2", b"u1", b"z1"]),
        rare: EVERY_KEY,
    },
    Kind {
        name: "value",
        usual: Words(&[
            b"a",
            b"b",
            b"1",
            b"10",
            b"-5",
            b"3.5",
            b"Hello World",
            b"",
            b"\x00\x01\xff\r\n",
            b"aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffgggggggggg",
        ]),
        rare: NOT_NUMBERS,
    },
    Kind {
        name: "field",
        usual: Words(&[b"f1", b"f2", b"f3", b"f4", b"5"]),
        rare: &[
            b"",
            b"F1",
            b"\x00\xff",
            b"a longer name of a field, with more than 64 bytes: no small hash",
        ],
    },
    Kind {
        name: "member",
        usual: Words(&[b"a", b"b", b"c", b"d", b"1", b"2", b"10"]),
        rare: &[
            b"",
            b"A",
            b"-1",
            b"01",
            b"1.0",
            b"\x00\xff",
            b"a longer name of a member, with more than 64 bytes: no small set ...",
        ],
    },
    // Too large numbers are left out: after one, `SORT` of Redis may refuse all others.
    Kind {
        name: "score",
        usual: Words(&[b"1", b"2", b"3", b"2.5", b"-1", b"0", b"1e3", b"0.1"]),
        rare: &[
            b"inf",
            b"-inf",
            b"+Inf",
            b"infinity",
            b"nan",
            b"abc",
            b"",
            b" 1",
            b"1 ",
            b"+5",
            b"-0",
            b"1e-7",
            b"1e17",
            b"1e22",
            b"123456789.123456789",
            b"9007199254740993",
            b"3.0000000000000001",
            b".5",
            b"5.",
        ],
    },
    Kind {
        name: "weight",
        usual: Words(&[b"1", b"2", b"0.5", b"-1", b"0"]),
        rare: &[b"inf", b"-inf", b"abc", b"nan", b""],
    },
    Kind {
        name: "float",
        usual: Words(&[b"1", b"0.5", b"-2.25", b"10", b"1e2"]),
        rare: &[
            b"0.1", b"inf", b"-inf", b"nan", b"abc", b"", b" 1", b"1 ", b"1e20", b"1e-5", b"0",
        ],
    },
    Kind {
        name: "bound",
        usual: Words(&[
            b"-inf", b"+inf", b"0", b"1", b"2", b"(1", b"(2", b"(3", b"3", b"5",
        ]),
        rare: &[
            b"inf", b"(inf", b"(-inf", b"abc", b"", b"(", b"nan", b"[1", b"2.5", b"1e3",
        ],
    },
    Kind {
        name: "lex",
        usual: Words(&[b"-", b"+", b"[a", b"(a", b"[b", b"(c", b"[d", b"[2"]),
        rare: &[b"a", b"", b"[", b"(", b"-a", b"+a", b"[\xff"],
    },
    Kind {
        name: "integer",
        usual: Numbers(-3, 5),
        rare: NOT_NUMBERS,
    },
    Kind {
        name: "index",
        usual: Numbers(-5, 5),
        rare: NOT_NUMBERS,
    },
    Kind {
        name: "count",
        usual: Numbers(0, 4),
        rare: &[b"-1", b"-3", b"abc", b"", b"1.5", b"9223372036854775808"],
    },
    Kind {
        name: "offset",
        usual: Numbers(0, 40),
        rare: &[b"-1", b"abc", b"", b"1.5", b"9223372036854775808"],
    },
    Kind {
        name: "seconds",
        usual: Numbers(10_000, 100_000_000),
        rare: BAD_TIMES,
    },
    Kind {
        name: "millis",
        usual: Numbers(10_000_000, 100_000_000_000),
        rare: BAD_TIMES,
    },
    // Not the highest integer: in `RESTORE` of Redis it overflows.
    Kind {
        name: "lifetime",
        usual: Numbers(10_000_000, 100_000_000_000),
        rare: &[b"-1", b"abc", b"", b"1.5"],
    },
    Kind {
        name: "date",
        usual: Numbers(4_000_000_000, 5_000_000_000),
        rare: BAD_TIMES,
    },
    Kind {
        name: "milli-date",
        usual: Numbers(4_000_000_000_000, 5_000_000_000_000),
        rare: BAD_TIMES,
    },
    Kind {
        name: "wait",
        usual: Words(&[b"0.01"]),
        rare: &[b"-1", b"abc", b"", b"nan", b"inf"],
    },
    Kind {
        name: "wait-millis",
        usual: Words(&[b"10"]),
        // Not the highest integer: we refuse it, and in Redis it overflows, so that the command never ends.
        rare: &[b"-1", b"abc", b"", b"1.5"],
    },
    Kind {
        name: "database",
        usual: Numbers(0, 2),
        rare: &[b"-1", b"16", b"abc", b"", b"99999999999"],
    },
    Kind {
        name: "pattern",
        usual: Words(&[b"*", b"?1", b"s*", b"[a-s]*", b"f?", b"*1*", b"a"]),
        rare: &[
            b"", b"[^s]?", b"\\*", b"[s", b"[z-a]?", b"**1", b"S1", b"s[12]", b"\\", b"?",
        ],
    },
    Kind {
        name: "type",
        usual: Words(&[b"string", b"hash", b"set", b"zset", b"list", b"stream"]),
        rare: &[b"STRING", b"module"],
    },
    Kind {
        name: "call",
        usual: Words(&[
            b"return redis.call(unpack(ARGV))",
            b"return redis.pcall(unpack(ARGV))",
        ]),
        rare: &[b"redis.setresp(3) return redis.call(unpack(ARGV))"],
    },
    Kind {
        name: "script",
        usual: Words(SCRIPTS),
        rare: BAD_SCRIPTS,
    },
    Kind {
        name: "digest",
        usual: Words(&[
            b"d3c21d0c2b9ca22f82737626a27bcaf5d288f99f",
            b"D3C21D0C2B9CA22F82737626A27BCAF5D288F99F",
        ]),
        rare: &[b"", b"abc", b"0000000000000000000000000000000000000000"],
    },
];

/// What `DUMP` of Redis 7.0 returns for three strings, a hash, two sets, a sorted set, a list, and a stream with a group.
/// That has no consumer, because `RESTORE` does not keep when one was last seen.
const PAYLOADS: &[&[u8]] = &[
    b"\0\x05Hello\x0a\0\xbc\xc9\xf7\xe8\x3d\x05\xff\x83",
    b"\0\xc1\xe8\x03\x0a\0\x89\xd1G\x8e\xba\xc4\xb7d",
    b"\0\xc3\x09\x3c\x01aa\xe0\x2f\0\x01aa\x0a\0\xa6\x7e\x08\xb2\x17\xd0\x97\x80",
    b"\x10\x14\x14\0\0\0\x04\0\x82f1\x03\x81a\x02\x82f2\x03\x0a\x01\xff\x0a\0\x5dco\xde\x25\x09\x1b\x8b",
    b"\x0b\x0e\x02\0\0\0\x03\0\0\0\x01\0\x02\0\x0a\0\x0a\0\x3f4\xb0o\x5f\xdc\xc3\x5d",
    b"\x02\x02\x01b\x01a\x0a\0u\xd9\x9d\x83\x5e\xf8\x5fe",
    b"\x11\x14\x14\0\0\0\x04\0\x81a\x02\x01\x01\x81b\x02\x832\x2e5\x04\xff\x0a\0\xd4Ln\xa4\xf6D\xd9\xd7",
    b"\x12\x01\x02\x0f\x0f\0\0\0\x03\0\x81a\x02\x01\x01\x81b\x02\xff\x0a\0\x90C\xa3L\xeb\x8e\x1b\x1c",
    b"\x13\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\x3a\x3a\0\0\0\x16\0\x02\x01\x01\x01\x01\x01\x82f1\x03\0\x01\x02\x01\0\x01\0\x01\x81a\x02\x04\x01\0\x01\x01\x01\0\x01\x01\x01\x82f2\x03\x01\x01\x06\x01\x03\x01\x02\x01\xdf\xff\x02\x81b\x02\x04\x01\xff\x02\x03\0\x01\x01\x03\0\x03\x01\x02g1\x01\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0\x0a\0i\x9cE\x3d\x0f\x7b\x9dq",
];

/// Empty, cut, with a changed byte, and of a version that does not exist.
const BAD_PAYLOADS: &[&[u8]] = &[
    b"",
    b"\0\x05Hello\x0a\0",
    b"\0\x05Hallo\x0a\0\xbc\xc9\xf7\xe8\x3d\x05\xff\x83",
    b"\0\x05Hello\xff\x7f\xbc\xc9\xf7\xe8\x3d\x05\xff\x83",
];

const SCRIPTS: &[&[u8]] = &[
    b"return redis.call('GET', KEYS[1])",
    b"return {KEYS[1], ARGV[1], #KEYS, #ARGV}",
    b"return {1, 2.9, -2.9, 'a', true, false, {1, {}}, nil, 5}",
    b"return redis.status_reply('FINE')",
    b"return redis.error_reply('MINE is an error')",
    b"return {ok = 'FINE'}",
    b"return {err = 'MINE is an error'}",
    b"return tostring(tonumber(ARGV[1]))",
    b"return type(redis.call('GET', KEYS[1]))",
    b"if redis.call('EXISTS', KEYS[1]) == 0 then return redis.call('SET', KEYS[1], ARGV[1]) end return 0",
    b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    b"local n = redis.call('INCR', KEYS[1]) if n > 3 then redis.call('DEL', KEYS[1]) end return n",
    b"redis.call('LPUSH', KEYS[1], unpack(ARGV)) return redis.call('LRANGE', KEYS[1], 0, -1)",
    b"local r = redis.pcall('INCR', KEYS[1]) if type(r) == 'table' then return r.err end return r",
    b"return cjson.encode({1, 'a', ARGV[1]})",
    b"return cjson.decode('[1, \"a\", [2.5, true]]')",
    b"return string.format('%s %d', string.upper(KEYS[1]), #ARGV)",
    b"local t = {} for i = 1, 3 do table.insert(t, i * 2) end return t",
    b"return",
    b"",
];

const BAD_SCRIPTS: &[&[u8]] = &[
    b"return redis.call('NO')",
    b"return redis.call('GET')",
    b"return redis.call()",
    b"return redis.pcall('GET')",
    b"return redis.call('INCR', KEYS[1])",
    b"error('mine')",
    b"error({err = 'MINE is an error'})",
    b"return unknown",
    b"unknown = 1",
    b"return (",
    b"return nil + 1",
];

/// The number of a kind, if it exists.
pub(crate) fn find(name: &str) -> Option<usize> {
    KINDS.iter().position(|kind| kind.name == name)
}

/// Whether an argument of this kind is a key, or a pattern from which `SORT` makes keys.
pub(crate) fn names_key(kind: usize, argument: &[u8]) -> bool {
    KINDS.get(kind).is_some_and(|kind| match kind.name {
        "equal-zset" => true,
        "related" => argument.contains(&b'*'),
        _ => kind.rare == EVERY_KEY,
    })
}

/// An argument of this kind.
pub(crate) fn pick(rng: &mut Rng, kind: usize) -> Vec<u8> {
    let Some(kind) = KINDS.get(kind) else {
        return Vec::new();
    };
    if rng.u8(..) < 12 {
        return one_of(rng, kind.rare);
    }
    match kind.usual {
        Words(words) => one_of(rng, words),
        Numbers(first, last) => rng.i64(first..=last).to_string().into_bytes(),
        Decimals(first, last) => {
            format!("{}.{:06}", rng.i64(first..last), rng.u32(..1_000_000)).into_bytes()
        }
    }
}

/// A word that most commands do not expect. It is no time that passes during the comparison.
pub(crate) fn junk(rng: &mut Rng) -> Vec<u8> {
    one_of(rng, BAD_TIMES)
}

fn one_of(rng: &mut Rng, words: &[&[u8]]) -> Vec<u8> {
    rng.choice(words).copied().unwrap_or_default().to_vec()
}
