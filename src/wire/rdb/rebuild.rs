//! The commands that build a key from its elements.

use bytes::Bytes;

use super::{Element, Group, History, StreamId, set_expiring_field, text};

/// A command ends at this many arguments, or at `BYTES_FULL` unless a single element is larger.
const ARGUMENTS_FULL: usize = 2_000;
const BYTES_FULL: usize = 256 << 10;

/// Generates the commands that create a key. The key must not exist, unless the new value is a string.
#[derive(Debug)]
pub struct Rebuild {
    key: Bytes,
    /// The command that takes the next elements.
    open: Vec<Bytes>,
    open_bytes: usize,
    /// The ids of a stream's entries, in order.
    ids: Vec<StreamId>,
    history: History,
}

impl Rebuild {
    /// Begins a key.
    pub fn new(key: Bytes) -> Self {
        Self {
            key,
            open: Vec::new(),
            open_bytes: 0,
            ids: Vec::new(),
            history: History::default(),
        }
    }

    /// Adds the next element, and emits the commands that are complete.
    pub fn add(&mut self, element: Element, out: &mut dyn FnMut(Vec<Bytes>)) {
        match element {
            Element::Text(value) => out(self.command("SET", [value])),
            Element::Item(item) => self.extend("RPUSH", [item], out),
            Element::Member(member) => self.extend("SADD", [member], out),
            Element::Field(name, value) => self.extend("HSET", [name, value], out),
            Element::ExpiringField(name, value, at) => {
                out(set_expiring_field(&self.key, name, value, at));
            }
            Element::Scored(member, score) => {
                self.extend("ZADD", [format!("{score:e}").into(), member], out);
            }
            Element::Entry(id, fields) => {
                self.ids.push(id);
                out(self.command("XADD", [text(id)].into_iter().chain(fields)));
            }
            Element::History(history) => {
                if self.ids.is_empty() {
                    out(self.command("XADD", ["MAXLEN", "0", "0-1", "", ""].map(Bytes::from)));
                }
                self.history = history;
                out(self.set_history());
            }
            Element::Group(group) => self.group(&group, out),
            Element::Omitted(_) => {}
        }
    }

    /// Emits the partly filled command, if there is one.
    pub fn flush(&mut self, out: &mut dyn FnMut(Vec<Bytes>)) {
        if !self.open.is_empty() {
            out(std::mem::take(&mut self.open));
        }
        self.open_bytes = 0;
    }

    fn command(&self, name: &'static str, rest: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        let start = [name.into(), self.key.clone()];
        start.into_iter().chain(rest).collect()
    }

    fn extend<const N: usize>(
        &mut self,
        name: &'static str,
        arguments: [Bytes; N],
        out: &mut dyn FnMut(Vec<Bytes>),
    ) {
        let bytes: usize = arguments.iter().map(Bytes::len).sum();
        if self.open.len() >= ARGUMENTS_FULL || self.open_bytes + bytes > BYTES_FULL {
            self.flush(out);
        }
        if self.open.is_empty() {
            self.open = self.command(name, []);
        }
        self.open.extend(arguments);
        self.open_bytes += bytes;
    }

    fn set_history(&self) -> Vec<Bytes> {
        let History {
            last,
            deleted,
            added,
        } = self.history;
        let added = text(added.max(self.ids.len() as u64));
        let deleted = text(deleted.min(last));
        let options = ["ENTRIESADDED".into(), added, "MAXDELETEDID".into(), deleted];
        self.command("XSETID", [text(last)].into_iter().chain(options))
    }

    fn group(&self, group: &Group, out: &mut dyn FnMut(Vec<Bytes>)) {
        let xgroup = |action: &'static str, rest: &[Bytes]| {
            let start = [
                "XGROUP".into(),
                action.into(),
                self.key.clone(),
                group.name.clone(),
            ];
            [&start, rest].concat()
        };
        let read = group.entries_read.map_or_else(|| text(-1), text);
        let position = [text(group.delivered), "ENTRIESREAD".into(), read];
        out(xgroup("CREATE", &position));
        let mut has_placeholders = false;
        for consumer in &group.consumers {
            out(xgroup(
                "CREATECONSUMER",
                std::slice::from_ref(&consumer.name),
            ));
            for pending in &consumer.pending {
                let id = text(pending.id);
                let place = self.command("PLACE", ["ENTRY".into(), id.clone()]);
                // An entry stays pending when it is deleted, but only one that exists can be claimed.
                let is_deleted = self.ids.binary_search(&pending.id).is_err();
                if is_deleted {
                    out([place.clone(), vec![Bytes::new(); 2]].concat());
                }
                let claim = [group.name.clone(), consumer.name.clone(), text(0), id];
                let mut claim = self.command("XCLAIM", claim);
                claim.extend(["TIME".into(), text(pending.delivered_ms)]);
                claim.extend(["RETRYCOUNT".into(), text(pending.deliveries)]);
                claim.extend(["FORCE".into(), "JUSTID".into()]);
                out(claim);
                if is_deleted {
                    out(place);
                }
                has_placeholders |= is_deleted;
            }
        }
        if has_placeholders {
            out(self.set_history());
        }
    }
}
