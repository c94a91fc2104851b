//! `CLIENT`: what a connection tells about itself and others.

use std::sync::Arc;

use bytes::Bytes;
use sterna_evaluator::{Reply, parse_integer};

use crate::api::{Api, Need, NodeHandle};

use super::clients::{ClientRecord, list};
use super::login::{BAD_NAME, is_name, wrong_client_count};
use super::own::unknown_subcommand;
use super::reply::{encoded, error, text};
use super::session::{Session, Silence};
use super::{RedisServer, address};

impl Session {
    pub(super) fn client_command<N: NodeHandle>(
        &mut self,
        arguments: &[Bytes],
        server: &RedisServer<N>,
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
            (b"info", []) => {
                let line = self.record.line(address(api));
                return text(&format!("{line}\n"), self.protocol);
            }
            (b"list", options) => match self.chosen(options, server) {
                Ok(clients) => return text(&list(&clients, address(api)), self.protocol),
                Err(reply) => reply,
            },
            (b"kill", [address]) => {
                let clients = self.visible(server);
                let found = clients.iter().find(|client| is_at(client, address));
                match found {
                    Some(client) => {
                        client.kill.cancel();
                        Reply::OK
                    }
                    None => error("ERR No such client"),
                }
            }
            (b"kill", options) if !options.is_empty() => self.kill(options, server),
            (b"reply", [mode]) => return self.set_silence(mode),
            (b"no-evict" | b"no-touch", [mode]) if is_switch(mode) => Reply::OK,
            (b"unpause", []) => Reply::OK,
            (b"getredir", []) => Reply::Integer(-1),
            (b"tracking", [mode]) if mode.eq_ignore_ascii_case(b"off") => Reply::OK,
            (b"tracking", _) => error(
                "ERR CLIENT TRACKING is not available: the server does not remember what clients read",
            ),
            (b"pause", _) => {
                error("ERR CLIENT PAUSE is not available: writes would go on at the other nodes")
            }
            (
                b"id" | b"getname" | b"setname" | b"setinfo" | b"info" | b"kill" | b"reply"
                | b"unpause" | b"getredir",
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
        self.silence = if mode.eq_ignore_ascii_case(b"on") {
            Silence::None
        } else if mode.eq_ignore_ascii_case(b"off") {
            Silence::All
        } else if mode.eq_ignore_ascii_case(b"skip") {
            Silence::Once
        } else {
            return encoded(&error("ERR syntax error"), self.protocol);
        };
        if self.silence == Silence::None {
            encoded(&Reply::OK, self.protocol)
        } else {
            Bytes::new()
        }
    }

    /// The connections that the client may see and end: all for an administrator, otherwise those of its token.
    fn visible<N: NodeHandle>(&self, server: &RedisServer<N>) -> Vec<Arc<ClientRecord>> {
        let own = self
            .caller
            .check(Need::Admin, None)
            .err()
            .map(|_why| self.user());
        server.clients.visible(own)
    }

    /// The connections that `CLIENT LIST` asks for.
    fn chosen<N: NodeHandle>(
        &self,
        options: &[Bytes],
        server: &RedisServer<N>,
    ) -> Result<Vec<Arc<ClientRecord>>, Reply> {
        let mut clients = self.visible(server);
        match options {
            [] => {}
            [word, kind] if word.eq_ignore_ascii_case(b"type") => keep_type(&mut clients, kind)?,
            [word, ids @ ..] if word.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| u64::try_from(parse_integer(id)?).ok());
                let Some(ids) = ids.collect::<Option<Vec<_>>>() else {
                    return Err(error("ERR Invalid client ID"));
                };
                clients.retain(|client| ids.contains(&client.id));
            }
            _ => return Err(error("ERR syntax error")),
        }
        Ok(clients)
    }

    /// Ends the connections for which all options hold, and replies with their number.
    fn kill<N: NodeHandle>(&self, options: &[Bytes], server: &RedisServer<N>) -> Reply {
        let mut clients = self.visible(server);
        let mut skips_own = true;
        for option in options.chunks(2) {
            let [name, value] = option else {
                return error("ERR syntax error");
            };
            match name.to_ascii_lowercase().as_slice() {
                b"id" => match parse_integer(value).and_then(|id| u64::try_from(id).ok()) {
                    Some(id) if id > 0 => clients.retain(|client| client.id == id),
                    _ => return error("ERR client-id should be greater than 0"),
                },
                b"addr" => clients.retain(|client| is_at(client, value)),
                b"user" => clients.retain(|client| client.shown().user.as_bytes() == value),
                b"type" => {
                    if let Err(reply) = keep_type(&mut clients, value) {
                        return reply;
                    }
                }
                b"skipme" => skips_own = !value.eq_ignore_ascii_case(b"no"),
                _ => return error("ERR syntax error"),
            }
        }
        clients.retain(|client| !skips_own || client.id != self.record.id);
        for client in &clients {
            client.kill.cancel();
        }
        Reply::count(clients.len())
    }
}

/// Keeps the connections of a type.
fn keep_type(clients: &mut Vec<Arc<ClientRecord>>, name: &Bytes) -> Result<(), Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => clients.retain(|client| !client.shown().is_subscribed()),
        b"pubsub" => clients.retain(|client| client.shown().is_subscribed()),
        b"master" | b"replica" | b"slave" => clients.clear(),
        _ => {
            let name = String::from_utf8_lossy(name);
            return Err(error(format!("ERR Unknown client type '{name}'")));
        }
    }
    Ok(())
}

fn is_at(client: &ClientRecord, address: &[u8]) -> bool {
    client.address.to_string().as_bytes() == address
}

fn is_switch(mode: &[u8]) -> bool {
    mode.eq_ignore_ascii_case(b"on") || mode.eq_ignore_ascii_case(b"off")
}
