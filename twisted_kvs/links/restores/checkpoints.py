"""The lines of a bulk load that mark the parts of a backup, and pause links."""

from __future__ import annotations

from codecs import BOM_UTF8
from typing import Literal

import msgspec

from twisted_kvs.core.errors import BadRequest


class BulkCheckpoint(msgspec.Struct, frozen=True):
    """The fields of a ``checkpoint`` line that a restore needs."""

    type: str = ""
    live: bool = False
    """Whether a backup ends here."""
    incremental: bool = False
    """Whether an incremental backup begins here."""
    links: Literal["", "pause", "unpause"] = ""
    unsettled: str = ""
    """
    With ``pause``: the key of a queue's record, if the link has moved elements while
    the backup saved the queue's list.  The list and the record may then disagree.
    """


def parse_checkpoint(text: bytes) -> BulkCheckpoint | None:
    """Parse a line that names no key; None if it is no checkpoint."""
    try:
        line = msgspec.json.decode(
            text.removeprefix(BOM_UTF8).strip() or b"{}", type=BulkCheckpoint
        )
    except msgspec.DecodeError as error:
        if b'"links"' in text:
            raise BadRequest(str(error)) from None
        return None
    return line if line.type == "checkpoint" else None
