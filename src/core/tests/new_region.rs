//! A region that is new, or has lost its disks, does not have its data yet.

use super::*;
use crate::replicate::Completeness;

fn completeness(cluster: &Cluster, may_answer: bool) -> Completeness {
    let region = &cluster.regions[&AP];
    let (now, state) = (Time(cluster.now), region.machine.state());
    region
        .replicator
        .completeness(now, false, state, |_| may_answer)
}

/// It must not answer that keys do not exist.
#[test]
fn a_new_region_knows_that_it_lacks_data() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "a", put("1"));
    cluster.run(3);
    cluster.open(AP, &[US, EU, AP], Memory::default());
    cluster.apply(AP, &Command::StartIncarnation { origin: origin(AP) });
    cluster.apply(AP, &UPGRADE);
    [US, EU].into_iter().for_each(|id| cluster.elect(id));
    assert_eq!(completeness(&cluster, true), Completeness::Unknown);
    cluster.drops = |message| message.page().is_some();
    cluster.run(2);
    assert_eq!(completeness(&cluster, true), Completeness::Missing);
    // The next leader has to hear it again.
    cluster.elect(AP);
    assert_eq!(completeness(&cluster, true), Completeness::Unknown);
    cluster.drops = |_| false;
    cluster.run(10);
    assert_eq!(completeness(&cluster, true), Completeness::Complete);
    // Once it has its data, a leader waits for no region that is away.
    cluster.elect(AP);
    assert_eq!(completeness(&cluster, false), Completeness::Complete);
}
