//! Measures how long the state machine takes to apply writes, with an in-memory store.
#![expect(clippy::expect_used, reason = "a bench may stop at what cannot be")]

use std::hint::black_box;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use sterna_consensus::Position;
use sterna_core::{
    Command, KeyspaceId, Memory, Origin, PartitionId, RegionId, Rules, StateMachine, Timestamp,
    Write, WriteOp,
};

const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(7),
    index: 0,
};
const RULES: Rules = Rules {
    has_siblings: false,
    siblings_max: 64,
    siblings_bytes_max: 1 << 20,
    conflicts_kept_s: 0,
};

fn writes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    let value = Bytes::from(vec![7; 1024]);
    for count in [1u8, 64] {
        let mut store = Memory::default();
        let mut machine = StateMachine::open(PARTITION, 1, &store).expect("an empty store");
        let origin = Origin {
            region: RegionId(1),
            incarnation: 1,
        };
        let mut at = Position { term: 1, index: 0 };
        let mut apply = |command: &Command| {
            at.index += 1;
            let reply = machine.apply(at, command, &mut store);
            machine.save(&mut store);
            black_box(reply.expect("nothing is damaged"));
        };
        apply(&Command::StartIncarnation { origin });
        let mut next = 0u64;
        group.throughput(Throughput::Elements(u64::from(count)));
        group.bench_function(format!("{count} writes of 1 KiB"), |bencher| {
            bencher.iter(|| {
                let write = || {
                    next += 1;
                    let key = Bytes::from((next % 10_000).to_string());
                    let op = WriteOp::Put {
                        value: value.clone(),
                        context: None,
                    };
                    Write::new(key, op)
                };
                apply(&Command::Write {
                    clock: Timestamp::ZERO,
                    rules: RULES,
                    writes: std::iter::repeat_with(write)
                        .take(usize::from(count))
                        .collect(),
                });
            });
        });
    }
    group.finish();
}

criterion_group!(benches, writes);
criterion_main!(benches);
