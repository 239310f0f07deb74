"""
Checks that an eviction removes the value that its node showed, and nothing else (R45).

* It replaces no write that its node has neither received nor replaced.
* A key shows what it would without evictions, or nothing if that value was evicted.  So
  no eviction wins against a concurrent write, or brings an older value back.
* With any clocks, an eviction hides no write that has replaced all that it removed.
"""

from __future__ import annotations

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.versions import Antichain, visible
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.model.oracle import Oracle, Write, after, covered
from twisted_kvs.simulation.violation import checking

from .monitor import Monitor


def check_replaced(oracle: Oracle, eviction: Write, vv: VersionVector) -> None:
    """
    Check that a new eviction replaces only writes that its node had received or
    replaced.  ``vv`` is the node's version vector before the eviction.
    """
    writes = oracle.by_key[eviction.key]
    had = oracle.upto([write.dot for write in writes if covered(write, vv)])
    with checking("eviction"):
        for write in writes:
            assert covered(write, had) or not after(eviction, write), (
                f"the eviction {eviction} replaces {write}, which its node lacks"
            )


def check_no_loss(monitor: Monitor, siblings: Antichain) -> None:
    """
    Check that a simulated eviction does not hide a newer value of its key.

    This applies if the key has one sibling besides evictions, and that is a value which
    has replaced all the evicted writes: reads must then show a value.
    """
    oracle = monitor.oracle
    live = [oracle.writes[one.dot] for one in siblings if not one.is_seal]
    evictions = [write for write in live if write.dot in oracle.evictions]
    others = [write for write in live if write.dot not in oracle.evictions]
    if len(others) != 1 or (value := others[0]).value is None:
        return
    removed = [
        write
        for write in oracle.by_key[value.key]
        if write.ts >= 0 and write.dot not in oracle.evictions
        if any(after(one, write) for one in evictions)
    ]
    if not (evictions and all(after(value, write) for write in removed)):
        return
    excuses = [monitor.late.excuse(one.dot) for one in evictions]
    if monitor.verdicts.judges("eviction", next(filter(None, excuses), None)):
        with checking("eviction"):
            assert visible(siblings), f"the evictions {evictions} hide {value}"


def check_outcome(monitor: Monitor, key: str, known: VersionVector) -> bool:
    """
    Check that, in a simulation, evictions have hidden only the evicted values of a key,
    and brought no older value back.  Return whether the key was ever evicted.

    :param known: the version vector of the writes to take into account.
    """
    oracle = monitor.oracle
    evictions = [w for w in oracle.by_key.get(key, ()) if w.dot in oracle.evictions]
    if not evictions:
        return False
    excuse = monitor.late.excuse_of_key(key, known)
    if monitor.timeline.find((Cause.WRONG_CLOCK,), since=0.0):
        excuse = Event.CLOCK_ERROR
    shown, wanted = oracle.winner(key, known), oracle.winner(key, known, seals=False)
    if monitor.verdicts.judges("eviction", excuse) and shown is not wanted:
        with checking("eviction"):
            assert wanted is not None, f"an eviction has brought {shown} back"
            is_evicted = any(after(one, wanted) for one in evictions)
            assert is_evicted or oracle.may_hide(wanted), f"an eviction hides {wanted}"
            # Writes within a microsecond count as simultaneous.
            assert shown is None or shown.ts >= wanted.ts - 1, (
                f"the eviction of {wanted} has brought {shown} back"
            )
    return True
