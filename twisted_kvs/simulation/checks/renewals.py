"""
Checks renewals, the writes that change only a key's TTL: the change takes effect,
overwrites nothing, and brings no old value back.

A renewal has the value and the timestamp of what its node showed, and the node
then shows the new TTL.  All values and all TTLs that clients send are different, so a
renewal with another timestamp is noticed, too.  There is one exception: a write that
cannot replace a version may be dated just after that version.  The new TTL need not
show only if the key is a CRDT, and the new expiry is not later than the timestamp of
one of its siblings.

Rule: R31, renewals.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from twisted_kvs.core.causality import Dot, VersionVector
from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.crdt.field_ttls import key_expiry
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Antichain, visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Event, Verdicts
from twisted_kvs.simulation.model.crdt_spec import is_plain
from twisted_kvs.simulation.model.linearizability import FOREVER, LIFE_S, Words
from twisted_kvs.simulation.model.oracle import (
    Oracle,
    Write,
    covered,
    is_same_value,
    joined,
)
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import STEP_S
from twisted_kvs.simulation.world.redis_calls import renews

_READS = frozenset({"GET", "MGET", "TTL", "EXISTS", "SMEMBERS"})


class RenewalChecks:
    """Checks that commands such as EXPIRE change a key's TTL and nothing else."""

    def __init__(
        self, oracle: Oracle, events: Counter[str], verdicts: Verdicts
    ) -> None:
        self._oracle = oracle
        self._events, self._verdicts = events, verdicts
        self.raised: set[Dot] = set()
        """Writes whose timestamp was raised to just after a sibling that they could not
        replace."""
        self.unchanged: set[Dot] = set()
        """Writes with the same value, timestamp and TTL as a write made at most a time
        step earlier: repeated requests, or renewals that cancel out in one pipeline."""
        self._commands_run: set[Words] = set()
        """The commands that have made a version, to notice a renewal that reported
        success and wrote nothing."""
        self._sent: set[tuple[str, int]] = set()
        """The key and the TTL of each renewal that clients have sent."""

    def sent(self, words: Words) -> None:
        """Record that a client sends a renewal."""
        self._sent.add((words[1], FOREVER if "PERSIST" in words else int(words[-1])))

    def executed(
        self,
        write: Write,
        commands: Sequence[Words],
        siblings: Antichain,
        *,
        wall_us: int,
    ) -> None:
        """
        Check that a node shows the value and the TTL that commands have just set.

        :param write: the version that the commands have made.
        :param siblings: the versions that its key has now.
        """
        self._commands_run.update(commands)
        changes = [words for words in commands if words[0] not in _READS]
        has_value = write.value is not None and write.expires != EMPTIED
        shown = visible(siblings)
        if changes and _is_simple_renewal(changes[-1]) and has_value:
            expiry = _expiry(changes[-1], wall_us)
            has_ended = not is_plain(write) and any(
                0 < expiry <= v.ts for v in siblings
            )
            if self._verdicts.judges(
                "renewals", Event.CLOCK_ERROR if has_ended else None
            ):
                assert shown and key_expiry(shown.value, shown.expires) == expiry, (
                    f"after {changes[-1]} the node shows {shown}, not expiry {expiry}"
                )
        if is_plain(write):
            found = shown and (shown.value, shown.expires)
            assert found == ((write.value, write.expires) if has_value else None), (
                f"after {changes} the node shows {shown}, not {write}"
            )

    def answered(self, commands: Sequence[Words], reply: object) -> None:
        """Check that each renewal which got the reply 1 has written a version."""
        replies = reply if isinstance(reply, list) else [reply]
        for words, result in zip(commands, replies, strict=False):
            if renews(words) and result == 1 and words not in self._commands_run:
                raise Violation("renewals", f"{words} got 1, and has written nothing")

    def on_version(self, write: Write, vv: VersionVector, now_us: int) -> None:
        """
        Check that a renewal keeps the value that its node showed, and replaces nothing
        that the node lacks.  Call this for each write, before the oracle has it.

        :param vv: the version vector of the write's node.
        :param now_us: the wall clock of the write's node.
        """
        oracle = self._oracle
        writes = oracle.by_key.get(write.key, [])
        known = [old for old in writes if covered(old, vv)]
        renewal, is_first = write, not any(is_same_value(old, write) for old in known)
        if is_first and any(_must_outrank(write, old) for old in known):
            self.raised.add(write.dot)
            renewal = replace(write, ts=write.ts - 1)
        copies = [old for old in known if is_same_value(old, renewal)]
        # A write that is sent again may get the same microsecond.
        is_new = abs(now_us - write.ts) <= STEP_S * 1e6
        is_same = all(old.expires == write.expires for old in copies)
        if copies and is_new and is_same:
            self.unchanged.add(write.dot)
        if not copies or (is_new and (is_same or _is_replaced(copies, known))):
            self._demand_no_renewal(write, writes)
            return
        oracle.renewals.add(write.dot)
        self._events["renewed"] += 1
        for old in writes:
            assert covered(old, vv) or not covered(old, write.past), (
                f"the renewal {write} replaces {old}, which its node lacks"
            )
        if has_field_ttls(write.value):
            return  # It may be a join that equals one sibling; ``crdts.py`` checks it.
        pasts = [joined(write.past, oracle.upto([old.dot])) for old in copies]
        shown = [oracle.winner(write.key, past) for past in pasts]
        assert any(old and is_same_value(old, renewal) for old in shown), (
            f"the renewal {write} replaces {shown[-1] or 'a delete'}"
        )

    def _demand_no_renewal(self, write: Write, earlier: Sequence[Write]) -> None:
        """
        Check that a write with a new timestamp is no renewal.  A renewal must keep the
        timestamp of its value, or it could undo a later write.
        """
        ttl_s = _ttl_s(write)
        ttls_s = {_ttl_s(one) for one in earlier if one.value == write.value}
        if write.value is None or not ttls_s or (write.key, ttl_s) not in self._sent:
            return
        # Accept a TTL that the value has had before: a request that writes and renews a
        # value may be executed twice.
        assert ttl_s in ttls_s, f"{write} is a renewal with a new timestamp"

    def demand_no_return(
        self, replicas: Iterable[Node], must_check: Callable[[str], bool]
    ) -> None:
        """
        Check that no replica shows a renewal instead of a later write or delete.

        :param must_check: returns whether a key is to be checked.
        """
        oracle = self._oracle
        keys = sorted({oracle.writes[dot].key for dot in oracle.renewals})
        keys = list(filter(must_check, keys))
        for node in replicas:
            for key in keys:
                shown = node.replica.read(key, EMPTY_PAYLOAD).version
                if shown is None or shown.dot not in oracle.renewals:
                    continue
                for write in oracle.live(key, node.replica.durable.vv, seals=False):
                    assert write.ts <= shown.ts, f"{shown} has undone {write}"


def _is_replaced(copies: Sequence[Write], known: Sequence[Write]) -> bool:
    """Return whether one of the ``known`` writes replaces all of ``copies``."""
    return any(
        write not in copies and all(covered(old, write.past) for old in copies)
        for write in known
    )


def _must_outrank(write: Write, old: Write) -> bool:
    """Return whether ``write`` is dated just after a sibling that would hide it."""
    if write.ts != old.ts + 1 or old.ts < 0 or covered(old, write.past):
        return False
    ends_sooner = 0 < write.expires < (old.expires or math.inf)
    return old.value != write.value or ends_sooner


def _is_simple_renewal(words: Words) -> bool:
    """Return whether a command changes a TTL without a condition such as NX or GT."""
    if words[0] == "GETEX":
        return words[2:3] in (("EX",), ("PERSIST",))
    return renews(words) and len(words) <= 3


def _expiry(renewal: Words, wall_us: int) -> int:
    """Return the expiry that a renewal sets if it runs at ``wall_us``; 0: never."""
    if "PERSIST" in renewal:
        return 0
    return wall_us + int(renewal[-1]) * (1000 if renewal[0] == "PEXPIRE" else 10**6)


def _ttl_s(write: Write) -> int:
    """Return the TTL in seconds that a write's client has asked for, or ``FOREVER``."""
    if not write.expires:
        return FOREVER
    return round((write.expires - write.ts) / 1e6 / LIFE_S) * LIFE_S
