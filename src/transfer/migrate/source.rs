//! A running Redis or Valkey: how to connect to it, and how to get its snapshot as a replica does.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use clap::Args;
use indicatif::ProgressBar;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sterna_client::Credentials;
use sterna_client::internal::redis::{Connection, error_of};
use sterna_command::{CommandError, Result};
use sterna_core::evaluation::Reply;
use sterna_wire::text;

use crate::temporary;

/// Why a replica cannot serve as the source.
pub(super) const CUT_OFF: &str = "it is a replica that has lost its primary, and may lack writes: repair that link, or move from the primary";

/// Options for a source with TLS.
#[derive(Args, Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SourceTlsArgs {
    /// The CA of a rediss:// source [default: the CAs of this system]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// The client certificate for a rediss:// source
    #[arg(long, value_name = "FILE")]
    source_cert: Option<PathBuf>,
    /// The key of --source-cert [default: beside it, with the ending .key]
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
}

impl SourceTlsArgs {
    fn config(&self) -> Result<ClientConfig> {
        let trusted = Credentials {
            ca: self.source_ca.clone(),
            ..Credentials::default()
        };
        let mut config = trusted.tls()?;
        let Some(path) = &self.source_cert else {
            return Ok(config);
        };
        let unreadable = |flag: &str, path: &Path, why: &dyn std::fmt::Display| {
            CommandError::usage(format!("{flag} {}: {why}", path.display()))
        };
        let read = |path: &Path| File::open(path).and_then(text::read);

        let pem = read(path).map_err(|why| unreadable("--source-cert", path, &why))?;
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>();
        let chain: Vec<_> = chain.map_err(|why| unreadable("--source-cert", path, &why))?;
        if chain.is_empty() {
            return Err(unreadable(
                "--source-cert",
                path,
                &"it has no PEM certificate",
            ));
        }
        let beside = path.with_extension("key");
        let path = self.source_key.as_ref().unwrap_or(&beside);
        let pem = read(path).map_err(|why| unreadable("--source-key", path, &why))?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes());
        let key = key.map_err(|why| unreadable("--source-key", path, &why))?;
        let key = config.crypto_provider().key_provider.load_private_key(key);
        let key = key.map_err(|why| unreadable("--source-key", path, &why))?;
        let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
        config.client_auth_cert_resolver = Arc::new(identity);
        Ok(config)
    }
}

/// A place in a replication stream. Offsets can be compared only if the ids are equal: a restart or promotion changes the id.
pub(super) struct Position {
    pub(super) id: String,
    pub(super) offset: u64,
}

/// What `INFO replication` tells.
pub(super) struct Replication {
    pub(super) position: Position,
    /// The address of the server's primary, if it is a replica.
    pub(super) primary: Option<String>,
    /// Whether it is a replica that knows that it has lost its primary.
    pub(super) is_cut_off: bool,
}

/// A server to migrate from.
#[derive(Clone)]
pub(super) struct Source {
    /// `host:port`. Messages show only this, and never the password.
    pub(super) address: String,
    tls: Option<Arc<ClientConfig>>,
    /// The arguments of `AUTH`, if any.
    login: Vec<Bytes>,
}

impl Source {
    /// Reads `redis://[[user]:password@]host[:port]`, or the same with `rediss`.
    pub(super) fn parse(url: &str, tls: &SourceTlsArgs) -> Result<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let with_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
        let (name, port) = with_port.unwrap_or((host, "6379"));
        // If the `@` is missing, the password is in the name or the port.
        let is_ipv6 = name.starts_with('[') || name.parse::<Ipv6Addr>().is_ok();
        let is_name = !name.is_empty() && !name.contains([':', '?']);
        let is_host = (is_name || is_ipv6) && port.parse::<u16>().is_ok();
        if !matches!((scheme, database), ("redis" | "rediss", "" | "0")) || !is_host {
            return Err(CommandError::usage(
                "write the source as redis://[[USER]:PASSWORD@]HOST[:PORT], without a database: all are copied",
            ));
        }
        let decoded = |text: &str| Bytes::from_iter(percent_decode_str(text));
        let from_environment = std::env::var("REDISCLI_AUTH").ok().map(Bytes::from);
        let (user, password) = match (login.split_once(':'), from_environment) {
            (Some((user, password)), _) => (user, decoded(password)),
            (None, Some(password)) => (login, password),
            (None, None) => ("", decoded(login)),
        };
        let login = [decoded(user), password].into_iter();
        let tls = (scheme == "rediss").then(|| tls.config().map(Arc::new));
        Ok(Self {
            address: format!("{name}:{port}"),
            tls: tls.transpose()?,
            login: login.filter(|word| !word.is_empty()).collect(),
        })
    }

    /// Another server with the same credentials.
    pub(super) fn at(&self, address: String) -> Self {
        Self {
            address,
            ..self.clone()
        }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// An error that names this server.
    pub(super) fn error(&self, why: impl std::fmt::Display) -> CommandError {
        CommandError::Stopped(format!("the source {}: {why}", self.address))
    }

    pub(super) async fn connect(&self) -> io::Result<Connection> {
        let mut connection = Connection::open(&self.address, self.tls.as_ref()).await?;
        if let Some(password) = self.login.last() {
            connection.password = password.clone();
            let command = [&["AUTH".into()], self.login.as_slice()].concat();
            accepted(&connection.call(&command).await?)?;
        }
        Ok(connection)
    }

    /// Adds the likely cause to an error of the first connection. A server that wants TLS or a certificate may just hang up.
    pub(super) fn explain(&self, error: &io::Error) -> CommandError {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let cause = error.get_ref().and_then(|it| it.downcast_ref());
        let has_hung_up = matches!(cause, Some(rustls::Error::AlertReceived(_)))
            || [BrokenPipe, ConnectionReset, UnexpectedEof].contains(&error.kind());
        let advice = match &self.tls {
            _ if matches!(cause, Some(rustls::Error::InvalidCertificate(_))) => {
                "Its certificate must be for this host name, and from the CA in --source-ca"
            }
            _ if !has_hung_up => return self.error(error),
            Some(_) => {
                "If it wants a client certificate, give one that it trusts with --source-cert and --source-key"
            }
            None => "If it wants TLS, write rediss://",
        };
        self.error(format!("{error}\n{advice}"))
    }

    /// Becomes a replica, and writes the snapshot to `file`. Returns the connection, on which the later writes follow, and the
    /// position at which they begin.
    pub(super) async fn sync(
        &self,
        file: &mut File,
        bar: &ProgressBar,
    ) -> io::Result<(Connection, Position)> {
        let mut connection = self.connect().await?;
        accepted(&connection.call(&["INFO", "replication"]).await?)?;
        // A server may reject both commands. Without the version, Valkey 9 cannot send fields that expire.
        let abilities = ["REPLCONF", "capa", "eof", "capa", "psync2"];
        connection.call(&abilities).await?;
        connection.call(&["REPLCONF", "version", "9.0.0"]).await?;
        connection.send_command(&["PSYNC", "?", "-1"]).await?;
        let line = connection.line().await?;
        let start = line.strip_prefix("+FULLRESYNC ").and_then(|rest| {
            let mut words = rest.split(' ');
            let (id, offset) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
            Some(Position { id, offset })
        });
        let start = start.ok_or_else(|| refused(&line))?;
        let line = connection.line().await?;
        // In diskless replication the length is unknown: the snapshot ends with a mark, and nothing follows before the first ACK.
        let mark = line.strip_prefix("$EOF:").map(str::as_bytes);
        let length = line.strip_prefix('$').and_then(|it| it.parse().ok());
        let left = length.or(mark.map(|_| usize::MAX));
        let mut left = left.ok_or_else(|| refused(&line))?;
        loop {
            let received = &mut connection.received;
            let held_back = mark.map_or(0, <[u8]>::len);
            let bytes = received.split_to(left.min(received.len().saturating_sub(held_back)));
            file.write_all(&bytes).map_err(temporary::explain)?;
            bar.inc(bytes.len() as u64);
            left -= bytes.len();
            if left == 0 || mark == Some(received) {
                received.advance(held_back);
                return Ok((connection, start));
            }
            connection.receive().await?;
        }
    }
}

/// Asks a server for the state of its replication. `None` if it is busy with a script.
pub(super) async fn replication(connection: &mut Connection) -> io::Result<Option<Replication>> {
    let Some(info) = ask(connection, ["INFO", "replication"]).await? else {
        return Ok(None);
    };
    let field = |name| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    };
    let offset = field("master_repl_offset").and_then(|it| it.parse().ok());
    let (Some(id), Some(offset)) = (field("master_replid").map(str::to_owned), offset) else {
        return Err(io::Error::other(
            "INFO does not tell its replication id and offset",
        ));
    };
    let primary = field("master_host").zip(field("master_port"));
    Ok(Some(Replication {
        position: Position { id, offset },
        primary: primary.map(|(host, port)| format!("{host}:{port}")),
        is_cut_off: field("master_link_status").is_some_and(|it| it != "up"),
    }))
}

/// Sends a command whose reply is a text. `None` if the server is busy with a script.
pub(super) async fn ask(
    connection: &mut Connection,
    command: [&str; 2],
) -> io::Result<Option<String>> {
    let reply = connection.call(&command).await?;
    if let Reply::Bulk(text) = &reply {
        return Ok(Some(String::from_utf8_lossy(text).into_owned()));
    }
    if !reply.is_error("BUSY") {
        accepted(&reply)?;
    }
    Ok(None)
}

fn accepted(reply: &Reply) -> io::Result<()> {
    match error_of(reply) {
        Some(text) if text.starts_with("NOAUTH") => Err(io::Error::other(
            "it needs a password: write redis://:PASSWORD@HOST:PORT, or set REDISCLI_AUTH",
        )),
        Some(text) => Err(io::Error::other(text)),
        None => Ok(()),
    }
}

fn refused(line: &str) -> io::Error {
    if line.starts_with("-NOMASTERLINK") || line.starts_with("-MASTERDOWN") {
        return io::Error::other(CUT_OFF);
    }
    io::Error::other(format!(
        "it takes no replica ({line:.200}): allow PSYNC, REPLCONF and INFO, or import an RDB file"
    ))
}
