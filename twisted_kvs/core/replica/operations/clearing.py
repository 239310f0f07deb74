"""
Erases what the clear of a ``FLUSHDB`` removes, and then removes the clear itself.

``core/gc/clears.py`` explains clears.  ``ClearSweeper`` calls these functions.

Rule: R65, clears.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, takewhile

from msgspec.structs import replace

from twisted_kvs.core.gc import clears
from twisted_kvs.core.gc.clears import Clear
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.unread import LOADED_BYTES_MAX
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import SEAL_TS, Outlines, Version, competing, winner


def _slice(
    replica: Replica, clear: Clear, first: str, count: int
) -> tuple[list[tuple[str, Outlines]], str | None]:
    """Return stored keys of a clear's range, and the key at which more may follow."""
    keys = clear.range
    stored = islice(replica.antichains.list_stored(first), count)
    found = [*takewhile(lambda entry: keys.has_prefix(entry[0]), stored)]
    rest = found[-1][0] + "\0" if len(found) == count else None
    return [one for one in found if one[0] in keys] if keys.spared else found, rest


def erase(replica: Replica, count: int) -> bool:
    """Erase what clears remove at the next keys; return whether more keys are left."""
    state = replica.antichains.clears
    for clear in state.applied:
        scan = state.scans[clear.version.dot]
        if scan.first is None:
            continue
        found, scan.first = _slice(replica, clear, scan.first, count)
        is_durable = clear in state.durable
        for key, stored in found:
            # The listing lacks the values, which cannot be loaded after the commit.  So
            # use it only for a version whose value no read or hook will ask for.
            is_plain = len(stored) == 1 and not merges(stored[0].value)
            if is_plain and is_durable and clear.removes(stored[0]):
                replica.erase(key, stored)
            elif any(map(clear.removes, stored)):
                replica.erase(key)
            elif not clear.is_settled:
                scan.note(clear, key, stored)
        scan.commit = replica.last_commit
        if scan.first is not None:
            return True
    return False


def write_outcomes(
    replica: Replica, clear: Clear, first: str, count: int, *, kept_from_us: int
) -> tuple[list[Version], str | None]:
    """
    Write the outcome of the next keys that would change when a stable clear is settled.

    :param kept_from_us: CRDTs that became empty at or after this time are kept.
    :returns: the new versions, and the key at which to go on; None at the end.
    """
    antichains, writes = replica.antichains, []
    settled = replace(clear, version=replace(clear.version, ts=SEAL_TS))
    later = [settled if one is clear else one for one in antichains.clears.applied]
    found, rest = _slice(replica, clear, first, count)
    limit = antichains.values.loaded_bytes + LOADED_BYTES_MAX
    for key, stored in found:
        if all(one.is_seal or clear.precedes(one) for one in stored):
            continue
        if antichains.values.loaded_bytes > limit:
            rest = key
            break
        siblings = antichains.applied(key)
        after = clears.shown(later, key, antichains.stored(key, applied=True))
        stays = competing(clears.written_only(after))
        is_kept = any(merges(one.value) and one.ts >= kept_from_us for one in siblings)
        is_same = competing(siblings).keys() == competing(after).keys()
        if is_same or not (stays or is_kept):
            continue
        won = winner(antichains.values.whole(siblings))
        assert won is not None
        if merges(won.value) or not won.is_over(0):
            writes.append(((key, won.value, won.expires), won.ts, ()))
        else:
            writes.append(((key, None, 0), SEAL_TS, ()))
    return replica.put_dated(writes) if writes else [], rest


def settle(replica: Replica, of_key: Sequence[Clear]) -> list[Version]:
    """Replace all clears of one key by a settled clear, and return its version."""
    write = of_key[0].version.key, clears.settled_value(of_key), EMPTIED
    return replica.put_dated([(write, SEAL_TS, ())])
