//! Log entries in the forms of earlier releases, which no node writes any more.

use sterna_core::state::{Keep, KeyTime, KeyUpdate, Life, Ttl};
use sterna_core::{Command, Deletion, Element, RegionId, Timestamp, Write, WriteOp};
use sterna_evaluator::Evaluator;

use crate::network::{Network, SimResult, rules};

use super::client::{self, Kind};
use super::view::Words;

/// One cluster version for each form of a write, and the last one before those at which nodes run.
pub(super) const OLD_VERSIONS: [u16; 4] = [6, 7, 8, 10];

/// Applies the effects of commands as an entry of the region's cluster version. Its log must be empty.
pub(super) fn apply(
    network: &mut Network,
    id: RegionId,
    time: KeyTime,
    commands: &[Words],
) -> SimResult {
    let clock = network.clock(id)?;
    let region = network.region(id)?;
    let mut round = client::round(id, time);
    round.tasks = vec![client::observed(commands, Kind::Transaction)];
    let evaluation = client::evaluate(&mut Evaluator::default(), 1, round, &region.store)?;

    let cluster_version = region.machine.state().cluster_version;
    let writes = evaluation.writes.into_iter();
    let writes = writes.map(|write| old_form(write, cluster_version));
    let Some(writes) = writes.collect::<Option<Vec<Write>>>() else {
        return Ok(());
    };

    region.log.push_back(Command::Write {
        clock,
        rules: rules(false),
        writes,
    });
    network.commit(id).map(drop)
}

/// `None` if that cluster version cannot express the write.
fn old_form(write: Write, cluster_version: u16) -> Option<Write> {
    let (WriteOp::CausalUpdate(update, life) | WriteOp::DependentUpdate(update, life, _)) =
        write.op
    else {
        return None;
    };

    let op = old_op(update, life, cluster_version)?;
    let after = if cluster_version < 7 {
        Timestamp::ZERO
    } else {
        write.after
    };
    Some(Write { op, after, ..write })
}

fn old_op(mut update: Box<KeyUpdate>, life: Life, cluster_version: u16) -> Option<WriteOp> {
    if cluster_version > 8 {
        return Some(WriteOp::CausalUpdate(update, life));
    }

    let trimmed = std::mem::take(&mut update.trimmed);
    if cluster_version == 8 {
        return Some(WriteOp::LifecycleUpdate(update, life, trimmed));
    }
    if !trimmed.is_empty() {
        return None;
    }
    if cluster_version == 7 {
        return Some(WriteOp::Update(update));
    }

    // The deadline was an element like any other.
    let mut change = update.elements;
    change.delete = (update.keep == Keep::Nothing).then_some(Deletion::Wanted);
    match update.ttl {
        Ttl::Untouched | Ttl::Same => {}
        Ttl::None => change.remove.push(Element::Expiry),
        Ttl::Until(deadline) => {
            let deadline = deadline.to_be_bytes().to_vec();
            change.put.push((Element::Expiry, deadline.into()));
        }
        Ttl::Swept => change.delete = Some(Deletion::Expired),
    }
    Some(WriteOp::Change(Box::new(change)))
}
