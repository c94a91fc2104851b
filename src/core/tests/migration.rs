//! What the present protocol does with the data and the messages of earlier releases.

use super::streams::connected;
use super::*;
use crate::model::codec;
use crate::replicate::{Handled, Standing};
use crate::{CLUSTER_VERSION_MIN, Collection};

/// The regions have never exchanged these changes. Each has applied them by the old rules, and then risen.
#[test]
fn backlogs_of_each_old_version_cross_by_a_log_or_a_scan() {
    for old in 1..CLUSTER_VERSION_MIN {
        for is_truncated in [false, true] {
            let mut cluster = Cluster::at_version(&[US, EU], LWW, old);
            for id in [US, EU] {
                cluster.write(id, "count", WriteOp::Add(5));
                cluster.write(id, "deleted", put("v"));
                cluster.write(id, "set", add_members(vec!["m".into()]));
            }
            cluster.write(US, "deleted", DELETE);
            cluster.write(US, "set", WriteOp::Clear(Collection::Set));
            cluster.write(US, "k", put("v"));

            if is_truncated {
                let (origin, upto) = (origin(US), u64::MAX);
                cluster.apply(US, &Command::TruncateLog { origin, upto });
            }
            for id in [US, EU] {
                let cluster_version = CLUSTER_VERSION_MIN;
                cluster.apply(id, &Command::Raise { cluster_version });
            }
            cluster.run(3);

            assert!(cluster.has_converged(), "version {old}");
            assert_eq!(cluster.adoptions, usize::from(is_truncated));
            assert_eq!(cluster.repaired_records, 0);
            assert_eq!(cluster.counter(EU, "count"), 10);
            assert_eq!(cluster.values(EU, "k"), ["v"]);
            assert!(cluster.values(EU, "deleted").is_empty());

            // The clear has not seen the addition of the other region.
            let member = record_key("set", Element::Member("m".into()));
            assert!(cluster.record(US, &member).is_some());
        }
    }
}

/// The previous release sends them until a new partition has risen.
#[test]
fn retired_messages_are_decoded_and_change_nothing() {
    let mut cluster = connected(&[US, EU]);
    let status = cluster.region(EU).replicator.status(US).unwrap().clone();
    cluster.write(US, "earlier", put("v"));
    cluster.run(1);

    let written = cluster.write(US, "k", put("v"));
    cluster.tick(US);
    let sent = cluster.in_flight.remove(&(US, EU)).unwrap();
    let page = sent.iter().find_map(RegionMessage::page).unwrap().clone();
    let known = cluster.region(EU).replicator.status(US).cloned();

    // A request for the children of the digest's root.
    let request = codec::decode(1, &[1, 3, 0, 1, 0, 0]).unwrap();
    assert!(matches!(request, RegionMessage::DigestRequest(_)));

    for message in [
        request,
        RegionMessage::Status(status),
        RegionMessage::Page(page),
        RegionMessage::Truncated(written.dot.unwrap()),
    ] {
        let decoded = codec::decode(1, &codec::encode(1, &message)).unwrap();
        cluster.in_flight.insert((US, EU), [decoded].into());
        cluster.deliver(US, EU);
    }
    assert!(cluster.values(EU, "k").is_empty());
    assert_eq!(cluster.region(EU).replicator.status(US), known.as_ref());

    cluster.run(1);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}

/// Old log entries and the previous release have these forms, which began as an option and two booleans.
#[test]
fn without_parts_statuses_and_commands_have_their_first_bytes() {
    for message in [None, Some(300)] {
        let handled = Handled {
            message,
            ..Handled::default()
        };
        assert_eq!(codec::encode(1, &handled), codec::encode(1, &message));
    }

    let modes = [false, true].map(|may_stage| StagingMode {
        may_stage,
        ..StagingMode::default()
    });
    assert_eq!(codec::encode(1, &modes), codec::encode(1, &[false, true]));

    let standings = [Standing::Current, Standing::Behind];
    assert_eq!(
        codec::encode(1, &standings),
        codec::encode(1, &[false, true])
    );
}
