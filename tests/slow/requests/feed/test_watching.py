"""The feed of changes in a cluster (R26)."""

from __future__ import annotations

import gc
from contextlib import closing
from functools import partial
from random import Random

import msgspec
from twisted.internet.defer import ensureDeferred

from tests.support.requests.feed.reader import Reader
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.errors import BadCheckpoint, NotServing
from twisted_kvs.core.messages.exports import ExportOptions
from twisted_kvs.core.messages.requests import NOW, WatchOptions
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.requests.feed import watching
from twisted_kvs.requests.feed.watching import PAGES_BYTES_MAX, SharedPage
from twisted_kvs.web.answers import Answers

PROXY = 3


class WatchTests(ClusterCase):
    """Readers at replicas and at proxies."""

    def put(self, node: int, key: str, value: bytes) -> Payload:
        """Write a key; return the payload of the answer."""
        answer = self.cluster.wait(
            Answers(self.node(node)).put(key, value, EMPTY_PAYLOAD)
        )
        token = msgspec.json.decode(answer.body)["causal_payload"]
        return self.node(node).payloads.decode(token)

    def delete(self, node: int, key: str) -> None:
        """Delete a key."""
        self.cluster.wait(Answers(self.node(node)).delete(key, EMPTY_PAYLOAD))

    def test_reader_gets_all_keys_then_every_change(self) -> None:
        """Any node sends the keys of a prefix first, and then each change at once."""
        self.start()
        self.put(0, "a/1", b"1")
        self.put(0, "b", b"1")
        self.cluster.advance(1)
        for node in (0, PROXY):
            reader = Reader(self, node, prefix="a/")
            reader.read(0.5)
            self.assertEqual(reader.lines[0]["type"], "reset")
            self.assertTrue(reader.lines[-1]["live"])
            self.assertEqual(reader.copy, {"a/1": 1})
            self.put(1, "b", b"2")
            reader.read(1)
            self.assertNotIn("b", {line.get("key") for line in reader.lines})
            self.put(1, "a/2", b'{"n":\n 2}')
            reader.read(0.5)
            self.assertEqual(reader.copy, {"a/1": 1, "a/2": {"n": 2}})
            self.delete(1, "a/2")
            reader.read(0.5)
            self.assertEqual(reader.copy, {"a/1": 1})
            reader.pieces.close()

    def test_reader_gets_a_checkpoint_every_ten_seconds(self) -> None:
        """Checkpoints arrive even if no key changes."""
        self.start()
        for node in (0, PROXY):
            reader = Reader(self, node, since=NOW)
            reader.read(25)
            kinds = [line["type"] for line in reader.lines]
            self.assertEqual(kinds, ["checkpoint"] * 3)
            reader.pieces.close()

    def test_readers_share_pages(self) -> None:
        """Readers of the same keys get the same bytes objects, without delay."""
        self.start(1, k=1)
        readers = [Reader(self, 0, since=NOW) for _ in range(3)]
        for number in range(5):
            self.put(0, "k", b"%d" % number)
            for reader in readers:
                reader.read(0.06)
                self.assertEqual(reader.copy, {"k": number})
        first, *others = readers
        for other in others:
            self.assertIs(other.texts[-1], first.texts[-1])
        self.assertEqual(self.node(0).requests.reading.watches.resets, 0)
        new = [Reader(self, 0) for _ in range(2)]
        self.assertIs(new[0].texts[0], new[1].texts[0])
        self.assertEqual(self.node(0).requests.reading.watches.resets, 2)

    def test_readers_at_different_paces(self) -> None:
        """Each gets all keys, however their pages and the writes are interleaved."""
        self.patch(watching, "PIECE_BYTES", 1)
        self.start(1, k=1)
        keys = [f"k{n}" for n in range(5)]
        for key in keys:
            self.put(0, key, b"0")
        for seed in range(20):
            rng, node = Random(seed), self.node(0)
            opening = partial(node.watch, WatchOptions(), EMPTY_PAYLOAD, ends=True)
            found = {self.cluster.wait(opening()): set[str]() for _ in range(3)}
            while found:
                if rng.random() < 0.2:
                    self.put(0, "other", b"0")
                watch = rng.choice(list(found))
                if page := self.cluster.wait(ensureDeferred(watch.next())):
                    found[watch].update(entry.key for entry in page.entries)
                else:
                    self.assertLessEqual(set(keys), found.pop(watch), seed)
                    watch.close()

    def test_shared_pages_have_a_limit(self) -> None:
        """Readers of different keys do not fill the memory."""
        self.start(1, k=1)
        self.put(0, "k" * 50, b'"%b"' % (b"x" * 250_000))
        for length in range(50):
            Reader(self, 0, prefix="k" * length, ends=True)
        kept = [one for one in gc.get_objects() if type(one) is SharedPage]
        kept_bytes = sum(len(e.value or b"") for one in kept for e in one.page.entries)
        self.assertGreater(kept_bytes, 0)
        self.assertLessEqual(kept_bytes, PAGES_BYTES_MAX)

    def test_reader_gets_what_was_written_before(self) -> None:
        """A new reader gets the latest value, even if an older page is still shared."""
        self.start()
        for node in (0, PROXY):
            for value in (1, 2):
                self.put(0, "k", b"%d" % value)
                self.cluster.advance(0.1)
                reader = Reader(self, node, ends=True)
                reader.read(0.5)
                self.assertEqual(reader.copy, {"k": value})

    def test_reader_gets_its_own_writes(self) -> None:
        """The node fetches the writes in the reader's payload, as for a read."""
        self.start()
        self.simulation.injector.partition(0b0100)
        payload = self.put(0, "k", b"1")
        self.simulation.injector.heal()
        reader = Reader(self, 2, payload=payload, ends=True)
        self.assertEqual(reader.copy, {"k": 1})
        self.assertNotIn("stale", reader.lines[-1])

    def test_missing_writes_of_another_reader(self) -> None:
        """Only readers whose payload names missing writes get stale checkpoints."""
        self.start()
        self.simulation.injector.partition(0b0010)
        payload = self.put(1, "lost", b"1")
        readers = [
            Reader(self, 0, since=NOW, payload=given)
            for given in (payload, EMPTY_PAYLOAD)
        ]
        self.put(0, "k", b"1")
        self.cluster.advance(0.1)
        for reader in readers:
            reader.read(0.1)
            self.assertEqual(reader.copy, {"k": 1})
        stale = ["stale" in reader.lines[-1] for reader in readers]
        self.assertEqual(stale, [True, False])

    def test_reader_resumes_at_another_node(self) -> None:
        """Another node sends only the changes since the checkpoint, with deletions."""
        self.start()
        for key in ("a", "b", "c"):
            self.put(0, key, b"1")
        first = Reader(self, 0, ends=True)
        first.read()
        self.assertTrue(first.ended)
        self.cluster.advance(0.03)
        self.delete(1, "a")
        self.put(1, "b", b"2")
        self.cluster.advance(0.03)
        for node in (2, PROXY):
            reader = Reader(self, node, since=first.checkpoint, ends=True)
            reader.read(0.5)
            kinds = [line["type"] for line in reader.lines]
            self.assertNotIn("reset", kinds)
            self.assertEqual(reader.copy, {"b": 2})

    def test_checkpoint_with_a_lost_write(self) -> None:
        """The reader starts over, also at a proxy."""
        self.start()
        injector = self.simulation.injector
        injector.partition(0b0001)
        self.put(0, "lost", b"1")
        checkpoint = Reader(self, 0, ends=True).checkpoint
        injector.replace(0)
        injector.heal()
        self.put(1, "kept", b"1")
        for node in (1, PROXY):
            reader = Reader(self, node, since=checkpoint, ends=True)
            reader.read(1)
            self.assertEqual(reader.lines[0]["type"], "reset")
            self.assertEqual(reader.copy, {"kept": 1})

    def lose_a_write(self) -> str:
        """Return a checkpoint with a write that node 1 is about to give up."""
        self.start(lost_after_s=1)
        injector = self.simulation.injector
        injector.partition(0b0001)
        self.put(0, "lost", b"1")
        checkpoint = Reader(self, 0, ends=True).checkpoint
        lost = self.node(0).replica.durable.vv
        injector.replace(0)
        injector.heal()
        self.cluster.advance(5)
        self.node(1).replication.lost_writes.note_unmet_read(lost)
        return checkpoint

    def test_a_write_that_is_given_up_while_the_reader_waits(self) -> None:
        """The node's version vector then covers the write, but the node lacks it."""
        reader = Reader(self, 1, since=self.lose_a_write(), ends=True)
        self.assertTrue(self.node(1).replica.durable.cuts)
        self.assertEqual(reader.lines[0]["type"], "reset")

    def test_a_write_that_is_given_up_while_a_backup_waits(self) -> None:
        """An incremental backup would keep the write, so the backup is a full one."""
        options = ExportOptions(since=self.lose_a_write())
        opening = self.node(1).export(options, EMPTY_PAYLOAD)
        with closing(self.cluster.wait(opening, limit_s=30)) as export:
            self.assertTrue(self.node(1).replica.durable.cuts)
            self.assertTrue(export.opened.reset)

    def test_isolated_proxy_refuses(self) -> None:
        """A proxy that reaches no replica refuses readers."""
        self.start()
        self.simulation.injector.partition(0b1000)
        self.cluster.advance(5)
        with self.assertRaises(NotServing):
            Reader(self, PROXY)

    def test_bad_checkpoint(self) -> None:
        """A checkpoint of another prefix is refused at once."""
        self.start(1, k=1)
        reader = Reader(self, 0, prefix="a/", ends=True)
        with self.assertRaises(BadCheckpoint):
            Reader(self, 0, prefix="b/", since=reader.checkpoint)
