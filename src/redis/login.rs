//! `AUTH` and `HELLO`: the password is an access token.

use bytes::Bytes;
use sterna_evaluator::{Reply, parse_integer};

use crate::api::{Api, Caller, NodeHandle};

use super::own::{REDIS_VERSION, wrong_count};
use super::reply::error;
use super::session::Session;

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

impl Session {
    pub(super) fn auth<N: NodeHandle>(&mut self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let logged_in = match arguments {
            // Without access control, a token only selects its keyspace.
            [token] if !api.is_controlled && holder(token, api).is_none() => {
                return error(
                    "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                     configuration is correct?",
                );
            }
            [token] => self.log_in(b"default", token, api),
            [user, token] => self.log_in(user, token, api),
            _ => return error("ERR syntax error"),
        };
        logged_in.map_or_else(error, |()| Reply::OK)
    }

    /// Checks a token. `user` is its name, or `default`.
    fn log_in<N: NodeHandle>(
        &mut self,
        user: &[u8],
        token: &[u8],
        api: &Api<N>,
    ) -> Result<(), Bytes> {
        let Some((text, holder)) = holder(token, api) else {
            return if user == b"default" && !api.is_controlled {
                Ok(())
            } else {
                Err(WRONG_PASSWORD.into())
            };
        };
        if user != b"default" && holder.name().map(str::as_bytes) != Some(user) {
            return Err(WRONG_PASSWORD.into());
        }
        if let Err(why) = api.program_keyspace(&holder) {
            return Err(format!("NOPERM {}", why.message).into());
        }
        self.token = Some(text);
        self.caller = holder;
        Ok(())
    }

    pub(super) fn hello<N: NodeHandle>(&mut self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let mut protocol = self.protocol;
        let mut rest = arguments;
        if let Some((version, options)) = rest.split_first() {
            rest = options;
            protocol = match parse_integer(version) {
                None => {
                    return error("ERR Protocol version is not an integer or out of range");
                }
                Some(2) => 2,
                Some(3) => 3,
                Some(_) => return error("NOPROTO unsupported protocol version"),
            };
        }
        let mut name = None;
        while let Some((option, values)) = rest.split_first() {
            match values {
                [user, token, after @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    if let Err(text) = self.log_in(user, token, api) {
                        return error(text);
                    }
                    rest = after;
                }
                [value, after @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    if !is_name(value) {
                        return error(BAD_NAME);
                    }
                    name = Some(value);
                    rest = after;
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return error(format!("ERR Syntax error in HELLO option '{option}'"));
                }
            }
        }
        if self.is_stranger() {
            return error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
                 option can be used to authenticate the client and select the RESP protocol version at the same time",
            );
        }
        if let Some(name) = name {
            self.record.shown().name = Bytes::copy_from_slice(name);
        }
        self.protocol = protocol;
        let text = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let id = i64::try_from(self.record.id).unwrap_or(i64::MAX);
        Reply::Map(vec![
            (text("server"), text("redis")),
            (text("version"), text(REDIS_VERSION)),
            (text("proto"), Reply::Integer(i64::from(protocol))),
            (text("id"), Reply::Integer(id)),
            (text("mode"), text("standalone")),
            (text("role"), text("master")),
            (text("modules"), Reply::Array(Vec::new())),
        ])
    }
}

/// The text of a token, and who has it.
fn holder<N: NodeHandle>(token: &[u8], api: &Api<N>) -> Option<(String, Caller)> {
    let text = std::str::from_utf8(token).ok()?;
    let holder = api.token_holder(text).ok()?;
    Some((text.to_owned(), holder))
}

pub(super) const BAD_NAME: &str =
    "ERR Client names cannot contain spaces, newlines or special characters.";

/// Whether it may be the name of a connection: it is shown in lists with spaces in between.
pub(super) fn is_name(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// The error for a subcommand of `CLIENT` with too few or too many arguments.
pub(super) fn wrong_client_count(subcommand: &[u8]) -> Reply {
    let name = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
    error(wrong_count(&format!("client|{name}")))
}
