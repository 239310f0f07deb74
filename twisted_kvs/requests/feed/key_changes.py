"""
Derives keyspace events from a key's siblings before and after a write.

That is the only source for a change that no Redis command has named: a write over HTTP,
a merge, an import, or an eviction.  The current state alone is not enough::

    write                    the key shows        from that alone    expected
    k = 1                    k = 1                set                set
    the same, with a TTL     k = 1, with a TTL    set, expire        expire
    the same, without one    k = 1                set                persist

The expiry of hash fields is reported with the write that drops them.

Rules: R31, renewals; R32, join; R36, pub/sub and keyspace notifications;
R63, TTLs of fields.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.crdt.contents import content_of, has_field_ttls
from twisted_kvs.core.crdt.field_ttls import key_expiry, unexpired
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.messages.key_events import EventName
from twisted_kvs.core.replica.operations.eviction import is_eviction
from twisted_kvs.core.values import DAMAGED, merges
from twisted_kvs.core.versions import (
    Load,
    Outline,
    Outlines,
    Version,
    has_crdt,
    visible,
    winner,
)

_CLASS_OF_TYPE = {
    "string": "$",
    "list": "l",
    "set": "s",
    "hash": "h",
    "zset": "z",
    "stream": "t",
}


class KeyChange(NamedTuple):
    """
    What a write has done to its key, in terms of keyspace events.

    For the second write of the example, ``names`` is ``("expire",)``, and
    ``expires`` is the end of the TTL, in microseconds.  ``dot`` is the id
    of the write.
    """

    dot: Dot
    key: str
    names: tuple[EventName, ...] = ()
    lapsed: int = 0
    """When the value before the write had expired; 0 if it had not."""
    expires: int = 0
    """When the value that the write has set or renewed expires; 0: never."""
    late: KeyChange | None = None
    """The events for a reader that has already been sent ``expired``, if the old value
    expired while the write was on its way."""
    set_class: str = "$"
    """The class of the event ``set``: that of the value's type."""


def describe(
    dot: Dot,
    before: Outlines,
    after: Outlines,
    wall_us: int,
    load: Load,
    *,
    by_ts: bool = False,
) -> KeyChange:
    """
    Return the events of a write, from its key's siblings before and after.

    :param by_ts: whether to take a value with the old timestamp for the old value,
        without loading both.
    """
    old, new = winner(before, load), winner(after, load)
    assert new is not None, "a write leaves a version"
    has_ttls = old is not None and has_field_ttls(old.value)
    key, renewed = old and _with_key_ttl(old, load), _with_key_ttl(new, load)
    # See ``shown_among`` for the difference of 1.
    is_same = (
        key is not None
        and renewed.ts - key.ts in (0, 1)
        and ((by_ts and not renewed.is_over(0)) or _has_same_value(key, renewed, load))
    )
    change = _describe(
        dot, key, renewed, after, is_same=is_same, wall_us=wall_us, load=load
    )
    if not (old and key and has_ttls):
        return change
    if key.is_over(wall_us):
        if old.expires == key.expires:
            return change
        # The last field has expired before the key's TTL, and no event has said so.
        rest = KeyChange(dot, new.key) if new.is_over(wall_us) else change
        return rest._replace(names=("hexpired", "del", *rest.names), lapsed=0)
    if old.is_over(wall_us) and new.is_over(0):
        return change._replace(names=("hexpired", "del"))
    if merges(new.value) and _expired_at(load(new)) > _expired_at(load(old)):
        return change._replace(names=("hexpired", *change.names))
    return change


def _with_key_ttl(version: Outline, load: Load) -> Outline:
    """Return a version with the expiry of its key's TTL, not that of its last field."""
    if version.is_over(0) or not has_field_ttls(version.value):
        return version
    whole = load(version)
    return replace(whole, expires=key_expiry(whole.value, whole.expires))


def shown_expiry(siblings: Outlines, load: Load) -> int:
    """Return when a key expires by its own TTL; 0 if never, or its fields end first."""
    shown = visible(siblings, load=load)
    if shown is None or _with_key_ttl(shown, load).expires != shown.expires:
        return 0
    return shown.expires


def _expired_at(version: Version) -> int:
    """Return when a write of a hash last found expired fields."""
    return 0 if version.value == DAMAGED else State.of(version.value).history.expired_at


def _describe(
    dot: Dot,
    old: Outline | None,
    new: Outline,
    after: Outlines,
    *,
    is_same: bool,
    wall_us: int,
    load: Load,
) -> KeyChange:
    """
    Return the events of a write, from the version that its key shows before and after.

    :param old: the winner among the siblings before the write.
    :param new: the winner among ``after``.
    :param is_same: whether both are the same write, apart from the TTL.
    """
    if old and old.expires == new.expires and is_same:
        return KeyChange(dot, new.key)
    old_value = None if old is None or old.is_over(wall_us) else old
    lapsed = old.expires if old and not old_value and not old.is_over(0) else 0
    if new.is_over(0):  # A tombstone or an emptied CRDT, whatever the time.
        if old_value and is_eviction(old_value, load(new), wall_us):
            return KeyChange(dot, new.key, ("evicted",))
        # Send "del" even without an old value: a value may have been written and
        # deleted within the commit.
        is_second = old is not None and any(one.dot == old.dot for one in after)
        is_deleted = old_value or not (new.is_seal or lapsed or is_second)
        return KeyChange(dot, new.key, ("del",) if is_deleted else (), lapsed)
    names: list[EventName] = [] if old_value else ["new"]
    if not (old_value and is_same):
        names.append("set")
    elif not new.expires:
        names.append("persist")
    if new.expires and not (old_value and old_value.expires == new.expires):
        names.append("expire")
    set_class = _CLASS_OF_TYPE[new.kind.type]
    return KeyChange(dot, new.key, tuple(names), lapsed, new.expires, None, set_class)


def _has_same_value(old: Outline, new: Outline, load: Load) -> bool:
    if old.dot == new.dot and old.value is new.value:
        return True
    if old.length != new.length and not has_crdt((old, new)):
        return False
    one, other = load(old), load(new)
    if one.value == other.value or one.value is None or other.value is None:
        return one.value == other.value
    try:
        if has_field_ttls(one.value):
            left = unexpired(one.value, _expired_at(other))
            return left == content_of(other.value).items
        return content_of(one.value) == content_of(other.value)
    except ValueDamaged:
        return False


def change_by(
    write: Outline,
    before: Outlines,
    after: Outlines,
    wall_us: int,
    load: Load,
    *,
    by_ts: bool,
) -> KeyChange:
    """
    Return the events of a committed write.  If it was made before the old value
    expired, but is committed after that, it gets both descriptions; ``KeyEvents.read``
    chooses one for each reader.
    """
    change = describe(write.dot, before, after, wall_us, load, by_ts=by_ts)
    # A seal, compaction's tombstone, always has the lowest timestamp.
    if not write.is_seal and write.ts < change.lapsed:
        in_time = describe(write.dot, before, after, write.ts, load, by_ts=by_ts)
        # The version that frees an expired value has an earlier timestamp, too.  It is
        # no late write, and must not be reported as an eviction.
        if in_time.names != ("evicted",):
            return in_time._replace(late=change)
    return change
