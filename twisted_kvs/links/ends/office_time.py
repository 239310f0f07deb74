"""
Keeps the length of a TTL between a shop and a head office whose clocks differ.

A shop's clock is two hours behind, and a till runs ``SET sale:1 tea EX 3600``.  The key
expires at a time that head office has passed an hour ago, so it would never show there.
To send the seconds that are left is not enough: a message may wait for long, and the
checks of a mirror need expiry times that are equal at both ends.

So all times on the line are by head office's clock.  The shop's end converts the times
of keys and fields in its calls and answers, by the offset that the link measures
(``shop/clocks.py``).  ``walks.py`` does the same for its digests.

``LocalEnd`` calls ``moved`` for each message.  The case is
``test_whole_values_and_patches`` in ``links/test_wrong_clocks.py``.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, TypeVar, cast

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.links.calls.mirrors import (
    AddEarlier,
    Apply,
    Change,
    Page,
    Part,
    Publish,
    ReadItems,
    ReadPart,
    States,
    Update,
)
from twisted_kvs.web.messages.bodies import format_time
from twisted_kvs.web.messages.kinds import parse_time

_Message = TypeVar("_Message")
_decode_fields = msgspec.json.Decoder(dict[str, Raw]).decode
_decode_times = msgspec.json.Decoder(str | dict[str, str]).decode


def moved_time(expires: int, by_us: int) -> int:
    """Return an expiry time by another clock; 0 stays "never"."""
    return expires and max(expires + by_us, 1)


def moved(message: _Message, by_us: int) -> _Message:
    """Return a call or an answer with later expiry times of its keys and fields."""
    new: Any = message
    if not by_us:
        return message
    if isinstance(new, Change):
        write, items = _moved_fields(new.write, by_us), _moved_fields(new.items, by_us)
        new = replace(new, write=write, items=items)
    elif isinstance(new, ReadPart | ReadItems):
        new = replace(new, change=moved(new.change, by_us))
    elif isinstance(new, AddEarlier | Apply | Update | Page | Part | States):
        new = replace(new, changes=[moved(one, by_us) for one in new.changes])
    elif isinstance(new, Publish):
        new = replace(new, patches=[moved(one, by_us) for one in new.patches])
    return cast(_Message, new)


def _moved_fields(text: Raw, by_us: int) -> Raw:
    def moved_text(time: str) -> str:
        return format_time(moved_time(parse_time(time, "expires"), by_us))

    # Leave an invalid value as it is, so that the target refuses only its key.
    with suppress(ValueError, msgspec.DecodeError, RecursionError, BadRequest):
        fields: dict[str, Any] = _decode_fields(text or b"{}")
        names = fields.keys() & {"expires", "field_expires"}
        for name in names:
            times = _decode_times(fields[name])
            fields[name] = (
                moved_text(times)
                if isinstance(times, str)
                else {field: moved_text(time) for field, time in times.items()}
            )
        return Raw(msgspec.json.encode(fields)) if names else text
    return text
