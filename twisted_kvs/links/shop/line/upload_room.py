"""
Spares a slow line the upload of a value for which head office has no room.

Head office is at its cap.  A shop that mirrors ``sale:`` to it writes ``sale:new`` with
1 MB, and then deletes old sales.  At 64 kbit/s the upload would take two minutes, only
to be refused, and the deletes would wait for it.  Head office cannot refuse all long
uploads, since deletes and overwrites must pass.

So the call that begins an upload says how many bytes it adds, and which key it
replaces.  ``Line`` makes that call with ``beginning_of``.  If head office refuses it,
``update_what_fits`` sends the other changes without the long value, and tells
``MirrorRecord.update`` that the value was refused.  This module does no I/O.

The case is ``test_deletes_and_overwrites_pass`` in ``links/test_pieces.py``.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from twisted_kvs.core.errors import CapReached
from twisted_kvs.links.calls.base import RuleCall
from twisted_kvs.links.calls.ends import End
from twisted_kvs.links.calls.mirrors import Apply, Change, Update, Updated
from twisted_kvs.links.calls.pieces import BeginUpload, digest_of
from twisted_kvs.links.calls.queues import Accept

LONG_BYTES = 16 * 1024
"""A shorter value is uploaded with its batch, and refused afterwards.  To leave out
such values one by one would take longer."""


def beginning_of(call: RuleCall[Any], body: bytes, text_bytes: int) -> BeginUpload:
    """
    Return the call that begins an upload; it never claims more room than is needed.

    :param body: the compressed call, which had ``text_bytes`` before.
    """
    written, replaces = 0, None
    if isinstance(call, Accept):
        written = text_bytes
    elif isinstance(call, Apply) and call.is_part:
        written = sum(len(change.write) for change in call.changes)
    elif isinstance(call, Update) and (longest := _longest(call)):
        # A patch may replace as much as it writes.
        written, replaces = len(longest.write) * (not longest.is_large), longest.name
    # Count as if the rest of the call had not been compressed at all.
    adds = max(len(body) - (text_bytes - written), 0)
    return BeginUpload(call.rule, digest_of(body), len(body), adds, replaces)


async def update_what_fits(target: End, call: Update) -> Updated:
    """
    Send an ``Update``; leave out the long values whose upload head office refuses.
    """
    try:
        return await target.ask(call)
    except CapReached as error:
        if (longest := _longest(call)) is None:
            raise
        reason = str(error)
    others = [change for change in call.changes if change.name != longest.name]
    record = replace(call.record, has_skipped=True)
    updated = await update_what_fits(
        target, replace(call, record=record, changes=others)
    )
    # A value in base64 takes three quarters of its text, and any other takes more.
    refused = updated.refused | {longest.name: 3 * _size(longest) // 4}
    return replace(updated, refused=refused, reason=updated.reason or reason)


def _longest(call: Update) -> Change | None:
    longest = max(call.changes, key=_size, default=None)
    return longest if longest and _size(longest) >= LONG_BYTES else None


def _size(change: Change) -> int:
    return len(change.write) + len(change.items)
