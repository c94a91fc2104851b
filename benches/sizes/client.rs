//! A client that passes over replies as they arrive, so that a million elements cost it little.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The longest wait for a reply.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    line: String,
    text: Vec<u8>,
}

impl Client {
    /// Connects, and waits until the server has accepted the connection.
    pub(crate) fn open(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut client = Self {
            stream: BufReader::with_capacity(1 << 16, stream),
            line: String::new(),
            text: Vec::new(),
        };
        client.call("PING")?;
        Ok(client)
    }

    /// Runs a command whose words are separated by spaces. Returns the server's error, if it replies with one.
    pub(crate) fn call(&mut self, command: &str) -> io::Result<Option<String>> {
        self.send(&[command])?;
        self.receive(|_| {})
    }

    /// Runs a pipeline of commands that must succeed.
    pub(crate) fn require(&mut self, commands: &[impl AsRef<str>]) -> io::Result<()> {
        self.send(commands)?;
        for command in commands {
            if let Some(error) = self.receive(|_| {})? {
                let command = command.as_ref();
                return Err(io::Error::other(format!("{command:.40}: {error}")));
            }
        }
        Ok(())
    }

    /// The names of the server's commands.
    pub(crate) fn commands(&mut self) -> io::Result<Vec<String>> {
        self.send(&["COMMAND LIST"])?;
        let mut names = Vec::new();
        match self.receive(|name| names.push(String::from_utf8_lossy(name).to_uppercase()))? {
            Some(error) => Err(io::Error::other(format!("COMMAND LIST: {error}"))),
            None => Ok(names),
        }
    }

    fn send(&mut self, commands: &[impl AsRef<str>]) -> io::Result<()> {
        let mut sent = Vec::new();
        for words in commands.iter().map(|command| command.as_ref().split(' ')) {
            write!(sent, "*{}\r\n", words.clone().count())?;
            for word in words {
                write!(sent, "${}\r\n{word}\r\n", word.len())?;
            }
        }
        self.stream.get_mut().write_all(&sent)
    }

    /// Reads a reply in RESP2, and shows each of its texts to `on_text`.
    fn receive(&mut self, mut on_text: impl FnMut(&[u8])) -> io::Result<Option<String>> {
        let (mut left, mut error) = (1_u64, None);
        while left > 0 {
            left -= 1;
            self.line.clear();
            self.stream.read_line(&mut self.line)?;
            let Some((kind, rest)) = self.line.trim_end().split_at_checked(1) else {
                return Err(io::Error::other("the server has closed the connection"));
            };
            match (kind, rest.parse::<u64>()) {
                ("-", _) => error = Some(rest.to_owned()),
                ("*", Ok(count)) => left += count,
                ("$", Ok(length)) => {
                    self.text.clear();
                    let mut text = self.stream.by_ref().take(length + 2);
                    text.read_to_end(&mut self.text)?;
                    on_text(self.text.trim_ascii_end());
                }
                _ => {}
            }
        }
        Ok(error)
    }
}
