//! A blocking Redis client. In its texts, `|` separates commands, and likewise replies.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::evaluation::Reply;
use sterna_wire::resp;

use super::ProcessCluster;
use super::wait::TIMEOUT;

/// The text of a missing value.
pub(crate) const NIL: &str = "nil";

pub(crate) struct RedisClient(BufReader<TcpStream>);

impl RedisClient {
    pub(crate) fn connect(address: &str) -> Self {
        Self::try_connect(address).unwrap()
    }

    pub(crate) fn try_connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)).with_timeout(TIMEOUT))
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        self.0.get_ref().set_read_timeout(Some(timeout)).unwrap();
        self
    }

    /// Whether a reply has begun to arrive. It does not wait.
    pub(crate) fn has_reply(&self) -> bool {
        let stream = self.0.get_ref();
        stream.set_nonblocking(true).unwrap();
        let has_bytes = stream.peek(&mut [0]).is_ok();
        stream.set_nonblocking(false).unwrap();

        has_bytes || !self.0.buffer().is_empty()
    }

    /// Sends commands over a new connection to a node that may be down. Returns the last reply, unless that is an error.
    pub(crate) fn try_call(address: &str, commands: &str) -> io::Result<String> {
        Self::try_connect(address)?.try_last(commands)
    }

    /// Like [`Self::try_call`], over this connection.
    pub(crate) fn try_last(&mut self, commands: &str) -> io::Result<String> {
        let replies = self.pipeline(commands)?;
        let last = replies.last().unwrap();
        if matches!(last, Reply::Error(_)) {
            return Err(io::Error::other(text_of(last)));
        }
        Ok(text_of(last))
    }

    /// Sends inline commands as one pipeline. Returns the [`text_of`] their replies.
    pub(crate) fn call(&mut self, commands: &str) -> String {
        Vec::from_iter(self.pipeline(commands).unwrap().iter().map(text_of)).join("|")
    }

    /// Like [`Self::call`], but shortens each error to its code, except for `MOVED`.
    pub(crate) fn call_brief(&mut self, commands: &str) -> String {
        let brief = |reply| {
            let Reply::Error(error) = &reply else {
                return text_of(&reply);
            };
            let count = if reply.is_error("MOVED") { 3 } else { 1 };
            Vec::from_iter(str::from_utf8(error).unwrap().split(' ').take(count)).join(" ")
        };
        Vec::from_iter(self.pipeline(commands).unwrap().into_iter().map(brief)).join("|")
    }

    /// Sends commands. Returns their replies and any pushes as they are on the wire, with `|` at the end of each line.
    pub(crate) fn call_raw(&mut self, commands: &str) -> String {
        self.send(&format!("{commands}|ECHO end")).unwrap();
        self.read_until("$3|end|")
    }

    /// Sends one command, whose arguments may be long or binary.
    pub(crate) fn call_args(&mut self, args: &[impl AsRef<[u8]>]) -> Reply {
        self.pipeline_args(&[Vec::from_iter(args)])
            .unwrap()
            .remove(0)
    }

    /// Sends such commands as one pipeline. Returns their replies.
    pub(crate) fn pipeline_args(
        &mut self,
        commands: &[Vec<impl AsRef<[u8]>>],
    ) -> io::Result<Vec<Reply>> {
        let commands =
            Vec::from_iter(commands.iter().map(|args| {
                Reply::bulks(args.iter().map(|arg| Bytes::copy_from_slice(arg.as_ref())))
            }));
        self.0
            .get_mut()
            .write_all(&resp::encode_all(&commands, 2))?;
        commands.iter().map(|_| self.read_reply()).collect()
    }

    /// Sends one command, with `value` in place of the argument `$`.
    pub(crate) fn call_with(&mut self, line: &str, value: &[u8]) -> Reply {
        let args = line.split(' ').map(str::as_bytes);
        let args = args.map(|arg| if arg == b"$" { value } else { arg });
        self.call_args(&Vec::from_iter(args))
    }

    /// Sends commands one by one, without regard to quotes. All must succeed. Returns the last reply.
    pub(crate) fn ok(&mut self, lines: &str) -> Reply {
        let mut reply = Reply::Null;
        for line in lines.split('|') {
            reply = self.call_args(&Vec::from_iter(line.split(' ')));
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
        reply
    }

    pub(crate) fn script(&mut self, text: &str) {
        assert_eq!(self.call_args(&["EVAL", text, "0"]), Reply::Null);
    }

    /// The strings in the reply to a command.
    pub(crate) fn strings(&mut self, line: &str) -> Vec<Bytes> {
        leaves(&self.ok(line))
    }

    /// Sends commands, but does not wait for their replies.
    pub(crate) fn send(&mut self, commands: &str) -> io::Result<()> {
        let lines = commands.replace('|', "\r\n") + "\r\n";
        self.0.get_mut().write_all(lines.as_bytes())
    }

    /// The [`text_of`] the next reply or message.
    pub(crate) fn receive(&mut self) -> String {
        text_of(&self.read_reply().unwrap())
    }

    /// Reads lines, as [`Self::call_raw`] shows them, up to `end`. Returns all that came before.
    pub(crate) fn read_until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            let mut line = String::new();
            let count = self.0.read_line(&mut line);
            assert!(matches!(count, Ok(1..)), "no {end} in {text}: {count:?}");
            text += &line.replace("\r\n", "|");
        }
        text.strip_suffix(end).unwrap().to_owned()
    }

    /// Reads until the server closes the connection.
    pub(crate) fn read_to_end(&mut self) -> String {
        io::read_to_string(&mut self.0).unwrap()
    }

    /// Sends inline commands to a node that may die. Returns their replies.
    pub(crate) fn pipeline(&mut self, commands: &str) -> io::Result<Vec<Reply>> {
        self.send(commands)?;
        commands.split('|').map(|_| self.read_reply()).collect()
    }

    /// Reads the bytes of exactly one RESP2 reply, and decodes them.
    fn read_reply(&mut self) -> io::Result<Reply> {
        let (mut bytes, mut missing) = (Vec::new(), 1);
        while missing > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            bytes.extend(line.as_bytes());
            missing -= 1;
            let (kind, count) = line.trim_end().split_at_checked(1).unwrap_or_default();
            match (kind, count.parse::<u64>()) {
                ("*", Ok(count)) => missing += count,
                ("$", Ok(count)) => _ = self.0.by_ref().take(count + 2).read_to_end(&mut bytes)?,
                _ => {}
            }
        }
        resp::decode(&mut bytes.into()).ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

impl ProcessCluster {
    /// `host:port` of a node's Redis endpoint.
    pub(crate) fn redis_address(&self, node: &str) -> String {
        let node = self.topology.node_named(node).unwrap();
        node.redis.clone().unwrap()
    }

    /// `host:port` of a node's endpoint for clients of Redis Cluster.
    pub(crate) fn redis_cluster_address(&self, node: &str) -> String {
        let node = self.topology.node_named(node).unwrap();
        node.redis_cluster.clone().unwrap()
    }

    pub(crate) fn redis(&self, node: &str) -> RedisClient {
        RedisClient::connect(&self.redis_address(node))
    }

    /// [`RedisClient::try_call`] at a node.
    pub(crate) fn try_redis(&self, node: &str, commands: &str) -> io::Result<String> {
        RedisClient::try_call(&self.redis_address(node), commands)
    }

    /// A Redis client of a keyspace.
    pub(crate) fn log_in(&self, node: &str, keyspace: &str) -> RedisClient {
        let mut client = self.redis(node);
        assert_eq!(client.call(&format!("AUTH {keyspace} any")), "OK");
        client
    }
}

/// The words of a reply. An error begins with `-`, and a missing value is [`NIL`].
pub(crate) fn text_of(reply: &Reply) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Status(bytes) | Reply::Bulk(bytes) => text(bytes),
        Reply::Error(bytes) => format!("-{}", text(bytes)),
        Reply::Integer(number) => number.to_string(),
        Reply::Null | Reply::NullArray => NIL.to_owned(),
        Reply::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(" "),
        Reply::Map(_)
        | Reply::Set(_)
        | Reply::Double(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Verbatim(_) => panic!("{reply:?} needs version 3 of the protocol"),
    }
}

/// The strings and numbers in a reply, however deep.
pub(crate) fn leaves(reply: &Reply) -> Vec<Bytes> {
    if let Reply::Array(items) = reply {
        items.iter().flat_map(leaves).collect()
    } else if let Reply::Bulk(text) | Reply::Status(text) = reply {
        vec![text.clone()]
    } else {
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        vec![format!("{reply:?}").into()]
    }
}
