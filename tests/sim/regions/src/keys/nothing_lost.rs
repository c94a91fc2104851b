//! Writes of which none may be lost between regions: entries for a group of consumers, elements of a `HyperLogLog`, bits, and
//! increments by fractions. Consumers acknowledge and delete some of their entries, and die with the others. Those of a second stream trim it up to
//! their last id. And no push to a list may be torn.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use sterna_core::replicate::Settings;
use sterna_core::state::KeyTime;
use sterna_core::{CLUSTER_VERSION, Memory, RegionId};

use crate::network::{Network, Output, SimResult, settings};

use super::client::{self, Kind, PARTITION};
use super::readers::{self, Readers};
use super::regions::{Answered, Regions};
use super::view::{Replies, Words, words};
use super::{Plan, step};

/// The commands, between which `;` stands. `V` is a new text, `N` a new number, `C` a consumer, and `X` an increment.
const FORMS: &str = "XADD s * f V;XADD s * f V;XADD s * f V;XADD s * f V;XREADGROUP GROUP g C COUNT 1 STREAMS s >;\
    XREADGROUP GROUP g C COUNT 9 STREAMS s >;XREADGROUP GROUP g C STREAMS s >;XAUTOCLAIM s g C 0 0 COUNT 3;PFADD h V V V;\
    INCRBYFLOAT c X;HINCRBYFLOAT d f X;ZINCRBY z X f;XADD t * f V;XADD t * f V;XREADGROUP GROUP g C COUNT 2 NOACK STREAMS t >;\
    EVAL TRIM 1 t;RPUSH l V V V;LPUSH l V V;SETBIT b N 1;SETBIT b N 1;XADD u * f V;XADD u * f V";
/// Trims a stream up to the `last-delivered-id` of its group.
const TRIM: &str =
    "return redis.call('XTRIM', KEYS[1], 'MINID', redis.call('XINFO', 'GROUPS', KEYS[1])[1][8])";
/// The commands that add to a number, each with the one that reads it.
const SUMS: [(&str, &str); 3] = [
    ("INCRBYFLOAT", "GET c"),
    ("HINCRBYFLOAT", "HGET d f"),
    ("ZINCRBY", "ZSCORE z f"),
];

/// What clients have been told.
#[derive(Default)]
struct Clients {
    texts: u32,
    added: BTreeSet<String>,
    /// Ids and texts of entries that were delivered, and that their consumers may still process.
    delivered: Vec<(String, String)>,
    processed: BTreeSet<String>,
    elements: Words,
    bits: usize,
    /// The items of each push, in their order in the list.
    pushes: Vec<Words>,
    sums: BTreeMap<String, f64>,
}

pub(super) fn run(seed: u64, output: Output) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let settings = Settings {
        // Short logs lead to anti-entropy.
        log_bytes_max: if rng.bool() { 300 } else { 1 << 20 },
        ..settings(&rng)
    };
    let (count, steps) = (rng.u32(2..=3), rng.u32(200..900));
    let network = Network::new(rng, PARTITION, count, settings, output)?;
    let mut regions = Regions::new(network, CLUSTER_VERSION)?;
    regions.single = None;
    regions.network.is_lossy = false;
    (0..3).try_for_each(|_| regions.exchange(false))?;
    for id in regions.network.ids() {
        call(&mut regions, id, "XGROUP CREATE s g $ MKSTREAM")?;
        call(&mut regions, id, "XGROUP CREATE t g $ MKSTREAM")?;
    }
    let Network {
        regions: all,
        rng,
        is_lossy,
        ..
    } = &mut regions.network;
    *is_lossy = true;
    for region in all {
        region.skew = rng.i64(-200_000..=200_000);
    }
    let mut clients = Clients::default();
    let mut readers = ["s", "t", readers::WHOLE].map(Readers::of);
    for _ in 0..steps {
        step(&mut regions, &mut |rng| clients.draw(rng), Plan::Concurrent)?;
        clients.take_replies(&mut regions)?;
        for of_stream in &mut readers {
            of_stream.read(&mut regions)?;
        }
    }
    regions.calm()?;
    clients.take_replies(&mut regions)?;
    for of_stream in &mut readers {
        of_stream.check(&mut regions)?;
    }
    clients.check(&mut regions)?;
    call(&mut regions, RegionId(1), "DEL s t u l h b c d z")?;
    regions.judge().map(drop)
}

fn call(regions: &mut Regions, id: RegionId, command: &str) -> SimResult {
    regions.evaluate(id, vec![words(command)], Kind::Pipeline, 0)?;
    regions.commit_all(id)
}

impl Clients {
    fn draw(&mut self, rng: &mut Rng) -> Vec<Words> {
        let forms: Vec<&str> = FORMS.split(';').collect();
        let mut commands = Vec::new();
        for _ in 0..rng.u8(1..5) {
            let form = rng.choice(&forms).copied().unwrap_or_default();
            let fill = |word: &str| match word {
                "V" => {
                    self.texts += 1;
                    format!("v{}", self.texts)
                }
                "N" => {
                    self.texts += 1;
                    self.texts.to_string()
                }
                "TRIM" => TRIM.to_owned(),
                "C" => format!("c{}", rng.u8(0..3)),
                // Their sums are exact.
                "X" => (f64::from(rng.i8(-20..40)) / 8.0).to_string(),
                word => word.to_owned(),
            };
            commands.push(form.split(' ').map(fill).collect());
        }
        for (id, text) in self.delivered.drain(..).filter(|_| rng.bool()) {
            self.processed.insert(text);
            commands
                .extend([format!("XACK s g {id}"), format!("XDEL s {id}")].map(|it| words(&it)));
        }
        commands
    }

    fn take_replies(&mut self, regions: &mut Regions) -> SimResult {
        for Answered {
            commands,
            kind,
            reply,
        } in regions.answered.drain(..)
        {
            let mut replies = Replies::new(&reply);
            if kind == Kind::Transaction {
                replies.enter();
            }
            for command in commands {
                self.take_reply(&command, &replies.next()?);
            }
        }
        Ok(())
    }

    fn take_reply(&mut self, command: &[String], reply: &[&str]) {
        let Some((name, arguments)) = command.split_first() else {
            return;
        };
        match name.as_str() {
            "SETBIT" => self.bits += 1,
            "XADD" if arguments.first().is_some_and(|it| it == readers::WHOLE) => {}
            "XADD" => self.added.extend(arguments.last().cloned()),
            "XREADGROUP" | "XAUTOCLAIM" => {
                let needs_ack = !arguments.iter().any(|it| it == "NOACK");
                for entry in reply.windows(3) {
                    match *entry {
                        [id, "f", text] if needs_ack => {
                            self.delivered.push((id.to_owned(), text.to_owned()));
                        }
                        [_, "f", text] => drop(self.processed.insert(text.to_owned())),
                        _ => {}
                    }
                }
            }
            "RPUSH" | "LPUSH" => {
                let mut items: Words = arguments.iter().skip(1).cloned().collect();
                if name == "LPUSH" {
                    items.reverse();
                }
                self.pushes.push(items);
            }
            "PFADD" => self.elements.extend(arguments.iter().skip(1).cloned()),
            "INCRBYFLOAT" | "HINCRBYFLOAT" | "ZINCRBY" => {
                let increment = arguments.iter().find_map(|it| it.parse::<f64>().ok());
                *self.sums.entry(name.clone()).or_default() += increment.unwrap_or(0.0);
            }
            _ => {}
        }
    }

    /// Judges regions that have all changes.
    fn check(&mut self, regions: &mut Regions) -> SimResult {
        regions.ask_all(
            &[
                "XPENDING s g - + 1000",
                "XINFO CONSUMERS s g",
                "XRANGE s - +",
            ]
            .map(words),
        )?;
        for (name, read) in SUMS {
            let reply = regions.ask_all(&[words(read)])?;
            let found = Replies::new(&reply).next()?.concat().parse::<f64>().ok();
            let expected = self.sums.get(name).copied();
            if found != expected {
                return Err(format!("K9: `{read}` is {found:?}, not {expected:?}"));
            }
        }
        let reads = ["PFCOUNT h", "GET h"].map(words);
        let mut single = vec![[words("PFADD h"), self.elements.clone()].concat()];
        single.extend(reads.clone());
        let expected = client::ask(&Memory::default(), KeyTime::default(), &single)?;
        let found = regions.ask_all(&reads)?;
        if !self.elements.is_empty() && expected.strip_prefix(b":1\r\n") != Some(&found) {
            return Err(format!(
                "K9: the HyperLogLog is {found:?}, not {expected:?}"
            ));
        }
        self.check_bits(regions)?;
        self.check_pushes(regions)?;
        self.delivered.clear();
        let last = regions.network.any_region();
        call(regions, last, "XREADGROUP GROUP g last NOACK STREAMS t >")?;
        call(regions, last, "XREADGROUP GROUP g last STREAMS s >")?;
        call(regions, last, "XAUTOCLAIM s g last 0 0 COUNT 10000")?;
        self.take_replies(regions)?;
        self.processed
            .extend(self.delivered.drain(..).map(|(_, text)| text));
        regions.calm()?;
        match self.added.difference(&self.processed).next() {
            Some(text) => Err(format!(
                "K9: the group has skipped or lost the entry {text}"
            )),
            None => Ok(()),
        }
    }

    fn check_bits(&self, regions: &mut Regions) -> SimResult {
        let reply = regions.ask_all(&[words("BITCOUNT b")])?;
        let (found, set) = (Replies::new(&reply).next()?.concat(), self.bits);

        if found == set.to_string() {
            return Ok(());
        }
        Err(format!("K3: the bitmap has {found} of {set} bits"))
    }

    fn check_pushes(&self, regions: &mut Regions) -> SimResult {
        let reply = regions.ask_all(&[words("LRANGE l 0 -1")])?;
        let list = Replies::new(&reply).next()?;
        let is_whole = |items: &&Words| list.windows(items.len()).any(|it| *it == ***items);
        match self.pushes.iter().find(|items| !is_whole(items)) {
            Some(items) => Err(format!("K9: the push of {items:?} is torn or lost")),
            None => Ok(()),
        }
    }
}
