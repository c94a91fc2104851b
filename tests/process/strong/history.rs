//! What the clients of strong keyspaces have seen, and the rules that it must follow. Times are microseconds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::STRONG;
use crate::harness::{NIL, ProcessCluster};
use sterna_test_support::history::{History, Span};

/// The counter of the fencing tokens.
pub(crate) const FENCE: &str = "fence";
/// How many of each item there are to sell.
pub(crate) const STOCK: i128 = 20;

/// A client has held a lock.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) token: (u64, u64),
    /// When the client learned that it has the lock.
    pub(crate) granted: u64,
    /// The lock can have been neither released nor expired before.
    pub(crate) until: u64,
}

#[derive(Default)]
pub(crate) struct StrongHistory {
    /// Values of HTTP clients, the fencing counter, and how many of each item were sold.
    pub(crate) versions: History,
    /// By keyspace.
    pub(crate) holds: BTreeMap<&'static str, Vec<Hold>>,
    /// The owner of each name.
    owners: BTreeMap<String, String>,
    pub(crate) items: BTreeSet<String>,
    /// Jobs whose push was acknowledged.
    pub(crate) pushed: BTreeMap<String, Span>,
    /// Jobs whose move was acknowledged, with the list of the worker.
    moved: BTreeMap<String, (String, Span)>,
    pub(crate) lists: BTreeSet<String>,
    /// Jobs and claims whose commands had no effect, according to their errors.
    pub(crate) failed: BTreeSet<String>,
}

impl StrongHistory {
    /// A client has got a name, or was told who has it.
    pub(crate) fn on_owner(&mut self, name: &str, owner: &str) {
        let first = self
            .owners
            .entry(name.to_owned())
            .or_insert_with(|| owner.to_owned());
        assert_eq!(first, owner, "{name} has two owners");
    }

    pub(crate) fn on_move(&mut self, job: &str, list: &str, span: Span) {
        let before = self.moved.insert(job.to_owned(), (list.to_owned(), span));
        assert!(before.is_none(), "{job} went to {list} and to {before:?}");
    }

    /// Checks all rules, with the data that a node shows in the end.
    pub(crate) fn check(&mut self, cluster: &ProcessCluster, node: &str) {
        self.versions.check_values().unwrap();
        self.check_locks();
        self.check_order_of_jobs();
        let mut redis = cluster.log_in(node, STRONG);
        let fence = redis.call(&format!("GET {FENCE}")).parse().unwrap();
        self.versions
            .check_counter(&Bytes::from(FENCE), fence)
            .unwrap();
        let read_all = |keys: Vec<&str>| format!("MGET {}", keys.join(" "));
        for items in Vec::from_iter(&self.items).chunks(1000) {
            let command = read_all(items.iter().map(|item| item.as_str()).collect());
            let found = redis.call(&command);
            for (item, left) in items.iter().zip(found.split(' ')) {
                let sold = if left == NIL {
                    0
                } else {
                    STOCK - left.parse::<i128>().unwrap()
                };
                self.versions
                    .check_counter(&Bytes::from((*item).clone()), sold)
                    .unwrap();
            }
        }
        for names in Vec::from_iter(&self.owners).chunks(1000) {
            let command = read_all(names.iter().map(|(name, _)| name.as_str()).collect());
            let owners: Vec<&str> = names.iter().map(|(_, owner)| owner.as_str()).collect();
            assert_eq!(redis.call(&command), owners.join(" "));
            assert!(owners.iter().all(|owner| !self.failed.contains(*owner)));
        }
        let mut places = BTreeMap::new();
        for list in &self.lists {
            for job in redis
                .call(&format!("LRANGE {list} 0 -1"))
                .split_whitespace()
            {
                assert!(
                    !self.failed.contains(job),
                    "{job} was pushed, though that had failed"
                );
                assert!(
                    places.insert(job.to_owned(), list).is_none(),
                    "{job} is there twice"
                );
            }
        }
        for job in self.pushed.keys() {
            assert!(places.contains_key(job), "{job} is lost");
        }
        for (job, (list, _)) in &self.moved {
            assert_eq!(places.get(job), Some(&list), "{job}");
        }
        let holds: Vec<usize> = self.holds.values().map(Vec::len).collect();
        let (names, items, jobs) = (self.owners.len(), self.items.len(), self.moved.len());
        println!("{holds:?} locks, {names} names, {items} items, {jobs} jobs");
        assert!(holds.len() == 2 && names > 1 && items > 1 && jobs > 1);
    }

    /// In the order of the fencing tokens, each client gets the lock after all before it have lost it.
    fn check_locks(&mut self) {
        for (keyspace, holds) in &mut self.holds {
            holds.sort_by_key(|hold| hold.token);
            let mut until = 0;
            for pair in holds.windows(2) {
                until = until.max(pair[0].until);
                assert!(
                    pair[0].token < pair[1].token && until <= pair[1].granted,
                    "two clients of `{keyspace}` had the lock: {pair:?}"
                );
            }
        }
    }

    /// A job that was pushed after another one does not leave the queue before it.
    fn check_order_of_jobs(&self) {
        let jobs = self.moved.iter();
        let jobs = jobs.filter_map(|(job, (_, moved))| Some((job, self.pushed.get(job)?, moved)));
        let jobs: Vec<_> = jobs.collect();
        for (first, first_push, first_move) in &jobs {
            for (second, push, moved) in &jobs {
                let overtakes = first_push.ended < push.began && moved.ended < first_move.began;
                assert!(!overtakes, "{second} has overtaken {first}");
            }
        }
    }
}
