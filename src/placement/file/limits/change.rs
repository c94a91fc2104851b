//! Describes a change of `[limits]`, and refuses one that would stop nodes.

use std::cmp::Ordering;

use crate::file::limits::{LIMITS, Limit, Value};
use crate::file::topology::{NodeDescriptor, Topology};

/// A limit that has another value after a change.
struct Changed {
    limit: &'static Limit,
    before: Value,
    after: Value,
}

impl Topology {
    /// Names the limits that another topology changes, with their values. `None` if it changes none.
    pub(crate) fn describe_limits(&self, next: &Self) -> Option<String> {
        let describe = |it: Changed| {
            let text = |value| match value {
                Value::Set(number) => it.limit.text_of(number),
                Value::Default(_) => "default".to_owned(),
            };
            format!(
                "{} {} -> {}",
                it.limit.name,
                text(it.before),
                text(it.after)
            )
        };

        let changed: Vec<String> = self.changed_limits(next).map(describe).collect();
        (!changed.is_empty()).then(|| format!("change limits: {}", changed.join(", ")))
    }

    /// Says of each limit that another topology changes when it acts, and what harm it can do.
    pub(crate) fn consequences_of_limits(&self, next: &Self) -> Vec<String> {
        let describe = |it: Changed| {
            let harm = match it.after.number().cmp(&it.before.number()) {
                Ordering::Less => it.limit.if_lower,
                Ordering::Greater => it.limit.if_higher,
                Ordering::Equal => return None,
            };
            Some(format!("{} acts {}: {harm}", it.limit.name, it.limit.acts))
        };

        self.changed_limits(next).filter_map(describe).collect()
    }

    fn changed_limits(&self, next: &Self) -> impl Iterator<Item = Changed> {
        let all = LIMITS.iter().map(|limit| Changed {
            limit,
            before: (limit.get)(self),
            after: (limit.get)(next),
        });
        all.filter(|it| it.before != it.after)
    }

    /// Whether another topology wants more free disk space. Only then has [`Self::check_disk_limits`] anything to say.
    pub fn raises_disk_limits(&self, next: &Self) -> bool {
        next.limits.disk_full_bytes > self.limits.disk_full_bytes
            || next.limits.disk_low_bytes > self.limits.disk_low_bytes
    }

    /// Compares the disk limits that another topology raises with the free space of the nodes that stay. Returns warnings.
    ///
    /// A limit that stays or falls is never refused, however full the nodes are: that change may be the correction. Nor is one refused
    /// because `free_bytes` does not know a node, since limits must be able to change while a node is down.
    ///
    /// # Errors
    /// `disk_full_bytes` rises above the free space of a node.
    pub fn check_disk_limits(
        &self,
        next: &Self,
        free_bytes: impl Fn(&NodeDescriptor) -> Option<u64>,
    ) -> Result<Vec<String>, String> {
        let (full_bytes, low_bytes) = (next.limits.disk_full_bytes, next.limits.disk_low_bytes);
        let raises_full = full_bytes > self.limits.disk_full_bytes;
        let raises_low = low_bytes > self.limits.disk_low_bytes;

        let mut full = Vec::new();
        let mut warnings = Vec::new();
        for node in next.nodes().filter(|it| self.node(it.id).is_some()) {
            let name = &node.name;
            match free_bytes(node) {
                Some(free) if raises_full && free < full_bytes => {
                    full.push(format!("`{name}` has {free} free bytes"));
                }
                Some(free) if raises_low && free < low_bytes => warnings.push(format!(
                    "{name} has only {free} free bytes, fewer than the new disk_low_bytes: it will accept only deletions"
                )),
                None if raises_full || raises_low => warnings.push(format!(
                    "{name} does not report its free disk space, so the new limits are not checked for it"
                )),
                Some(_) | None => {}
            }
        }

        if full.is_empty() {
            return Ok(warnings);
        }
        Err(format!(
            "`disk_full_bytes` = {full_bytes} would stop the nodes that have less free disk space: {}. Choose a lower limit, or free \
             some space first",
            full.join(", ")
        ))
    }
}
