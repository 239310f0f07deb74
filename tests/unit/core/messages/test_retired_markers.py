"""Peer messages with markers in the place of retired actors (R20)."""

from __future__ import annotations

import msgspec
from hypothesis import given
from twisted.trial.unittest import SynchronousTestCase

from tests.support import strategies as kvs
from tests.support.core.messages.peer_messages import answers, requests
from twisted_kvs.core.causality import as_dict
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.gc.retired_actors import NO_GENERATION, NO_RETIRED
from twisted_kvs.core.messages.forwards import (
    DirectAnswer,
    DirectRead,
    Forward,
    Forwarded,
    ForwardGets,
)
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest, Publish, Served
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.retired_markers import grow, shrink

A, B, C = kvs.ACTORS[:3]
RETIRED = NO_RETIRED.retire({A: 1, B: 1})
WITH_PAYLOADS = (
    Forward | ForwardGets | Forwarded | DirectRead | DirectAnswer | Publish | Served
)
"""A causal payload may keep a marker that its receiver does not know."""


def _encode(message: object) -> object:
    """Return a message as plain values, which compare in any order of their entries."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(message, enc_hook=as_dict))


class ShrinkTests(SynchronousTestCase):
    """``shrink`` and ``grow``."""

    @given(requests() | answers())
    def test_what_was_shrunk_grows_back(
        self, message: PeerRequest | PeerAnswer
    ) -> None:
        """A node that knows of no retired actor changes nothing."""
        shrunk = shrink(message, RETIRED, RETIRED.head)
        self.assertEqual(_encode(grow(shrunk, RETIRED)), _encode(message))
        self.assertIs(shrink(message, RETIRED, NO_GENERATION), message)
        self.assertIs(grow(message, RETIRED), message)

    @given(requests() | answers())
    def test_a_generation_that_is_not_known_is_refused(
        self, message: PeerRequest | PeerAnswer
    ) -> None:
        """Rather than read as less than it is."""
        shrunk = shrink(message, RETIRED, RETIRED.head)
        if _encode(shrunk) == _encode(message):
            self.assertIs(grow(shrunk, NO_RETIRED), shrunk)
        elif not isinstance(message, WITH_PAYLOADS):
            self.assertRaises(BadPeerMessage, grow, shrunk, NO_RETIRED)

    def test_a_payload_keeps_an_unknown_marker(self) -> None:
        """The replica treats it like one that a client has sent to it directly."""
        message = Forward(
            operation=Operation.GET,
            writes=(Write("k"),),
            vector={A: 1, B: 1},
            lamport=0,
            upto={},
            budget_ms=1,
        )
        shrunk = shrink(message, RETIRED, RETIRED.head)
        self.assertNotEqual(shrunk, message)
        self.assertEqual(grow(shrunk, NO_RETIRED), shrunk)
        strict = msgspec.structs.replace(shrunk, upto=shrunk.vector)
        self.assertRaises(BadPeerMessage, grow, strict, NO_RETIRED)

    def test_vectors_get_shorter(self) -> None:
        """That is what it is for."""
        message = Forward(
            operation=Operation.GET,
            writes=(Write("k"),),
            vector={A: 1, B: 1, C: 7},
            lamport=0,
            upto={A: 1},
            budget_ms=1,
        )
        shrunk = shrink(message, RETIRED, RETIRED.head)
        self.assertEqual(len(shrunk.vector), 2)
        self.assertEqual(shrunk.upto, {A: 1})
