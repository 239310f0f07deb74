"""
Chooses between a shop's stored record and the one in a backup, without I/O.

Head office keeps a record for each shop.  A shop connects with a link file, which has
its access token and its first rules.

Suppose that head office is replaced, and a shop connects before the import begins.  Its
new record then has only the rules of its file.  If that record stayed, the rules,
quota, pause and addresses of the backup would be lost.  But if the backup always won,
an import into a running head office would undo the removal of a shop, or let a stolen
file in again.

So the record that belongs to the newer file wins.  If both belong to the same file, the
record that was changed last wins.  So does the later of two ``CommonSetup``.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from twisted_kvs.links.fleet.shops import Shop


class _Record(msgspec.Struct):
    """The fields of ``links.fleet.shops.Shop`` that a restore needs."""

    issued: float = 0.0
    changed_at: int = 0
    quota: int = 0
    is_paused: bool = False
    state: str = "linked"


def restored_record(stored: bytes | None, saved: bytes | None) -> bytes | None:
    """
    Return the record to write, given the ``stored`` one and the one ``saved`` in the
    backup; None if the stored record stays.
    """
    ours, theirs = _decoded(stored), _decoded(saved)
    if not (stored and ours):
        return saved
    if not theirs or stored == saved:
        return None
    if (theirs.issued, theirs.changed_at) >= (ours.issued, ours.changed_at):
        return saved
    # Anything but a shop's record would make the stored one unreadable.
    if ours.changed_at or theirs.state == "removed" or not _is_shop(saved):
        return None
    # No operator has changed the stored record: a shop with a newer file has created
    # it.  A new file ends no change, so take the quota and the pause from the backup.
    # The registry applies its other changes at the shop's next report.
    kept = {"quota": theirs.quota, "is_paused": theirs.is_paused}
    fields = msgspec.json.decode(stored) | {k: one for k, one in kept.items() if one}
    restored = msgspec.json.decode(saved or b"") | {"restored": None}
    return msgspec.json.encode(fields | {"restored": restored})


def _is_shop(value: bytes | None) -> bool:
    with suppress(msgspec.DecodeError):
        return bool(msgspec.json.decode(value or b"", type=Shop).name)
    return False


def _decoded(value: bytes | None) -> _Record | None:
    with suppress(msgspec.DecodeError):  # Without links, clients may write the key.
        return msgspec.json.decode(value or b"", type=_Record)
    return None
