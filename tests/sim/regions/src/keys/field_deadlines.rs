//! Hashes whose fields expire. [`Regions`] checks all the time that caches, stores, sweeps and backups agree, and that a serial history
//! equals one server. This adds what must hold for the fields themselves.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_core::replicate::Settings;
use sterna_core::{CLUSTER_VERSION, Eviction, RegionId};

use crate::network::{Network, Output, Region, SimResult, settings};

use super::client::{self, PARTITION};
use super::commands::KEYS;
use super::regions::Regions;
use super::view::{View, Words, words};
use super::{Plan, step};

/// Rows of commands, between which `;` stands. Commands joined by `,` are sent together. `K` is a key, `F` a field, `V` a new text, and
/// `T` a time to live. A run takes the first rows. With fewer, [`check_fields`] can demand more.
const FORMS: [&str; 4] = [
    "HSETEX K PX T FIELDS 1 F V;HSETEX K PX T FIELDS 4 f V g V h V i V;HSETEX K FXX KEEPTTL FIELDS 1 F V;HPEXPIRE K T FIELDS 2 F c;\
     HPEXPIRE K T GT FIELDS 1 F;HINCRBY K c 1,HPEXPIRE K T NX FIELDS 1 c;HDEL K F;HGETDEL K FIELDS 2 F c;HGETEX K PX T FIELDS 1 F",
    "HSET K F V;HSET K F V;HPERSIST K FIELDS 2 F c;HINCRBY K c 1;HINCRBYFLOAT K c 0.5;HSET K c 10;DEL K",
    "PEXPIRE K T;PERSIST K;RENAME k m;COPY m k REPLACE",
    "SADD K V;SET K V",
];
/// The longest time to live, in milliseconds.
const TTL_MAX_MS: u64 = 200_000;

pub(super) fn run(seed: u64, output: Output) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let settings = Settings {
        // Short logs lead to scans.
        log_bytes_max: if rng.bool() { 300 } else { 1 << 20 },
        ..settings(&rng)
    };
    let plan = if rng.u8(..3) == 0 {
        Plan::Serial
    } else {
        Plan::Concurrent
    };
    let rows = rng.usize(1..=FORMS.len());
    let is_cache = rng.u8(..4) == 0;
    let (count, steps) = (rng.u32(2..=3), rng.u32(50..500));

    let network = Network::new(rng, PARTITION, count, settings, output)?;
    let mut regions = Regions::new(network, CLUSTER_VERSION)?;
    // The judges of whole keys know no deadlines of fields.
    regions.has_guarantees = false;
    if is_cache {
        regions.evict_by(Eviction::AllKeys);
    }
    if plan == Plan::Concurrent {
        regions.single = None;
        let Network { regions, rng, .. } = &mut regions.network;
        for region in regions {
            region.skew = rng.i64(-200_000..=200_000);
        }
    }

    let mut texts = 0;
    for _ in 0..steps {
        step(&mut regions, &mut |rng| draw(rng, rows, &mut texts), plan)?;
    }
    regions.calm()?;
    check_fields(&mut regions, rows)?;
    regions.judge().map(drop)
}

fn draw(rng: &mut Rng, rows: usize, texts: &mut u32) -> Vec<Words> {
    let forms = FORMS.iter().take(rows).flat_map(|row| row.split(';'));
    let forms: Vec<&str> = forms.collect();

    let mut commands = Vec::new();
    for _ in 0..rng.u8(1..3) {
        let form = rng.choice(&forms).copied().unwrap_or_default();
        let key = if rng.u8(..4) == 0 { "m" } else { "k" };
        let mut fill = |word: &str| match word {
            "K" => key.to_owned(),
            "F" => rng.char('f'..='g').to_string(),
            "T" => {
                let limit = rng.choice([50, 2_000, 20_000]).filter(|_| rng.bool());
                rng.u64(1..limit.unwrap_or(TTL_MAX_MS)).to_string()
            }
            "V" => {
                *texts += 1;
                format!("v{texts}")
            }
            word => word.to_owned(),
        };
        for command in form.split(',') {
            commands.push(command.split(' ').map(&mut fill).collect());
        }
    }
    commands
}

/// Judges regions that have all changes, and lets all deadlines pass.
fn check_fields(regions: &mut Regions, rows: usize) -> SimResult {
    regions.ask_all(&KEYS.map(|key| words(&format!("HPEXPIRETIME {key} FIELDS 5 c f g h i"))))?;

    if rows <= 2 {
        let removed = removed_texts(regions)?;
        let views = regions.stored(RegionId(1))?;
        if let Some(text) = views.iter().flat_map(texts).find(|it| removed.contains(it)) {
            return Err(format!("the removed value {text} is back"));
        }
    }

    regions.wait(2 * TTL_MAX_MS * 1_000)?;
    if rows > 1 {
        return Ok(());
    }

    // Each field was written with a deadline, so the sweep alone must leave nothing.
    for _ in 0..200 {
        regions.exchange(true)?;
        if (regions.network.regions.iter()).all(Region::has_only_lost_changes) {
            return Ok(());
        }
    }
    Err(format!(
        "expired fields are left: {}",
        regions.network.describe()
    ))
}

/// The values that acknowledged commands have replaced or deleted.
fn removed_texts(regions: &Regions) -> SimResult<BTreeSet<String>> {
    let mut removed = BTreeSet::new();
    for answered in &regions.answered {
        for seen in client::seen(&answered.commands, answered.kind, &answered.reply)? {
            removed.extend(&texts(&seen.before) - &texts(&seen.after));
        }
    }
    Ok(removed)
}

fn texts(view: &View) -> BTreeSet<String> {
    let values = view.parts.iter().map(|(_, value)| value);
    values.filter(|it| it.starts_with('v')).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_that_travels_with_its_deadline_does_not_stall_a_backlog() {
        run(13, Output::Nothing).unwrap();
    }
}
