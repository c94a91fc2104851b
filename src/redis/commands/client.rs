//! The subcommands of `CLIENT` that concern only the calling connection. [`super::distributed`] dispatches the others.

use bytes::Bytes;
use sterna_evaluator::Reply;

use crate::api::{Api, NodeHandle};
use crate::redis::address;
use crate::redis::connection::client_state::{ClientState, Silence};
use crate::redis::reply::{encoded, error, unknown_subcommand, verbatim, wrong_count};

pub(crate) const BAD_NAME: &str =
    "ERR Client names cannot contain spaces, newlines or special characters.";

impl ClientState {
    pub(super) fn client_command<N: NodeHandle>(
        &mut self,
        arguments: &[Bytes],
        api: &Api<N>,
    ) -> Bytes {
        let Some((subcommand, rest)) = arguments.split_first() else {
            return Bytes::new();
        };
        let reply = match (subcommand.to_ascii_lowercase().as_slice(), rest) {
            (b"id", []) => Reply::Integer(i64::try_from(self.record.id).unwrap_or(i64::MAX)),
            (b"getname", []) => {
                let name = self.record.shown().name.clone();
                Reply::bulk_or_null(Some(name).filter(|name| !name.is_empty()))
            }
            (b"setname", [name]) if is_name(name) => {
                self.record.shown().name = Bytes::copy_from_slice(name);
                Reply::OK
            }
            (b"setname", [_]) => error(BAD_NAME),
            (b"setinfo", [what, value]) => self.set_info(what, value),
            (b"info", []) => verbatim(&format!("{}\n", self.record.line(address(api)))),
            (b"reply", [mode]) => return self.set_silence(mode),
            (b"no-evict" | b"no-touch", [mode]) if is_switch(mode) => Reply::OK,
            (b"unpause", []) => Reply::OK,
            (b"getredir", []) => Reply::Integer(self.redirect()),
            (b"caching", [answer]) => self.set_caching(answer),
            (b"trackinginfo", []) => self.tracking_info(),
            (b"pause", _) => {
                error("ERR CLIENT PAUSE is not available: writes would go on at the other nodes")
            }
            (
                b"id" | b"getname" | b"setname" | b"setinfo" | b"info" | b"reply" | b"caching"
                | b"trackinginfo" | b"unpause" | b"getredir",
                _,
            ) => wrong_client_count(subcommand),
            (b"no-evict" | b"no-touch", _) => error("ERR syntax error"),
            _ => unknown_subcommand("CLIENT", subcommand),
        };
        encoded(&reply, self.protocol)
    }

    fn set_info(&self, what: &Bytes, value: &Bytes) -> Reply {
        let mut shown = self.record.shown();
        let field = if what.eq_ignore_ascii_case(b"lib-name") {
            &mut shown.lib_name
        } else if what.eq_ignore_ascii_case(b"lib-ver") {
            &mut shown.lib_version
        } else {
            let what = String::from_utf8_lossy(what);
            return error(format!("ERR Unrecognized option '{what}'"));
        };
        if !is_name(value) {
            let what = String::from_utf8_lossy(what).to_ascii_lowercase();
            return error(format!(
                "ERR {what} cannot contain spaces, newlines or special characters."
            ));
        }
        *field = Bytes::copy_from_slice(value);
        Reply::OK
    }

    fn set_silence(&mut self, mode: &Bytes) -> Bytes {
        self.silence = match mode.to_ascii_lowercase().as_slice() {
            b"on" => Silence::None,
            b"off" => Silence::All,
            b"skip" => Silence::Once,
            _ => return encoded(&error("ERR syntax error"), self.protocol),
        };
        match self.silence {
            Silence::None => encoded(&Reply::OK, self.protocol),
            Silence::Once | Silence::All => Bytes::new(),
        }
    }
}

fn is_switch(mode: &[u8]) -> bool {
    mode.eq_ignore_ascii_case(b"on") || mode.eq_ignore_ascii_case(b"off")
}

/// Whether a client name is valid. `CLIENT LIST` separates its fields with spaces.
pub(crate) fn is_name(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// The error for a subcommand of `CLIENT` with too few or too many arguments.
pub(crate) fn wrong_client_count(subcommand: &[u8]) -> Reply {
    let name = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
    error(wrong_count(&format!("client|{name}")))
}
