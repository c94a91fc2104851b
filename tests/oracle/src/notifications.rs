//! Compares the keyspace notifications of both servers.

use std::io;

use crate::connection::Connection;
use crate::session::Servers;

/// A subscriber to all notifications of each server.
pub(crate) struct Listeners {
    ours: Connection,
    theirs: Connection,
}

impl Listeners {
    /// Turns notifications on, and subscribes.
    pub(crate) fn open(servers: &Servers) -> io::Result<Self> {
        let listen = |address| {
            let mut connection = Connection::open(address)?;
            connection.prepare("CONFIG SET notify-keyspace-events KEA")?;
            connection.prepare("PSUBSCRIBE __key*")?;
            io::Result::Ok(connection)
        };
        Ok(Self {
            ours: listen(&servers.ours)?,
            theirs: listen(&servers.theirs)?,
        })
    }

    /// The first notification that differs, as each server has sent it.
    pub(crate) fn difference(&mut self, servers: &Servers) -> io::Result<Option<(String, String)>> {
        for address in [&servers.ours, &servers.theirs] {
            Connection::open(address)?.prepare("PUBLISH __keys-end now")?;
        }
        loop {
            let ours = self.ours.message()?.to_string();
            let theirs = self.theirs.message()?.to_string();
            if ours != theirs {
                return Ok(Some((ours, theirs)));
            }
            if ours.contains("__keys-end") {
                return Ok(None);
            }
        }
    }
}
