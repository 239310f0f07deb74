"""The ETags that the oracle expects."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor
from twisted_kvs.simulation.checks.conditional_writes import etags_of
from twisted_kvs.simulation.model.oracle import Write

A, B = Actor("10.0.0.1:1#0000000000000001"), Actor("10.0.0.2:1#0000000000000002")


class EtagTests(SynchronousTestCase):
    """Beside an expired sibling."""

    def test_freed_value(self) -> None:
        """To free that sibling changes no ETag (R46)."""
        expired = Write(
            actor=A, counter=1, key="k", value=b"1", ts=1, past={}, expires=2
        )
        freed = replace(expired, counter=2, past={A: 1}, evicted=((A, 1, 1),))
        other = replace(expired, actor=B, value=b"2", ts=3, expires=0)
        self.assertEqual(etags_of([freed, other], 9), etags_of([expired, other], 9))
        later = replace(other, past={A: 1})
        self.assertEqual(etags_of([freed, later], 9), etags_of([later], 9))
        self.assertNotEqual(etags_of([freed, later], 9), etags_of([freed, other], 9))
