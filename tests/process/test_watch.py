"""Readers of changes on real nodes: away for long, and a thousand at once."""

from __future__ import annotations

import selectors
import socket
from collections.abc import Iterable

from tests.worst.crowd import connect, resident_bytes
from twisted_kvs.client import Changes, Client, Value

from .asking import scrape
from .harness import ProcessCase, free_names, wait_until

KEYS = 25_000
WRITES = 100_000
BATCH = 500
REMEMBERED = KEYS // 20
"""Deletions that all fit in the graveyard."""
FORGOTTEN = KEYS - 4000
"""Deletions that do not."""
COMPACTED_S = 120.0
READERS = 1000
CROWD_S = 30.0
READER_BYTES_MAX = 64 * 1024
"""What an idle reader may cost a node."""


def write(kvs: Client, keys: Iterable[str], value: Value | None) -> None:
    """Write keys in batches; None deletes them."""
    names = list(keys)
    for start in range(0, len(names), BATCH):
        with kvs.batch() as batch:
            for key in names[start : start + BATCH]:
                if value is None:
                    batch.delete(key)
                else:
                    batch.put(key, value)


class Copy:
    """What a reader keeps while it is away."""

    def __init__(self) -> None:
        """Begin empty."""
        self.keys: dict[str, Value] = {}
        self.checkpoint: str | None = None
        self.resets = 0

    def update(self, name: str) -> None:
        """Continue at a node until nothing is left to receive."""
        with Client(name) as kvs:
            for changes in kvs.watch(since=self.checkpoint):
                self._apply(changes)
                if changes.live:
                    return

    def _apply(self, changes: Changes) -> None:
        self.resets += changes.reset
        if changes.reset:
            self.keys.clear()
        for key, found in changes.keys.items():
            if found is None:
                self.keys.pop(key, None)
            else:
                self.keys[key] = found.value
        self.checkpoint = changes.checkpoint


class AbsentReaderTests(ProcessCase):
    """A reader returns after many writes, to another node."""

    def compacted(self, names: Iterable[str], keys: int) -> None:
        """Wait until the nodes have removed all traces of deleted keys."""
        line = f"\nkvs_keys {float(keys)}\n"
        wait_until(
            "all have compacted",
            lambda: all(line in scrape(name) for name in names),
            COMPACTED_S,
        )

    def test_reader_returns(self) -> None:
        """
        A reader gets a reset only if the nodes have forgotten deletes that it missed.
        """
        names = free_names(3)
        self.cluster(names, 3)
        keys = [f"k{number:05}" for number in range(KEYS)]
        copy = Copy()
        with Client(names[0]) as kvs:
            write(kvs, keys, 0)
            copy.update(names[0])
            self.assertEqual((len(copy.keys), copy.resets), (KEYS, 1))
            for turn in range(1, WRITES // KEYS + 1):
                write(kvs, keys, turn)
            write(kvs, keys[:REMEMBERED], None)
            self.compacted(names, KEYS - REMEMBERED)
            copy.update(names[1])
            self.assertEqual(copy.keys, dict.fromkeys(keys[REMEMBERED:], turn))
            self.assertEqual(copy.resets, 1)
            write(kvs, keys[-FORGOTTEN:], None)
            self.compacted(names, KEYS - REMEMBERED - FORGOTTEN)
            copy.update(names[2])
            left = dict.fromkeys(keys[REMEMBERED:-FORGOTTEN], turn)
            self.assertEqual(copy.keys, left)
            self.assertEqual(copy.resets, 2)


class ManyReadersTests(ProcessCase):
    """As many readers as a node accepts, while clients write."""

    def test_thousand_readers(self) -> None:
        """Each reader gets every key's last state, and an idle reader costs little."""
        names = free_names(3)
        self.cluster(names, 3)
        pid = self.named(names[1]).pid
        heard: dict[socket.socket, bytes] = {}
        with selectors.DefaultSelector() as selector, Client(names[0]) as kvs:

            def all_heard(text: bytes) -> bool:
                for key, _ in selector.select(0):
                    assert isinstance(key.fileobj, socket.socket)
                    heard[key.fileobj] += key.fileobj.recv(2**16)
                return all(text in received for received in heard.values())

            before = resident_bytes(pid)
            for _ in range(READERS):
                reader = connect(names[1])
                self.addCleanup(reader.close)
                reader.sendall(b"GET /v1/watch?since=now HTTP/1.1\r\nHost: kvs\r\n\r\n")
                selector.register(reader, selectors.EVENT_READ)
                heard[reader] = b""
            wait_until("all follow", lambda: all_heard(b'"live":true'), CROWD_S)
            self.assertLess((resident_bytes(pid) - before) / READERS, READER_BYTES_MAX)
            for number in range(100):
                kvs.put(f"k{number}", number)
                all_heard(b"")
            last = [f'"key":"k{number}",'.encode() for number in range(100)]
            wait_until("all know", lambda: all(map(all_heard, last)), CROWD_S)
