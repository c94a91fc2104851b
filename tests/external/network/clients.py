"""Clients of both protocols, with TLS and a token, that remember every acknowledged write."""

import http.client
import random
import socket
import ssl
import threading
from dataclasses import dataclass, field

TIMEOUT_S = 15


class Http:
    def __init__(self, address: str, tls: ssl.SSLContext, token: str) -> None:
        self.connection = http.client.HTTPSConnection(address, 7101, timeout=TIMEOUT_S, context=tls)
        self.headers = {"Authorization": f"Bearer {token}"}

    def put(self, key: str, value: bytes) -> bool:
        return self._request("PUT", key, value)[0] < 300

    def get(self, key: str) -> bytes | None:
        status, body = self._request("GET", key, None)
        return body if status == 200 else None

    def _request(self, method: str, key: str, body: bytes | None) -> tuple[int, bytes]:
        self.connection.request(method, f"/v1/kv/default/{key}", body, self.headers)
        response = self.connection.getresponse()
        return response.status, response.read()


class Redis:
    def __init__(self, address: str, tls: ssl.SSLContext, token: str) -> None:
        connection = socket.create_connection((address, 7111), TIMEOUT_S)
        self.stream = tls.wrap_socket(connection, server_hostname=address).makefile("rwb")
        if (reply := self._call(b"AUTH", token.encode())) != b"+OK":
            raise ConnectionError(f"AUTH: {reply!r}")

    def put(self, key: str, value: bytes) -> bool:
        return self._call(b"SET", key.encode(), value) == b"+OK"

    def get(self, key: str) -> bytes | None:
        reply = self._call(b"GET", key.encode())
        if not reply.startswith(b"$") or reply == b"$-1":
            return None
        return self.stream.read(int(reply[1:]) + 2)[:-2]

    def _call(self, *words: bytes) -> bytes:
        self.stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        self.stream.flush()
        return self.stream.readline().rstrip()


def value_of(key: str) -> bytes:
    """It does not fit into one packet, and cannot be compressed."""
    return random.Random(key).randbytes(3000)


def missing(client: Http | Redis, keys: list[str]) -> list[str]:
    return [key for key in keys if client.get(key) != value_of(key)]


@dataclass
class Writer:
    """Writes a new key ten times a second."""

    name: str
    client: Http | Redis
    acknowledged: list[str] = field(default_factory=list)
    refused: int = 0

    def write_until(self, stop: threading.Event) -> None:
        while not stop.wait(0.1):
            key = f"{self.name}-{len(self.acknowledged) + self.refused}"
            if self.client.put(key, value_of(key)):
                self.acknowledged.append(key)
            else:
                self.refused += 1
