"""Requests of nodes that know more than this one."""

from __future__ import annotations

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.requests import Operation, Write


class NewerNodeTests(SynchronousTestCase):
    """What a node does not know yet it refuses, and never ignores."""

    def test_unknown_options_and_operations_are_refused(self) -> None:
        """Otherwise a write would be made without its condition, say."""
        known = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            lamport=0,
            budget_ms=400,
            vector={},
            upto={},
        )
        codec = Codec()
        body = codec.encode(known)
        self.assertIsInstance(codec.decode_request(body), Forward)
        fields = msgspec.msgpack.decode(body[1:])
        for place, newer in ((1, "NEW"), (-1, {"expires": 1})):
            changed = list(fields)
            changed[place] = newer
            with self.assertRaises(BadPeerMessage):
                codec.decode_request(body[:1] + msgspec.msgpack.encode(changed))
