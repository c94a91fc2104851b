//! Turns a command that the source has sent to its replicas into commands for Sterna.
//!
//! Most stay as they are. The source sends only what has had an effect, so conditions are dropped.

use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_wire::rdb::{Element, quoted, read_payload, set_expiring_field};

use super::deadlines::Deadlines;
use super::{DATABASES, parse, text};

/// The commands for Sterna, and what they leave out.
#[derive(Default)]
pub(super) struct Translation {
    pub(super) commands: Vec<Vec<Bytes>>,
    pub(super) loss: Option<String>,
}

/// Translates one command.
pub(super) struct Translator<'a> {
    pub(super) deadlines: &'a mut Deadlines,
    pub(super) database: u64,
    pub(super) now_ms: u64,
}

impl Translator<'_> {
    /// Translates the command `name`, which must be in upper case.
    pub(super) fn translate(&mut self, name: &[u8], arguments: &[Bytes]) -> Translation {
        let database = self.database;
        let lost = |what: String| Translation {
            commands: Vec::new(),
            loss: Some(what),
        };
        let of_key =
            |key: &Bytes, what: &str| format!("key {} in database {database} {what}", quoted(key));
        let commands = match (name, arguments) {
            (b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT", _) => Vec::new(),
            (b"FUNCTION", _) => {
                return lost(
                    "the source has changed its functions, and Sterna has none".to_owned(),
                );
            }
            (_, [key, ..]) if database >= DATABASES && name != b"FLUSHALL" => {
                return lost(of_key(
                    key,
                    "does not fit: Sterna has only the databases 0 to 15",
                ));
            }
            (b"FLUSHDB", _) if database >= DATABASES => Vec::new(),
            (b"RESTORE" | b"RESTORE-ASKING", [key, time, payload, options @ ..]) => {
                self.restore(key, time, payload, options)
            }
            (b"MSETEX", [count, rest @ ..]) => {
                let words = parse(count).map_or(0, |count: usize| count.saturating_mul(2));
                let (pairs, options) = rest.split_at(words.min(rest.len()));
                let pairs = pairs.as_chunks().0.iter();
                Vec::from_iter(pairs.map(|[key, value]| self.set(key, value, options)))
            }
            (b"XADD" | b"XTRIM", [key, rest @ ..]) => {
                let start = vec![Bytes::copy_from_slice(name), key.clone()];
                Vec::from_iter(stream_command(start, rest))
            }
            _ => vec![self.rewritten(name, arguments).unwrap_or_else(|| {
                self.track(name, arguments);
                [&[Bytes::copy_from_slice(name)], arguments].concat()
            })],
        };
        Translation {
            commands,
            loss: None,
        }
    }

    /// `None` if the command stays as it is.
    fn rewritten(&mut self, name: &[u8], arguments: &[Bytes]) -> Option<Vec<Bytes>> {
        Some(match (name, arguments) {
            (b"SET", [key, value, options @ ..]) => self.set(key, value, options),
            (b"SETEX", [key, time, value]) => self.set(key, value, &["EX".into(), time.clone()]),
            (b"PSETEX", [key, time, value]) => self.set(key, value, &["PX".into(), time.clone()]),
            // Unlike `MSET`, it cannot be divided among partitions. None of its keys had a deadline.
            (b"MSETNX", pairs) => [&["MSET".into()], pairs].concat(),
            (b"EXPIRE", [key, time, ..]) => self.expire(key, "EX", time)?,
            (b"PEXPIRE", [key, time, ..]) => self.expire(key, "PX", time)?,
            (b"EXPIREAT", [key, time, ..]) => self.expire(key, "EXAT", time)?,
            (b"PEXPIREAT", [key, time, ..]) => self.expire(key, "PXAT", time)?,
            (b"HPEXPIREAT", [key, time, rest @ ..]) => {
                let (_, names) = split_fields(rest, 1)?;
                let at = self.field_deadline(key, names, parse(time)?);
                let start = ["HPEXPIREAT".into(), key.clone(), text(at)];
                [&start[..], &["FIELDS".into(), text(names.len())], names].concat()
            }
            (b"HSETEX", [key, rest @ ..]) => self.hsetex(key, rest)?,
            _ => return None,
        })
    }

    fn hsetex(&mut self, key: &Bytes, arguments: &[Bytes]) -> Option<Vec<Bytes>> {
        let (options, fields) = split_fields(arguments, 2)?;
        let mut command = vec!["HSETEX".into(), key.clone()];
        if let Some(at) = self.expiry(&options) {
            let at = self.field_deadline(key, fields.iter().step_by(2), at);
            command.extend(["PXAT".into(), text(at)]);
        } else if options.iter().any(|it| is(it, "KEEPTTL")) {
            command.push("KEEPTTL".into());
        }

        command.extend(["FIELDS".into(), text(fields.len() / 2)]);
        command.extend_from_slice(fields);
        Some(command)
    }

    fn restore(
        &mut self,
        key: &Bytes,
        time: &Bytes,
        payload: &Bytes,
        options: &[Bytes],
    ) -> Vec<Vec<Bytes>> {
        let is_absolute = options.iter().any(|it| is(it, "ABSTTL"));
        let unit = if is_absolute { "PXAT" } else { "PX" };
        let at = self.expiry(&[unit.into(), time.clone()]);
        let at = at.filter(|_| time != "0");
        let at = at.map_or_else(|| text(0), |at| self.deadline(key, at));
        let start = ["RESTORE".into(), key.clone(), at.clone(), payload.clone()];
        let mut commands = vec![[&start[..], &["REPLACE".into(), "ABSTTL".into()]].concat()];

        // The payload has the true deadlines of fields, so those that are postponed are written again. `RESTORE` reports any damage.
        drop(read_payload(payload, &mut |element| {
            if let Element::ExpiringField(name, value, in_source) = element {
                let in_sterna = self.field_deadline(key, [&name], in_source);
                if in_sterna != in_source {
                    commands.push(set_expiring_field(key, name, value, in_sterna));
                }
            }
            ControlFlow::Continue(())
        }));
        if commands.len() > 1 && at != "0" {
            // If all fields had expired, they have made a new key.
            commands.push(vec!["PEXPIREAT".into(), key.clone(), at]);
        }
        commands
    }

    /// Follows a deadline that a command removes, or gives to another key.
    fn track(&mut self, name: &[u8], arguments: &[Bytes]) {
        let (database, deadlines) = (self.database, &mut *self.deadlines);
        let db_key = |key: &Bytes| (database, key.clone());
        match (name, arguments) {
            (b"PERSIST", [key]) => deadlines.persist(&db_key(key)),
            (b"HDEL", [key, names @ ..]) => deadlines.forget_fields(&db_key(key), names),
            (b"DEL" | b"UNLINK", keys) => {
                for key in keys {
                    deadlines.forget(&db_key(key));
                }
            }
            (b"RENAME" | b"RENAMENX", [from, to]) if from != to => {
                deadlines.copy(&db_key(from), database, to);
                deadlines.forget(&db_key(from));
            }
            (b"MOVE", [key, to]) => {
                deadlines.copy(&db_key(key), parse(to).unwrap_or(database), key);
                deadlines.forget(&db_key(key));
            }
            (b"COPY", [from, to, options @ ..]) => {
                let other = options.iter().rev().find_map(|it| parse(it));
                deadlines.copy(&db_key(from), other.unwrap_or(database), to);
            }
            (b"FLUSHDB", _) => deadlines.clear(Some(database)),
            (b"FLUSHALL", _) => deadlines.clear(None),
            _ => {}
        }
    }

    fn set(&mut self, key: &Bytes, value: &Bytes, options: &[Bytes]) -> Vec<Bytes> {
        let mut command = vec!["SET".into(), key.clone(), value.clone()];
        if let Some(at) = self.expiry(options) {
            command.extend(["PXAT".into(), self.deadline(key, at)]);
        } else if options.iter().any(|it| is(it, "KEEPTTL")) {
            command.push("KEEPTTL".into());
        } else {
            self.deadlines.forget(&(self.database, key.clone()));
        }
        command
    }

    fn expire(&mut self, key: &Bytes, unit: &'static str, time: &Bytes) -> Option<Vec<Bytes>> {
        let at = self.expiry(&[unit.into(), time.clone()])?;
        Some(vec![
            "PEXPIREAT".into(),
            key.clone(),
            self.deadline(key, at),
        ])
    }

    /// The deadline in options such as those of `SET`. Redis 6 sends relative times.
    fn expiry(&self, options: &[Bytes]) -> Option<u64> {
        options.windows(2).find_map(|pair| {
            let (unit_ms, since) = match pair.first()?.to_ascii_uppercase().as_slice() {
                b"EX" => (1000, self.now_ms),
                b"PX" => (1, self.now_ms),
                b"EXAT" => (1000, 0),
                b"PXAT" => (1, 0),
                _ => return None,
            };
            let time: i64 = parse(pair.last()?)?;
            Some(since.saturating_add_signed(time.saturating_mul(unit_ms)))
        })
    }

    fn deadline(&mut self, key: &Bytes, at: u64) -> Bytes {
        text(self.deadlines.set(self.database, key, at, self.now_ms))
    }

    fn field_deadline<'n>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes>,
        at: u64,
    ) -> u64 {
        let db_key = (self.database, key.clone());
        self.deadlines.set_fields(&db_key, names, at, self.now_ms)
    }
}

/// Splits arguments into the options, and what follows `FIELDS count`: `width` words for each field.
fn split_fields(arguments: &[Bytes], width: usize) -> Option<(Vec<Bytes>, &[Bytes])> {
    let start = arguments.iter().position(|it| is(it, "FIELDS"))?;
    let (before, rest) = arguments.split_at(start);
    let count: usize = parse(rest.get(1)?)?;
    let (fields, after) = rest.get(2..)?.split_at_checked(count.checked_mul(width)?)?;
    Some(([before, after].concat(), fields))
}

/// Appends the rest of an `XADD` or `XTRIM`. The source has made its bound exact, but leaves in options that then have no meaning.
/// `None` for an entry without an id: the source has found it to be a duplicate, and has not added it.
fn stream_command(mut command: Vec<Bytes>, mut rest: &[Bytes]) -> Option<Vec<Bytes>> {
    while let Some(word) = rest.first() {
        let (count, is_kept) = match word.to_ascii_uppercase().as_slice() {
            b"MAXLEN" | b"MINID" if rest.get(1).is_some_and(|it| it == "=" || it == "~") => {
                (3, true)
            }
            b"MAXLEN" | b"MINID" => (2, true),
            b"KEEPREF" | b"NOMKSTREAM" => (1, false),
            b"LIMIT" | b"IDMPAUTO" => (2, false),
            b"IDMP" => (3, false),
            _ => break,
        };
        let option = rest.split_off(..count.min(rest.len())).unwrap_or_default();
        if is_kept {
            command.extend_from_slice(option);
        }
    }
    command.extend_from_slice(rest);
    rest.first().is_none_or(|id| id != "*").then_some(command)
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}
