//! Conditional edits. The leader compares and writes in one step: in a script for a Redis key, and otherwise in the state machine.

use bytes::Bytes;
use sterna_core::evaluation::{CommandBatch, Reply, Statement, WatchedKey};
use sterna_core::state::Edit;
use sterna_core::{Data, Duration, Element, Operation, Outcome, WriteOp};
use sterna_evaluator::{DATABASES, stored_key};
use sterna_wire::edit::KeyEdit;

use crate::api::objects::{has_evaluator, warn_of_repeating};
use crate::api::sizes::{check_name, check_sizes, check_stored_key};
use crate::api::{Api, ClientWrite, Error, ErrorKind, NodeHandle, Privilege, RequestContext};
use crate::metrics::Op;

impl<N: NodeHandle> Api<N> {
    /// Applies an edit if its condition holds. That reveals data, so the caller must also be allowed to read.
    pub(crate) async fn edit(
        &self,
        edit: KeyEdit,
        request: &RequestContext<'_>,
    ) -> Result<(), Error> {
        request.caller.check(Privilege::Read, None)?;
        request.caller.check_key(&edit.key.0)?;
        let request = &request.regional();
        if !has_evaluator(request.keyspace) {
            let write = self.edit_write(edit, request)?;
            return self.write(write, request).await.map(drop);
        }
        let reply = match (&*edit.part, edit.old.len(), edit.new.len(), edit.ttl_s) {
            _ if edit.database >= DATABASES => return Err(invalid()),
            ("key", 1, 0, None) => self.delete_unchanged(&edit, request).await?,
            ("key", 0 | 1, 0, Some(_))
            | ("value" | "field" | "member" | "score" | "item", 0 | 1, 0 | 1, None)
            | ("entry", 0, _, None)
            | ("entry", _, 0, None) => self.run_edit(&edit, script(&edit), None, request).await?,
            _ => return Err(invalid()),
        };
        if matches!(reply, Reply::Null | Reply::NullArray) {
            let message = "nothing was written: the key has changed; read it and decide again";
            return Err(Error::new(ErrorKind::ConditionFailed, message));
        }
        Ok(())
    }

    fn edit_write(
        &self,
        edit: KeyEdit,
        request: &RequestContext<'_>,
    ) -> Result<ClientWrite, Error> {
        let (limits, key, name) = (&self.topology.limits, edit.key.0.clone(), &edit.name.0);
        let new = edit.new.first().map(|new| new.0.clone());
        let name_bytes_max = if let Some(new) = &new {
            check_sizes(limits, &key, new.len())?;
            limits.key_bytes_max
        } else {
            check_stored_key(limits, &key)?;
            sterna_core::Limits::KEY_BYTES_MAX
        };
        let name = check_name(name_bytes_max, name).map(|()| name.clone());
        let write = |edit| ClientWrite::new(key, WriteOp::Edit(Box::new(edit)));
        let element = match (&*edit.part, edit.ttl_s) {
            _ if edit.database > 0 || edit.new.len() > 1 => return Err(invalid()),
            ("key", None) if new.is_none() => return Ok(write(Edit::DeleteKey(etag(&edit)?))),
            ("value", _) => Element::Value,
            ("field", _) => Element::Field(name?),
            ("member", _) if new.iter().all(Bytes::is_empty) => Element::Member(name?),
            ("counter", None) if edit.name.0.is_empty() => Element::Counter,
            ("counter", None) => Element::FieldCounter(name?),
            _ => return Err(invalid()),
        };
        let mut write = write(Edit::Element {
            element,
            keeps_expiry: edit.ttl_s.is_none() && !edit.old.is_empty(),
            old: edit.old.into_iter().map(|old| old.0).collect(),
            new,
        });
        let ttl = edit.ttl_s.map(u64::from).map(Duration::from_secs);
        write.ttl = ttl.or(request.keyspace.ttl).filter(|ttl| !ttl.is_zero());
        Ok(write)
    }

    /// Compares the hash of a Redis key while it is watched, and deletes it in a transaction.
    async fn delete_unchanged(
        &self,
        edit: &KeyEdit,
        request: &RequestContext<'_>,
    ) -> Result<Reply, Error> {
        let key = &edit.key.0;
        let command = |name: &'static str| vec![name.into(), key.clone()];
        let versions = self.run_edit(edit, command("WATCH"), None, request).await?;
        let partition = self.partition_of(request.keyspace, key);
        let inspect = Operation::Inspect(partition, stored_key(edit.database, key));
        let outcome = self.call(Op::Get, inspect, request).await;
        let Outcome::Read(Data::Inspection(found), _) = outcome else {
            return Err(self.error(&outcome, request));
        };
        if found.hash == Some(etag(edit)?)
            && let Reply::Array(versions) = versions
            && let [version] = versions.as_slice()
            && let Some(watched) = WatchedKey::from_reply(edit.database, key, version)
        {
            let watched = Some(vec![watched]);
            return self.run_edit(edit, command("DEL"), watched, request).await;
        }
        Ok(Reply::Null)
    }

    async fn run_edit(
        &self,
        edit: &KeyEdit,
        command: Vec<Bytes>,
        watched: Option<Vec<WatchedKey>>,
        request: &RequestContext<'_>,
    ) -> Result<Reply, Error> {
        let statement = Statement {
            database: edit.database,
            watched,
            commands: vec![command],
        };
        let batch = CommandBatch {
            protocol: 2,
            access: request.caller.command_access(),
            may_wait: false,
            statements: [statement].into(),
        };
        let partition = self.partition_of(request.keyspace, &edit.key.0);
        loop {
            let replies = self.evaluate(partition, batch.clone(), request).await;
            match replies.map_err(warn_of_repeating)?.pop() {
                Some(Reply::Error(text)) => {
                    let text = String::from_utf8_lossy(&text);
                    let cause = text.split(" script: ").next().unwrap_or_default();
                    let (kind, why) = match cause.split_once(' ').unwrap_or(("", cause)) {
                        // After `EXECABORT`, a new leader could not tell whether the key had changed.
                        ("OOM" | "EXECABORT", why) => (ErrorKind::Unavailable, why),
                        (_, why) => (ErrorKind::Unsupported, why),
                    };
                    return Err(Error::new(kind, format!("nothing was written: {why}")));
                }
                Some(reply) => return Ok(reply),
                None => {} // The leader is loading a large key.
            }
        }
    }
}

fn script(edit: &KeyEdit) -> Vec<Bytes> {
    let mut command = vec!["EVAL".into(), include_str!("edit.lua").into(), "1".into()];
    command.extend([edit.key.0.clone(), edit.part.clone().into()]);
    command.push(edit.name.0.clone());
    command.push(edit.ttl_s.unwrap_or(0).to_string().into());
    command.push(edit.old.len().to_string().into());
    command.extend(edit.old.iter().chain(&edit.new).map(|text| text.0.clone()));
    command
}

fn etag(edit: &KeyEdit) -> Result<u128, Error> {
    let digits = String::from_utf8_lossy(&edit.old.first().ok_or_else(invalid)?.0);
    u128::from_str_radix(&digits, 16).map_err(|_not_hex| invalid())
}

fn invalid() -> Error {
    let message =
        "this keyspace has no such edit: check `part`, `old`, `new`, `ttl_s` and `database`";
    Error::new(ErrorKind::Unsupported, message)
}
