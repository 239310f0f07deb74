"""
Backup and restore of hidden siblings: concurrent versions that have lost by
last-writer-wins, and that reads do not show.

A backup gets them from ``hidden_versions``, and a restore writes them with
``put_hidden``.  Two ordinary writes would not do: the second would replace the first.

Invariant: a hidden version is restored after its winner, by the same actor (the
identity under which a process numbers its writes).  So a vector that covers the hidden
version covers the winner, and no replica ever shows the hidden version instead.

The hidden version is still concurrent with the winner, because its past, the vector of
what it comes after, ends before the winner.  If the winner is write 5 of the actor, the
hidden version is write 6 with a past up to 4.  This is a dotted version vector
(Preguica et al., arXiv 1011.5808).  No actor is added to the version vector.

Rules: R21, batches; R28, lost writes; R31, renewals; R32, join; R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from twisted_kvs.core.crdt.contents import has_field_ttls, kind_of
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.messages.requests import HIDDEN_MAX, Hidden
from twisted_kvs.core.replica.outcomes import Minted
from twisted_kvs.core.replica.records.writers import Writers
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import VALUE_BYTES_MAX, merges, shown_bytes
from twisted_kvs.core.versions import Antichain, Version, has_any_value, rank, winner


def hidden_versions(siblings: Antichain) -> tuple[list[Version], int]:
    """
    Return the hidden siblings of a key, highest rank first.

    :returns: also how many were left out, because one message would not hold them.
    """
    won = winner(siblings)
    if won is None or len(siblings) == 1 or not has_any_value(siblings):
        return [], 0
    # Versions that differ only in their TTL, or are copies of one write,
    # count as one version.  Keep the one that expires last.
    distinct = {
        (version.ts, version.value): version
        for version in sorted(siblings, key=lambda one: (not one.expires, one.expires))
        if not (version.is_seal or version.is_freed)
    }
    if merges(won.value):
        # Only values of another type have lost; the others are part of the join.
        shown_type = kind_of(won.value or b"").type
        distinct = {
            ts_and_value: version
            for ts_and_value, version in distinct.items()
            if not (won.is_over(0) or version.is_over(0))
            and kind_of(version.value or b"").type != shown_type
        }
    else:
        distinct.pop((won.ts, won.value), None)
    kept: list[Version] = []
    free_bytes = VALUE_BYTES_MAX - shown_bytes(won.value)
    for version in sorted(distinct.values(), key=rank, reverse=True):
        size = shown_bytes(version.value)
        if size <= free_bytes and len(kept) < HIDDEN_MAX:
            kept.append(version)
            free_bytes -= size
    return kept, len(distinct) - len(kept)


def _loses(sibling: Hidden, won: Version) -> bool:
    """
    Return whether a restored sibling would lose against ``won`` and stay hidden, rather
    than be merged with it as a CRDT.
    """
    if not (merges(sibling.value) or merges(won.value)):
        return True
    types = {kind_of(value or b"").type for value in (sibling.value, won.value)}
    return len(types) > 1 and not won.is_over(0)


def put_hidden(
    replica: Replica,
    winners: Sequence[Minted],
    hidden: Mapping[str, Sequence[Hidden]],
    writers: Writers | None = None,
) -> list[Minted]:
    """
    Write versions that are concurrent with the batch just written, and lose against it.

    :param winners: what ``Replica.put_together`` has returned, in this turn.
    :param hidden: by key, highest rank first.
    :param writers: those of the winners, if a second try has its own.
    :returns: the new versions; the causal payload of the last one covers all writes.
    """
    first, writers = winners[0].version, writers or replica.writers
    writer = writers.first if first.actor == writers.first.actor else writers.second
    before = {**first.past, first.actor: first.counter - 1}
    past = {actor: counter for actor, counter in before.items() if counter}
    minted = []
    for won in winners:
        key = won.version.key
        losers = [loser for loser in hidden.get(key, ()) if _loses(loser, won.version)]
        for rank_offset, loser in enumerate(losers, start=1):
            ts = max(won.version.ts - rank_offset, 0)
            value, expires = loser.value, loser.expires
            if has_field_ttls(value):
                # Such a hash stores the key's TTL, and its first expiry, itself.
                state = State.of(value, ts, expires)
                value, expires = state.pack(), state.expires
            version = writer.mint((key, value, expires), ts=ts, past=past)
            replica.add_concurrent(version)
            payload = won.payload._replace(vector=writer.upto)
            minted.append(replace(won, version=version, created=False, payload=payload))
    return minted
