"""
Converts the consumer groups of streams to and from the field ``group`` of a bulk load.

The field has what ``KVS.ELEMENTS KEY groups CURSOR`` returns.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec

from twisted_kvs.commands.replies import RedisError
from twisted_kvs.commands.sequences.consumer_group import (
    NAME_BYTES_MAX,
    Consumer,
    Pending,
)
from twisted_kvs.commands.sequences.copies import PART_MAX, FlatGroup
from twisted_kvs.commands.sequences.stream_ids import ID_BYTES, id_at, id_text, parse_id
from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.core.values import is_readable
from twisted_kvs.web.messages.kinds import Bytes

GROUP_BYTES_MAX = 2 * PART_MAX * (6 * NAME_BYTES_MAX + 256)
"""Limit for the field, which is checked before it is decoded.  JSON may need six bytes
for each byte of a name."""
_Name: TypeAlias = str | Bytes
_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
_CountOrMinusOne: TypeAlias = Annotated[int, msgspec.Meta(ge=-1, le=2**63 - 1)]
_FloatMinusOne: TypeAlias = Annotated[float, msgspec.Meta(ge=-1, le=-1)]
"""The backups of 0.5.0 have -1.0 for -1."""


class GroupPart(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A consumer group with some of its consumers and pending entries."""

    name: _Name
    last_delivered_id: str
    """Like ``entries_read``, it counts only in the first part of a group."""
    entries_read: _Count | None = None
    consumers: Annotated[
        list[tuple[_Name, _Count, _CountOrMinusOne | _FloatMinusOne]],
        msgspec.Meta(max_length=PART_MAX),
    ] = []
    """For each consumer: its name, when it last asked for entries, and when it last got
    some (-1 if never)."""
    pending: Annotated[
        list[tuple[str, _Name, _Count, _Count]], msgspec.Meta(max_length=PART_MAX)
    ] = []
    """For each pending entry: its id, its consumer, and the time and count of its
    deliveries."""

    @classmethod
    def of(cls, name: bytes, copy: FlatGroup) -> GroupPart:
        return cls(
            _json_name(name),
            _json_id(copy.last),
            copy.read,
            [
                (_json_name(one.name), one.seen_ms, one.active_ms)
                for one in copy.consumers
            ],
            [
                (
                    _json_id(at),
                    _json_name(one.consumer),
                    one.delivered_ms,
                    one.deliveries,
                )
                for at, one in copy.pending.items()
            ],
        )

    def parse(self) -> tuple[bytes, FlatGroup]:
        """Return the name and the group; raise ``KVSError`` for a bad id or name."""
        return _parse_name(self.name), FlatGroup(
            _parse_id(self.last_delivered_id),
            self.entries_read,
            [
                Consumer(_parse_name(name), seen, int(active))
                for name, seen, active in self.consumers
            ],
            {
                _parse_id(at): Pending(_parse_name(name), ms, n)
                for at, name, ms, n in self.pending
            },
        )


def _json_name(name: bytes) -> _Name:
    return name.decode() if is_readable(name) else Bytes(name)


def _json_id(entry_id: bytes) -> str:
    return id_text(id_at(entry_id)).decode()


def _parse_name(field: _Name) -> bytes:
    name = field.base64 if isinstance(field, Bytes) else field.encode()
    if len(name) > NAME_BYTES_MAX:
        raise TooLarge(
            f"a name in group has {len(name)} bytes; the limit is {NAME_BYTES_MAX}"
        )
    return name


def _parse_id(text: str) -> bytes:
    try:
        return parse_id(text.encode()).to_bytes(ID_BYTES)
    except RedisError:
        raise BadRequest("an id in group must be like 1900000000000-0") from None
