//! `AUTH` and `HELLO`: the password is an access token, and the user name may choose a keyspace.

use bytes::Bytes;
use sterna_evaluator::{REDIS_VERSION, Reply, parse_integer};

use crate::api::commands::{failure, is_retryable, slots_of};
use crate::api::{Api, Caller, Error, ErrorKind, NodeHandle};
use crate::node::{Account, Dependency};
use crate::redis::connection::client_state::ClientState;
use crate::redis::reply::error;

use super::client::{BAD_NAME, is_valid_name};

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// Every token is longer than this.
const TOKEN_BYTES_MIN: usize = 32;

/// The credentials that a client has presented.
#[derive(Debug)]
pub(crate) enum Login {
    None,
    /// An access token, and the keyspace that the user name has chosen. The token is checked again before the client gets any data.
    Token(String, Option<String>),
    /// Without access control: the keyspace that the client gave as its user name.
    Keyspace(String),
    /// Without access control: a login has failed, so the client must not fall back to the default keyspace.
    Failed,
}

impl ClientState {
    pub(super) fn auth<N: NodeHandle>(&mut self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let logged_in = match arguments {
            // Without access control, a token only selects its keyspace.
            [token] if !must_be_token(token, api) => {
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

    /// Logs in. `user` is a keyspace, the name of the token, or `default`.
    fn log_in<N: NodeHandle>(
        &mut self,
        user: &[u8],
        password: &[u8],
        api: &Api<N>,
    ) -> Result<(), Bytes> {
        if !must_be_token(password, api) {
            return self.choose_keyspace(user, api);
        }
        let checked = check_token(user, password, api).map(|login| self.login = login);
        // Commands pipelined after a failed `AUTH` must not reach the default keyspace.
        if checked.is_err() && !api.is_controlled && !matches!(self.login, Login::Token(..)) {
            self.login = Login::Failed;
        }
        self.authenticate(api);
        checked
    }

    /// Logs in without a token. `user` is a keyspace for Redis clients, or `default`.
    fn choose_keyspace<N: NodeHandle>(&mut self, user: &[u8], api: &Api<N>) -> Result<(), Bytes> {
        let name = String::from_utf8_lossy(user);
        if name != "default" {
            let found = api.redis_keyspace(&Caller::in_keyspace(&name));
            let keyspace = found.map_err(|why| {
                // After a mistyped name, a lock meant for a strong keyspace must not be taken in an eventually consistent one.
                if is_retryable(&why) || api.topology.keyspaces.iter().any(|it| it.is_strong) {
                    self.login = Login::Failed;
                    self.authenticate(api);
                }
                if is_retryable(&why) {
                    return login_error(&why);
                }

                // Any password will do here, so Redis's words alone would send the user after the wrong cause.
                format!(
                    "{WRONG_PASSWORD} The user name is not that of a keyspace for Redis clients"
                )
                .into()
            })?;
            self.login = Login::Keyspace(keyspace.name.clone());
        } else if self.needs_auth() {
            return Err(WRONG_PASSWORD.into());
        } else if matches!(self.login, Login::Keyspace(_)) {
            self.login = Login::None;
        }
        self.authenticate(api);
        Ok(())
    }

    /// Checks the client's credentials again, because tokens and certificates can expire or be revoked.
    pub(crate) fn authenticate<N: NodeHandle>(&mut self, api: &Api<N>) {
        let found = match (&self.login, &self.client.admin) {
            (Login::Token(token, chosen), _) => api
                .token_holder(token)
                .map(|holder| holder.choosing(chosen.as_deref())),
            (Login::Keyspace(name), _) => Ok(Caller::in_keyspace(name)),
            (Login::None, _) if !api.is_controlled => Ok(Caller::Anybody),
            (Login::None, Some(certificate)) => api.administrator(certificate),
            (Login::None | Login::Failed, _) => Err(Error::new(
                ErrorKind::Unauthorized,
                "this node needs a token: send it with AUTH",
            )),
        };
        self.caller = found.unwrap_or_else(|why| Caller::Unauthenticated(Box::new(why)));
        let keyspace = api.find_redis_keyspace(&self.caller);
        self.last_keyspace = keyspace.map(|it| it.first_id).or(self.last_keyspace);
        self.account = keyspace.map_or_else(Account::default, |it| Account {
            keyspace: Some(it.id),
            dependency: Dependency::of_level(it.consistency, it.is_strong),
        });
        self.slots = slots_of(keyspace, self.slots.port, self.record.id);
    }

    pub(super) fn hello<N: NodeHandle>(&mut self, arguments: &[Bytes], api: &Api<N>) -> Reply {
        let mut protocol = self.protocol;
        let mut rest = arguments;
        if let Some((version, options)) = rest.split_first() {
            rest = options;
            protocol = match parse_integer(version) {
                None => return error("ERR Protocol version is not an integer or out of range"),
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
                    if !is_valid_name(value) {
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
        if self.needs_auth() {
            return error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
                 option can be used to authenticate the client and select the RESP protocol version at the same time",
            );
        }
        if let Some(name) = name {
            self.record.info().name = Bytes::copy_from_slice(name);
        }
        self.protocol = protocol;
        let text = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let id = i64::try_from(self.record.id).unwrap_or(i64::MAX);
        Reply::Map(vec![
            (text("server"), text("redis")),
            (text("version"), text(REDIS_VERSION)),
            (text("proto"), Reply::Integer(i64::from(protocol))),
            (text("id"), Reply::Integer(id)),
            (text("mode"), text(self.slots.port.mode())),
            (text("role"), text("master")),
            (text("modules"), Reply::Array(Vec::new())),
        ])
    }
}

/// Whether a password must be a valid token. Without access control it is ignored, unless it looks like a token, even a mistyped one.
fn must_be_token<N: NodeHandle>(password: &[u8], api: &Api<N>) -> bool {
    let text = String::from_utf8_lossy(password);
    let has_name =
        |name: &String| text.contains(&format!("{name}.")) && text.len() > TOKEN_BYTES_MIN;
    api.is_controlled
        || text.starts_with("sterna.")
        || api.node.revision().tokens.keys().any(has_name)
}

/// Checks that a token is valid for this user and for Redis clients.
fn check_token<N: NodeHandle>(user: &[u8], password: &[u8], api: &Api<N>) -> Result<Login, Bytes> {
    let (user, text) = (
        String::from_utf8_lossy(user),
        String::from_utf8_lossy(password),
    );
    let holder = api.token_holder(&text).map_err(|why| login_error(&why))?;
    let token = holder.token().ok_or(WRONG_PASSWORD)?;
    let is_redis = api.topology.redis_keyspace(&user).is_some();
    let is_dropped = api.topology.keyspace_named(&user).is_none();
    let is_named = token.keyspaces().any(|name| name == user) && (is_redis || is_dropped);
    // A new keyspace with the token's name must not take over the token's clients.
    let chosen = if user == "default" || holder.name() == Some(&user) && !is_named {
        None
    } else if is_named || is_redis && token.allows(&user) {
        Some(user.into_owned())
    } else {
        let unknown = api.keyspace(&user).err();
        return Err(unknown.map_or(WRONG_PASSWORD.into(), |why| login_error(&why)));
    };
    match api.redis_keyspace(&holder.choosing(chosen.as_deref())) {
        Ok(_) => Ok(Login::Token(text.into_owned(), chosen)),
        Err(why) if is_retryable(&why) => Err(login_error(&why)),
        Err(why) => Err(format!("NOPERM {}", why.message).into()),
    }
}

/// The reply to an unknown token or keyspace. Clients give up after `WRONGPASS`, so a node that may be behind says `LOADING`.
fn login_error(why: &Error) -> Bytes {
    if is_retryable(why) {
        failure(why).text().into()
    } else {
        WRONG_PASSWORD.into()
    }
}
