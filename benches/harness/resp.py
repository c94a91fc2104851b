"""A lean client for the protocol of Redis."""

import socket
from collections.abc import Sequence
from typing import Self

from harness.workspace import HOST

Command = Sequence[bytes]


class ErrorReply(RuntimeError):
    """The server has answered a command with an error."""


def encode(commands: Sequence[Command]) -> bytes:
    parts = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in command]
    return b"".join(parts)


class Connection:
    """Without a keyspace, it uses the server's default one. After any error, it must be closed."""

    def __init__(self, port: int, keyspace: str | None = None, timeout_s: float = 120) -> None:
        self.socket = socket.create_connection((HOST, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

        if keyspace:
            self.call([(b"AUTH", keyspace.encode(), b"any")])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def call(self, commands: Sequence[Command]) -> list[bytes]:
        """Sends a pipeline in one piece. Nil is returned as an empty string, and an array as its elements in lines."""
        self.socket.sendall(encode(commands))
        return [self._reply() for _ in commands]

    def ask(self, words: str) -> str:
        """Sends one command whose arguments have no spaces."""
        return self.call([words.encode().split()])[0].decode()

    def info(self, section: str) -> dict[str, str]:
        lines = self.ask(f"INFO {section}").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def _reply(self) -> bytes:
        line = self.replies.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the server has closed the connection")
        if line.startswith(b"-"):
            raise ErrorReply(f"a request has failed: {line.decode().strip()}")
        if line.startswith(b"*"):
            return b"\n".join(self._reply() for _ in range(int(line[1:])))
        if not line.startswith(b"$"):
            return line[1:-2]

        length = int(line[1:])
        if length < 0:
            return b""

        value = self.replies.read(length + 2)
        if len(value) < length + 2:
            raise ConnectionError("the server has closed the connection")
        return value[:-2]
