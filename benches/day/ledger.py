"""Remembers what the cluster has acknowledged, and decides whether a value that is read is right."""

import struct
import threading
from array import array
from dataclasses import dataclass, field

from harness.keys import NOISE

VALUE_BYTES = 1024
HEADER = struct.Struct("II")  # the key and its version


def value_of(key: int, version: int) -> bytes:
    start = hash((key, version)) % (len(NOISE) - VALUE_BYTES)
    return HEADER.pack(key, version) + NOISE[start : start + VALUE_BYTES - HEADER.size] if version else b""


def version_of(value: bytes) -> int:
    return int(HEADER.unpack_from(value)[1]) if len(value) >= HEADER.size else 0


@dataclass
class Ledger:
    """The versions of each key count up from 0, which is a missing key. Only one client at a time may write a key."""

    acknowledged: array[int]
    sent: array[int]
    # A write that has failed may still take effect, even after a later one.
    failed: set[tuple[int, int]] = field(default_factory=set)
    _growing: threading.Lock = field(default_factory=threading.Lock)

    @classmethod
    def empty(cls, count: int) -> Ledger:
        return cls(array("I", [0]) * count, array("I", [0]) * count)

    def all_keys(self) -> range:
        return range(len(self.acknowledged))

    def new_key(self) -> int:
        with self._growing:
            self.sent.append(0)
            self.acknowledged.append(0)
            return len(self.sent) - 1

    def since(self, acknowledged: array[int]) -> Ledger:
        """What a snapshot may hold that was taken between an earlier copy of `acknowledged` and now."""
        sent = self.sent[:]
        return Ledger(acknowledged + array("I", [0]) * (len(sent) - len(acknowledged)), sent, self.failed)

    def allows(self, key: int, value: bytes) -> bool:
        version = version_of(value)
        is_recent = self.acknowledged[key] <= version <= self.sent[key] or (key, version) in self.failed
        return is_recent and value == value_of(key, version)
