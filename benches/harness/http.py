"""A lean client for HTTP. That of the standard library would take too much of the processors that the nodes need."""

import json
import socket
from typing import Any, Self

from harness.workspace import HOST


class ErrorStatus(RuntimeError):
    """The server has answered a request with a status of 300 or more."""

    def __init__(self, request: str, status: int, body: bytes) -> None:
        super().__init__(f"{request} got {status}: {body.decode(errors='replace')}")
        self.status = status


def encode_request(request: str, body: bytes = b"", *headers: str) -> bytes:
    """`request` is a method and a path, such as `GET /metrics`."""
    lines = [f"{request} HTTP/1.1", f"Host: {HOST}", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


class HttpConnection:
    def __init__(self, port: int, timeout_s: float = 120) -> None:
        self.socket = socket.create_connection((HOST, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def call(self, request: str, body: str = "", *headers: str) -> bytes:
        return self.send(request, body.encode(), *headers)

    def send(self, request: str, body: bytes, *headers: str) -> bytes:
        """Sends a request in one piece, and returns the body of its response."""
        self.socket.sendall(encode_request(request, body, *headers))

        status = int(self._line().split()[1])
        fields = dict(line.lower().split(b":", 1) for line in iter(self._line, b""))
        response = self._chunks() if b"transfer-encoding" in fields else self._bytes(int(fields.get(b"content-length", 0)))

        if status >= 300:
            raise ErrorStatus(request, status, response)
        return response

    def dynamodb(self, path: str, operation: str, parameters: object, *headers: str) -> Any:
        target = f"X-Amz-Target: DynamoDB_20120810.{operation}"
        return json.loads(self.call(f"POST {path}", json.dumps(parameters), target, "Content-Type: application/x-amz-json-1.0", *headers))

    def _chunks(self) -> bytes:
        chunks = []
        while length := int(self._line(), 16):
            chunks.append(self._bytes(length))
            self._line()

        # Trailers end with an empty line.
        while self._line():
            pass
        return b"".join(chunks)

    def _line(self) -> bytes:
        line = self.responses.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the server has closed the connection")
        return line.rstrip()

    def _bytes(self, length: int) -> bytes:
        data = self.responses.read(length)
        if len(data) < length:
            raise ConnectionError("the server has closed the connection")
        return data
