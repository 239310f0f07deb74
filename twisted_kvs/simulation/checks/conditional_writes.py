"""
Checks that of two conditional writes which exclude each other, only one succeeds.

One primary decides all conditional writes of a key.  So two that succeed are never
concurrent, wherever clients send them.  Only the faults in ``promises.TWO_WINNERS``
excuse two winners.

Rules: R23, the primary; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted_kvs.core.causality import Dot, actor_name
from twisted_kvs.core.versions import Version, etag
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.promises import SETTLED_S, TWO_WINNERS
from twisted_kvs.simulation.model.oracle import Write, shown_of

from .facts import Facts

_PART = "conditions: one winner"


class ConditionalWriteChecks:
    """Checks that no two successful conditional writes of a key are concurrent."""

    def __init__(self, facts: Facts, exists: Callable[[Dot], bool]) -> None:
        """:param exists: says whether a write was kept: a full disk refuses writes."""
        self._cluster = facts.cluster
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._exists = exists
        self._granted: dict[str, list[tuple[float, Version]]] = {}
        """The successful conditional writes of each key, each with its time."""

    def on_version(self, node: Node, version: Version) -> None:
        """
        Check that a node accepts a conditional write only if it has all earlier
        conditional writes of that key.
        """
        now, find = self._cluster.clock.seconds(), self._timeline.find
        excuse = find(TWO_WINNERS, since=now - SETTLED_S, clients=[node.me])
        self._verdicts.judges(_PART, excuse)
        granted = self._granted.setdefault(version.key, [])
        for at, rival in granted:
            is_known = node.replica.applied.vv.get(rival.actor, 0) >= rival.counter
            if not is_known and self._exists(rival.dot):
                nodes = node.me, actor_name(rival.actor)
                assert find(TWO_WINNERS, since=at - SETTLED_S, clients=nodes), (
                    f"{version.dot} and {rival.dot} both won"
                )
        granted.append((now, version))


def etags_of(live: Sequence[Write], wall_us: int) -> tuple[str, ...]:
    """Return the ETag of these siblings as a tuple; empty without a value."""
    winner = shown_of(live)
    if winner is None or 0 < winner.expires <= wall_us:
        return ()
    live = [w for w in live if w.ts >= 0 and not w.flush]
    dots = {w.dot for w in live if not (w.value and w.evicted)}
    # A freed value is an expired one without its bytes.  Use the dot of its original,
    # unless a sibling has replaced the original.
    for entry in [one for w in live if w.value for one in w.evicted]:
        actor, counter, _ = entry
        if all(w.past.get(actor, 0) < counter for w in live if entry not in w.evicted):
            dots.add((actor, counter))
    return (etag(dots),)
