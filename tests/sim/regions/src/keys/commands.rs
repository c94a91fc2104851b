//! Random commands on few keys. Each writes something that no other one does; see [`Item`](super::view::Item).

use std::ops::Range;

use fastrand::Rng;

use super::view::{Words, words};

/// The keys.
pub(super) const KEYS: [&str; 3] = ["k", "m", "n"];

/// The digits of a number in base 4 that a score holds exactly.
const DIGITS: u32 = 25;

/// Commands for each type, between which `;` stands. A command is drawn from few of these rows, so that there are long histories.
///
/// `K` and `L` are keys, `N` is a new number that rises, `H` a high one that falls,
/// `V` a new text, `F` one of two names, `T` a time to live, `I` an index, and `MANY` are so many new texts that the key is large.
const FAMILIES: [&str; 6] = [
    "SET K N;SET K N PX T;SET K N KEEPTTL;SET K N NX PX T;INCRBY K N;INCRBY K N;INCRBY K N;GETDEL K;GETEX K PERSIST",
    "HSET K F N;HSET K F N;HINCRBY K F N;HINCRBY K F N;HDEL K F;HDEL K f g;HSET K MANY",
    "SADD K V;SADD K V;SADD K F;SREM K F;SPOP K;SMOVE K L F;SUNIONSTORE K L;SADD K MANY",
    "ZADD K N F;ZADD K XX N F;ZINCRBY K N F;ZINCRBY K N F;ZREM K F;ZPOPMIN K;ZUNIONSTORE K 1 L;ZADD K N V",
    "XADD K * f V;XADD K * f V;XADD K MAXLEN 2 * f V;XTRIM K MAXLEN 0",
    "RPUSH K V;RPUSH K V;LPUSH K V;LPOP K;RPOP K;RPOP K;LSET K I V;LSET K I V;LTRIM K 0 1;LMOVE K L LEFT RIGHT;RPUSH K MANY",
];
/// Commands around the removal of ranges from a sorted set. Equal scores make the bounds depend on names.
const RANGES: &str = "ZADD K N F;ZADD K N F;ZADD K N F N V;ZADD K 1 V 1 V 1 V;ZINCRBY K N F;ZINCRBY K N F;ZREM K F;\
    ZREMRANGEBYRANK K I I;ZREMRANGEBYRANK K 0 -2;ZREMRANGEBYRANK K 1 -2;ZREMRANGEBYSCORE K 0 5000;ZREMRANGEBYSCORE K 200 inf";
/// Commands around conditional scores, and around the deletion of many sums. A run has one of these rows.
const SCORES: [&str; 5] = [
    "ZADD K GT N F;ZADD K GT H F;ZADD K GT H F;ZADD K XX GT H F;ZPOPMIN K",
    "ZADD K LT N F;ZADD K LT N F;ZADD K LT H F;ZREMRANGEBYRANK K 0 -2",
    "ZADD K GT N F;ZADD K GT H F;ZADD K LT N F;ZADD K LT H F;ZADD K N F;ZINCRBY K N F;ZREMRANGEBYSCORE K 0 5000",
    "ZINCRBY K N F;ZINCRBY K N F;ZINCRBY K N F, ZADD K 1 V 1 V 1 V 1 V 1 V 1 V 1 V 1 V;ZREM K F;DEL K",
    "HINCRBY K F N;HINCRBY K F N;HINCRBY K F N, HSET K MANY;HSET K F N;DEL K",
];
/// Commands around updates. Creations are rare, so that most deletions have seen all of them. A run has one of these rows.
const UPDATES: [&str; 4] = [
    "SET K N NX PX T;SET K N XX;SET K N XX PX T;SET K N XX KEEPTTL;SET K N PX T",
    "HSET K F N, PEXPIRE K T;HSET K f N;HSET K f N;HSET K F N, HSET K MANY, PEXPIRE K T",
    "ZADD K N F;ZADD K XX N F;ZADD K XX N F;ZADD K XX N F;ZADD K N F 1 V 1 V 1 V 1 V 1 V 1 V 1 V 1 V",
    "RPUSH K V;RPUSH K MANY;LSET K I V;LSET K I V;LSET K I V;LSET K I V",
];
/// Commands for keys of any type.
const GENERAL: &str = "DEL K;DEL K;PEXPIRE K T;PEXPIRE K T;PEXPIRE K T;PEXPIRE K T NX;PEXPIRE K T GT;PEXPIRE K T LT;PERSIST K;RENAME K L;COPY K L REPLACE";
/// Two commands that come together, between which `,` stands.
const REFILLS: &str =
    "DEL K, HSET K f N g N;DEL K, SADD K V V V;DEL K, ZADD K N f N g;DEL K, RPUSH K V V V";

pub(super) struct Commands {
    forms: Vec<&'static str>,
    keys: usize,
    /// The upper bounds of times to live, in milliseconds.
    times: &'static [u64],
    /// Whether every command that may create a key is followed by `PEXPIRE`, as in a rate limiter.
    always_expires: bool,
    /// The digits that no number has yet.
    digits: Range<u32>,
    texts: u32,
}

impl Commands {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let count = rng.choice([1, 1, 2, 2, 3, 6]).unwrap_or(1);
        let families = rng.choose_multiple(FAMILIES, count);
        let always_expires = rng.u8(0..5) == 0;
        let forms = families.into_iter().flat_map(|family| [family, GENERAL]);
        let forms = forms.flat_map(|family| family.split(';'));
        let is_allowed = |form: &&str| !always_expires || !form.contains("PERSIST");
        Self {
            forms: forms.filter(is_allowed).collect(),
            keys: rng.choice([1, 1, 2, KEYS.len()]).unwrap_or(1),
            // Shorter than a message takes, about as long as a cut, or hours.
            times: &[20, 1_000, 3_000, 60_000, 10_000_000],
            always_expires,
            // 1 is the score that the members of a set get in a sorted set.
            digits: 1..DIGITS,
            texts: 0,
        }
    }

    /// Keeps few kinds of commands on one key, so that these meet often. Times to live are a few seconds, or hours.
    pub(super) fn narrow(&mut self, rng: &mut Rng) {
        self.forms = rng.choose_multiple(self.forms.drain(..), 5);
        self.forms.extend(["PEXPIRE K T"; 2]);
        (self.keys, self.times) = (1, &[12_000, 12_000, 10_000_000]);
    }

    /// Makes most commands those of [`RANGES`], on one key.
    pub(super) fn for_ranges(&mut self, rng: &mut Rng) {
        self.forms = rng.choose_multiple(self.forms.drain(..), 2);
        self.forms.extend(RANGES.split(';'));
        self.keys = 1;
    }

    /// Makes most commands those of a row of [`SCORES`], on one key.
    pub(super) fn for_scores(&mut self, rng: &mut Rng) {
        self.forms = rng.choose_multiple(self.forms.drain(..), 1);
        self.forms
            .extend(rng.choice(SCORES).unwrap_or_default().split(';'));
        self.keys = 1;
    }

    /// Makes most commands those of a row of [`UPDATES`], or deletions, on one key.
    pub(super) fn for_updates(&mut self, rng: &mut Rng) {
        self.forms = rng.choose_multiple(self.forms.drain(..), 1);
        self.forms.push("DEL K");
        self.forms
            .extend(rng.choice(UPDATES).unwrap_or_default().split(';'));
        self.keys = 1;
    }

    /// Adds the commands of a cache: refills, which delete first, and flushes. With `are_unique`, no two commands write the same element.
    pub(super) fn for_cache(&mut self, are_unique: bool) {
        let may_repeat =
            |form: &str| form.contains(" L ") || form.ends_with(" L") || form == "SADD K F";
        self.forms.retain(|form| !are_unique || !may_repeat(form));
        let refills = REFILLS.split(';').filter(|refill| {
            let name = refill.split(' ').nth(2).unwrap_or_default();
            self.forms.iter().any(|form| form.starts_with(name))
        });
        let refills: Vec<_> = refills.collect();
        self.forms.extend(refills.repeat(2));
        self.forms.push("FLUSHALL");
    }

    /// One command, or a few.
    pub(super) fn draw(&mut self, rng: &mut Rng) -> Vec<Words> {
        let mut commands = Vec::new();
        let count = rng.choice([1, 1, 1, 2, 3]).unwrap_or(1);
        let forms = (0..count).filter_map(|_| rng.choice(&self.forms).copied());
        for form in forms.flat_map(|form| form.split(", ")).collect::<Vec<_>>() {
            let Some(command) = self.fill(form, rng) else {
                continue;
            };
            let keys = keys_of(&command).into_iter();
            let expiries = keys.filter(|_| self.always_expires);
            let expiries =
                expiries.map(|key| words(&format!("PEXPIRE {key} {} NX", self.time(rng))));
            let expiries: Vec<Words> = expiries.collect();
            commands.push(command);
            commands.extend(expiries);
        }
        commands
    }

    /// `None` if there are no more numbers.
    fn fill(&mut self, form: &str, rng: &mut Rng) -> Option<Words> {
        let mut command = Vec::new();
        for word in form.split(' ') {
            match word {
                "K" | "L" => command.push((*KEYS.get(rng.usize(0..self.keys))?).to_owned()),
                "N" => command.push(4_u64.pow(self.digits.next()?).to_string()),
                "H" => command.push(4_u64.pow(self.digits.next_back()?).to_string()),
                "V" => command.push(self.text()),
                "MANY" => command.extend((0..36).map(|_| self.text())),
                "F" => command.push(rng.choice(["f", "g"])?.to_owned()),
                "T" => command.push(self.time(rng).to_string()),
                "I" => command.push(rng.choice(["0", "-1"])?.to_owned()),
                _ => command.push(word.to_owned()),
            }
        }
        Some(command)
    }

    fn time(&self, rng: &mut Rng) -> u64 {
        let limit = rng.choice(self.times).copied();
        rng.u64(1..limit.unwrap_or(2))
    }

    fn text(&mut self) -> String {
        self.texts += 1;
        format!("v{}", self.texts)
    }
}

/// The keys that a command names.
pub(super) fn keys_of(command: &Words) -> Vec<&'static str> {
    let is_named = |key: &&str| command.iter().any(|word| word == key || word == "FLUSHALL");
    KEYS.into_iter().filter(is_named).collect()
}
