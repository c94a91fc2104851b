//! Keys for a keyspace with several partitions: which hash tags they get.

use fastrand::Rng;

use crate::syntax::Syntax;

/// Of 16 partitions, each has another.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
/// Keys that stray end like this. `{e}` has the partition of `{a}`, but another slot.
const STRAYS: [&str; 11] = [
    "", "{a}", "{b}", "{c}", "{e}", "{}{a}", "{a}{b}", "{{a}}", "}{a}", "{a", "{}",
];

/// What the two servers are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Slots {
    /// A keyspace with one partition, and a plain Redis.
    Ignored,
    /// The ordinary port of a keyspace with several partitions, and a plain Redis. Only the keys of commands that are divided have
    /// several slots.
    Divided,
    /// Its cluster port, and a Redis Cluster. One node of each has all slots. The keys of any command may have several.
    Cluster,
}

impl Slots {
    /// Whether the keys of a command may have any slots.
    pub(crate) fn lets_stray(self, syntax: &Syntax, scope: Scope) -> bool {
        match self {
            Self::Ignored => true,
            Self::Divided => {
                !scope.is_queueing
                    && syntax.is_any_of(&["MGET", "MSET", "DEL", "UNLINK", "EXISTS", "TOUCH"])
            }
            // Redis Cluster lets a script, and a transaction after `WATCH`, use any slot of its node. Sterna allows one, so that they
            // work with any number of partitions.
            Self::Cluster => {
                !scope.is_watching && !syntax.is_any_of(&["WATCH"]) && !syntax.has_command()
            }
        }
    }
}

/// What binds a connection to a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    pub(crate) tag: &'static str,
    pub(crate) is_queueing: bool,
    pub(crate) is_watching: bool,
}

impl Scope {
    pub(crate) const NEW: Self = Self {
        tag: TAGS[0],
        is_queueing: false,
        is_watching: false,
    };

    /// Sometimes goes on with another tag, if nothing binds it.
    pub(crate) fn change_tag(&mut self, rng: &mut Rng) {
        if !self.is_queueing && !self.is_watching && rng.u8(..3) == 0 {
            self.tag = rng.choice(TAGS).unwrap_or(self.tag);
        }
    }

    /// Notes a command of the connection.
    pub(crate) fn on_command(&mut self, words: &[Vec<u8>]) {
        let name = words.first().map(|name| name.to_ascii_uppercase());
        match (name.unwrap_or_default().as_slice(), words.len()) {
            (b"MULTI", 1) => self.is_queueing = true,
            (b"EXEC" | b"DISCARD", 1) if self.is_queueing => {
                (self.is_queueing, self.is_watching) = (false, false);
            }
            (b"WATCH", _) => self.is_watching = true,
            (b"UNWATCH", 1) if !self.is_queueing => self.is_watching = false,
            _ => {}
        }
    }
}

/// The ending of a key that need not have the slot of the others.
pub(crate) fn stray(rng: &mut Rng) -> &'static str {
    rng.choice(STRAYS).unwrap_or_default()
}

/// A key with braces in any places.
pub(crate) fn odd_key(rng: &mut Rng) -> Vec<u8> {
    let length = rng.usize(..8);
    (0..length)
        .filter_map(|_| rng.choice(*b"{{}}aab\0\xff"))
        .collect()
}
