"""Values without TTLs of fields keep the bytes that earlier releases gave them."""

from __future__ import annotations

from itertools import count

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.crdt.heads import to_head
from twisted_kvs.core.crdt.state import State

WHOLE = bytes.fromhex(
    "01689282c40161c40131c4016ec401329e92c41000000001000000007772697465722d31c424939081"
    "c4087772697465722d3195cf0000000100000001cf00000001000000010200000081c4087772697465"
    "722d31cf0000000100000001000192c40000048080c08000c0c290"
)
HEAD = bytes.fromhex(
    "01489282c4012bc400c41000000001000000027772697465722d31c4009e92c4100000000100000002"
    "7772697465722d31c41000000001000000027772697465722d3181c4087772697465722d31cf000000"
    "0100000002000192c40000118080c0800099020400c3c2c2c290c400c290"
)


class BytesTests(SynchronousTestCase):
    """The expected bytes come from a program before TTLs of fields."""

    def test_hash(self) -> None:
        """A small hash, and the head of a large one, do not grow."""
        state = State.of(None)
        state.kind = ValueKind.HASH
        draft = Draft(state, count(2**32).__next__, b"writer-1", 1)
        draft.put({b"a": b"1"})
        draft.add(b"n", 2)
        self.assertEqual(draft.close(), WHOLE)
        to_head(state, draft.new_tag())
        self.assertEqual(draft.close(), HEAD)

    def test_chunk(self) -> None:
        """A part of a large collection has no element for TTLs that it lacks."""
        chunk = CollectionChunk(ValueKind.SET, {b"a": b""}, after=5)
        packed = b"\x01p\x94\xc4\x01e\x81\xc4\x01a\xc4\x00\x00\x05"
        self.assertEqual(chunk.pack(), packed)
        self.assertEqual(CollectionChunk.of(packed), chunk)
