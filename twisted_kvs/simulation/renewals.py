"""
Checks that a change of the time to live overwrites nothing and brings nothing back.

A renewal (R31) has the value and the timestamp of what its node showed.  All values and
all times to live that clients send are different, so a renewal with another timestamp
is noticed, too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.node import Node

from .cluster import STEP_S
from .one_redis import FOREVER, LIFE_S, Words
from .oracle import Oracle, Write, covered, joined, shown_of, twins


class Renewals:
    """Sees the renewals of one cluster."""

    def __init__(self, oracle: Oracle, events: Counter[str]) -> None:
        """
        Know all writes from ``oracle``.

        :param events: counts what has happened.
        """
        self._oracle = oracle
        self._events = events
        self._asked: set[tuple[str, int]] = set()
        """The keys and times to live of the renewals that clients have sent."""

    def sent(self, words: Words) -> None:
        """Note that a client sends a renewal."""
        self._asked.add((words[1], FOREVER if "PERSIST" in words else int(words[-1])))

    def minted(
        self, write: Write, vv: VersionVector, cuts: Sequence[VersionVector]
    ) -> None:
        """
        Check a write that the oracle does not have yet, if it is a renewal.

        :param vv: what its node has.
        :param cuts: its node knows one of these.
        """
        oracle = self._oracle
        writes = oracle.by_key.get(write.key, [])
        had = [one for one in writes if twins(one, write) and covered(one, vv)]
        # A client that sends its write again may get the same microsecond.
        is_new = oracle.latest_us() - write.ts <= STEP_S * 1e6
        if not had or (is_new and all(one.expires == write.expires for one in had)):
            self._demand_no_renewal(write, writes)
            return
        oracle.renewals.add(write.dot)
        self._events["renewed"] += 1
        for one in writes:
            assert covered(one, vv) or not covered(one, write.past), (
                f"the renewal {write} replaces {one}, which its node lacks"
            )
        shown = [
            shown_of(live)
            for one in had
            for live in oracle.live_under(
                write.key, joined(write.past, oracle.upto([one.dot])), cuts
            )
        ]
        assert any(one and twins(one, write) for one in shown), (
            f"the renewal {write} replaces {shown[-1] or 'a delete'}"
        )

    def _demand_no_renewal(self, write: Write, earlier: Sequence[Write]) -> None:
        """Check a write with a new timestamp."""
        life = _life(write)
        lives = {_life(one) for one in earlier if one.value == write.value}
        if write.value is None or not lives or (write.key, life) not in self._asked:
            return
        # A request that writes and renews a value may be executed twice.
        assert life in lives, f"{write} is a renewal with a new timestamp"

    def demand_no_return(self, replicas: Iterable[Node]) -> None:
        """Check that no replica shows a renewal instead of a later write or delete."""
        oracle = self._oracle
        keys = sorted({oracle.writes[dot].key for dot in oracle.renewals})
        for node in replicas:
            for key in keys:
                shown = node.replica.read(key, EMPTY_PAYLOAD).version
                if shown is None or shown.dot not in oracle.renewals:
                    continue
                for write in oracle.live(key, node.replica.durable.vv, seals=False):
                    assert write.ts <= shown.ts, f"{shown} has undone {write}"


def _life(write: Write) -> int:
    """Return the time to live that the client of a write has asked for."""
    if not write.expires:
        return FOREVER
    return round((write.expires - write.ts) / 1e6 / LIFE_S) * LIFE_S
