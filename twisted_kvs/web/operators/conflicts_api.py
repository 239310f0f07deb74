"""``GET /kvs/conflicts``: the writes that concurrent writes have overridden."""

from __future__ import annotations

import msgspec
from msgspec import UNSET

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.losses import AskLosses, LostTo, What
from twisted_kvs.node_api import NodeApi
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.bodies import Optional, Success, format_time, to_json
from twisted_kvs.web.messages.names import Database, fields_of


class Origin(msgspec.Struct, frozen=True, gc=False):
    """The address and the site of a node; each is empty if it is unknown."""

    node: str
    site: str


class LostWrite(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A write that has lost to a concurrent one; its key is named as in a listing."""

    db: Optional[Database] = UNSET
    key: Optional[str] = UNSET
    key_base64: Optional[bytes] = UNSET
    what: What
    """A write or delete of the key, or a write of a hash's field or of a score."""
    field: Optional[str] = UNSET
    """The first 200 bytes of the field's name."""
    lost_to: LostTo
    """A write, a delete, or a value of another type."""
    timestamp: str
    """When the write was made, in seconds since the epoch with six decimals."""
    origin: Origin
    """Where the write was made."""
    winner: Origin
    """Where the write that has won was made."""


class LostWrites(Success, frozen=True):
    """The answer of ``GET /kvs/conflicts``."""

    lost: list[LostWrite]
    """The newest first."""
    dropped_until: str | None
    """A limit has left out writes up to this timestamp; null if none."""
    unanswered: list[str]
    """The members whose lists are missing."""


async def answer_conflicts(node: NodeApi, question: AskLosses) -> Answer:
    """
    Return the writes that have lost a conflict, as the members have recorded them.
    """
    gathered, unanswered = await node.conflicts.gather(question)
    sites = node.members.sites
    lost = [
        LostWrite(
            **fields_of(loss.key),
            what=loss.what,
            field=loss.field if loss.what == "field" else UNSET,
            lost_to=loss.lost_to,
            timestamp=format_time(loss.ts),
            origin=Origin(loss.node, sites.of(Name(loss.node)) or ""),
            winner=Origin(loss.winner, sites.of(Name(loss.winner)) or ""),
        )
        for loss in gathered.losses
    ]
    until = format_time(gathered.dropped_ts) if gathered.dropped_ts else None
    return Answer(200, to_json(LostWrites(lost, until, [*unanswered])))
