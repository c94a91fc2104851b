//! After an erasure and the first stage of a purge, no row of any region has the erased key.

use super::*;
use crate::replicate::truncation_steps;
use crate::state::erase::{self, EraseData, EraseStep, Keys, Remnant};
use crate::state::purge::{self, Leftovers, PurgeData, PurgeRequest};
use crate::{Collection, VersionVector};

const REGIONS: [RegionId; 3] = [US, EU, AP];
/// All names and values of a person begin with their name.
const ERASED: &str = "erased-person";
const KEPT: &str = "kept-person";

fn random_write(cluster: &Cluster, person: &str, rng: &mut fastrand::Rng) -> Write {
    let mut text = || Bytes::from(format!("{person}:{}", rng.u8(..3)));
    let (key, name, value) = (text(), text(), text());

    let op = match rng.u8(..8) {
        0 => DELETE,
        1 => WriteOp::Add(1),
        2 => add_members(vec![name]),
        3 => WriteOp::Clear(Collection::Set),
        4 => WriteOp::ChangeMap {
            put: vec![(name.clone(), value)],
            add: vec![(name, 1)],
            remove: Vec::new(),
        },
        _ => WriteOp::Put {
            value,
            context: None,
        },
    };

    let may_expire = matches!(op, WriteOp::Put { .. }) && rng.bool();
    let micros = if rng.bool() { 1_000 } else { 1 << 50 };
    Write {
        expires: may_expire.then_some(Wall(cluster.now + micros)),
        ..Write::new(key, op)
    }
}

fn find(cluster: &mut Cluster, id: RegionId, person: &'static str) -> Vec<RecordKey> {
    let request = EraseStep::FindRecords(Keys::Prefix(person.into()), Vec::new());
    let found = erase::answer(PARTITION, 1, &request, &cluster.region(id).store);

    let Ok(EraseData::Records(page)) = found else {
        panic!("{found:?}");
    };
    assert_eq!(page.next, None);
    page.found
}

fn erase(cluster: &mut Cluster, id: RegionId) {
    for record in find(cluster, id, ERASED) {
        let op = if record.element == Element::Value {
            DELETE
        } else if record.element == Element::Counter {
            WriteOp::ResetCounter
        } else if matches!(record.element, Element::Member(_)) {
            WriteOp::Clear(Collection::Set)
        } else if matches!(record.element, Element::Conflict(_)) {
            cluster.apply(id, &Command::Erase(vec![Remnant::Record(record)]));
            continue;
        } else {
            WriteOp::Clear(Collection::Map)
        };
        cluster.write_all(id, vec![Write::new(record.key, op)]);
    }
}

fn ask(cluster: &mut Cluster, id: RegionId, request: &PurgeRequest) -> PurgeData {
    let now = Wall(cluster.now);
    purge::answer(PARTITION, request, now, &cluster.region(id).store).unwrap()
}

fn survey(cluster: &mut Cluster, id: RegionId) -> Leftovers {
    let PurgeData::Survey(survey) = ask(cluster, id, &PurgeRequest::Survey) else {
        panic!("no survey");
    };
    survey
}

/// Takes the steps that need commands. The sweeps must be done.
fn purge(cluster: &mut Cluster, id: RegionId, changes: &VersionVector) {
    let before = survey(cluster, id);
    assert!(
        before.garbage_at.is_none_or(|at| at > before.now),
        "{before:?}"
    );

    let PurgeData::StaleEntries(page) =
        ask(cluster, id, &PurgeRequest::FindStaleEntries(Vec::new()))
    else {
        panic!("no page");
    };
    if let Some(span) = page.found_in {
        cluster.apply(id, &Command::DropStaleEntries(span));
    }

    for step in truncation_steps(cluster.state(id), changes) {
        cluster.apply(id, &step);
    }
    assert!(survey(cluster, id).has_truncated(changes));
}

fn rows_with(cluster: &mut Cluster, id: RegionId, text: &str) -> Vec<String> {
    let mut found = Vec::new();

    for space in [
        ColumnFamily::Records,
        ColumnFamily::Logs,
        ColumnFamily::Meta,
    ] {
        let visit = &mut |name: &[u8], value: &Bytes| {
            let row = format!("{space:?} {} {}", name.escape_ascii(), value.escape_ascii());
            found.extend(Some(row).filter(|it| it.contains(text)));
            ControlFlow::Continue(())
        };
        let store = &cluster.region(id).store;
        store.range(space, &Span::prefix(&[]), visit).unwrap();
    }
    found
}

#[test]
fn no_row_has_an_erased_name_or_value_after_random_writes_and_cuts() {
    let first_seed = fastrand::u64(..u64::MAX / 2);

    for seed in first_seed..first_seed + 200 {
        println!("seed {seed}");
        let rng = &mut fastrand::Rng::with_seed(seed);
        let rules = Rules {
            has_siblings: rng.bool(),
            siblings_max: 100,
            conflicts_kept_s: 1_000_000,
            ..LWW
        };
        let mut cluster = Cluster::new(&REGIONS, rules);

        cluster.cut(AP, EU);
        for _ in 0..60 {
            let write = random_write(&cluster, rng.choice([ERASED, KEPT]).unwrap(), rng);
            cluster.write_all(rng.choice(REGIONS).unwrap(), vec![write]);
            if rng.u8(..10) == 0 {
                cluster.run(1);
            }
        }
        cluster.release(AP, EU);
        cluster.run(15);
        let kept = find(&mut cluster, US, KEPT);

        // Two operators may ask at once.
        for id in rng.choose_multiple(REGIONS, 1 + usize::from(seed % 2 == 0)) {
            erase(&mut cluster, id);
        }
        cluster.run(15);

        let changes = cluster.state(US).coverage.applied.clone();
        for id in REGIONS {
            purge(&mut cluster, id, &changes);
            assert_eq!(rows_with(&mut cluster, id, ERASED), Vec::<String>::new());
            assert_eq!(find(&mut cluster, id, KEPT), kept);
        }
        assert!(cluster.has_converged());
    }
}
