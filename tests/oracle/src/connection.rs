//! A connection to a server.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::replies::Reply;

/// Longer than any command waits.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
    /// Up to here replies have been taken from `received`.
    taken: usize,
    /// The number of commands without a reply.
    pub(crate) missing: usize,
    /// Those that came before a reply.
    invalidations: VecDeque<Reply>,
}

impl Connection {
    pub(crate) fn open(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self {
            stream,
            received: Vec::new(),
            taken: 0,
            missing: 0,
            invalidations: VecDeque::new(),
        })
    }

    /// Sends commands at once.
    pub(crate) fn send<'a>(
        &mut self,
        commands: impl Iterator<Item = &'a [Vec<u8>]>,
    ) -> io::Result<()> {
        let mut sent = Vec::new();
        for words in commands {
            self.missing += 1;
            write!(sent, "*{}\r\n", words.len())?;
            for word in words {
                write!(sent, "${}\r\n", word.len())?;
                sent.extend_from_slice(word);
                sent.extend_from_slice(b"\r\n");
            }
        }
        self.stream.write_all(&sent)
    }

    /// The next reply.
    pub(crate) fn receive(&mut self) -> io::Result<Reply> {
        loop {
            let reply = self.read()?;
            if !reply.is_invalidation() {
                self.missing -= 1;
                return Ok(reply);
            }
            self.invalidations.push_back(reply);
        }
    }

    /// The next message that is no reply to a command.
    pub(crate) fn message(&mut self) -> io::Result<Reply> {
        self.invalidations
            .pop_front()
            .map_or_else(|| self.read(), Ok)
    }

    fn read(&mut self) -> io::Result<Reply> {
        loop {
            let rest = self.received.get(self.taken..).unwrap_or_default();
            match Reply::read(rest).map_err(io::Error::other)? {
                Some((reply, length)) => {
                    self.taken += length;
                    return Ok(reply);
                }
                None => self.fill()?,
            }
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        self.received.drain(..self.taken);
        self.taken = 0;
        let mut chunk = [0; 1 << 14];
        let length = self.stream.read(&mut chunk)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.received
            .extend_from_slice(chunk.get(..length).unwrap_or_default());
        Ok(())
    }

    /// Whether a reply has begun to arrive.
    pub(crate) fn has_reply(&self) -> io::Result<bool> {
        if self.taken < self.received.len() {
            return Ok(true);
        }
        self.stream.set_nonblocking(true)?;
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_nonblocking(false)?;
        match peeked {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            peeked => peeked.map(|_| true),
        }
    }

    /// Waits for all replies that are missing.
    pub(crate) fn drain(&mut self) {
        while self.missing > 0 && self.receive().is_ok() {}
    }

    /// Like [`Self::call`], for a command that a comparison relies on. A refusal means that the server is not ready, and has the kind `TimedOut`.
    pub(crate) fn prepare(&mut self, command: &str) -> io::Result<()> {
        let reply = self.call(command)?;
        if reply.is_error() {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{command}: {reply}"),
            ));
        }
        Ok(())
    }

    /// Sends a command without arguments that need quotes, and waits for its reply.
    pub(crate) fn call(&mut self, command: &str) -> io::Result<Reply> {
        let words: Vec<Vec<u8>> = command
            .split(' ')
            .map(|word| word.as_bytes().to_vec())
            .collect();
        self.send([words.as_slice()].into_iter())?;
        self.receive()
    }
}
