"""
A cluster as a ``Store``: commands go over HTTP, and the change feed reports the keys
that change.

Rule: R50, consumer groups.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import msgspec

from twisted_kvs.client import Client, backup, copying
from twisted_kvs.commands.sequences.stream_ids import ID_BYTES, id_text, parse_id
from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge, Unanswered
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.slots import slot_of
from twisted_kvs.transfer.loads.migration import LeftOut
from twisted_kvs.transfer.loads.target_status import TargetStatus
from twisted_kvs.transfer.redis.store import ASK_BYTES_MAX
from twisted_kvs.transfer.redis_connection import Refusal, Words, as_dict
from twisted_kvs.transfer.stores import Key, RecentChanges, SourceLost
from twisted_kvs.web.messages.commands import COMMANDS_MAX

from .key_reader import size_of

REQUEST_WORDS, REQUEST_BYTES = 5000, 2**20
"""A request ends with the command that reaches one of these limits.  A larger request
would delay the other clients of the node."""
_LIMIT_ERROR = re.compile("limit|too (?:many|large|long|much)")
_LINK_RECORDS = RECORDS.encode()
"""The prefix of the records of links.  They are no data of the application, and clients
cannot write them."""


class ClusterStore:
    """The ``Store`` for the cluster to which a client is connected."""

    has_exact_expiry = True

    def __init__(self, client: Client, status: TargetStatus | None = None) -> None:
        """:param status: for ``evictions``, if the cluster is the target."""
        self._client, self._status = client, status
        self._has_groups = copying.has_groups(client)
        self._checkpoint, self._is_source = "", False

    def __str__(self) -> str:
        return "the cluster"

    def ask(self, db: int, commands: Sequence[Words], *, writes: bool) -> list[Any]:
        replies: list[Any] = []
        bytes_left = ASK_BYTES_MAX
        pending = self._requests(commands)[::-1]
        while pending:
            request = pending.pop()
            try:
                if bytes_left < 0:
                    replies += [TooLarge("the value is too large")] * len(request)
                    continue
                new_replies = copying.run(self._client, db, request, writes=writes)
                bytes_left -= 0 if writes else size_of(new_replies)
                replies += new_replies
            except (BadRequest, TooLarge) as error:
                if type(error) is not TooLarge and error.at is None:
                    raise
                # Retry in halves: a transaction that fails has written nothing.
                if half := len(request) // 2:
                    pending += request[half:], request[:half]
                else:
                    why = str(error).removeprefix("commands[0]: ")
                    # Report a limit as TooLarge, so the caller reads fewer elements.
                    is_long = not writes and _LIMIT_ERROR.search(why)
                    replies.append(TooLarge(why) if is_long else Refusal(why))
        return replies

    def _requests(self, commands: Sequence[Words]) -> list[list[Words]]:
        """Divide commands into transactions; in a sharded cluster, one slot each."""
        requests: list[list[Words]] = []
        words = size = slot = 0
        for command in commands:
            name = command[2 if command[0] in (b"XINFO", b"XGROUP") else 1]
            before, slot = slot, slot_of(name) if self._has_groups else 0
            is_full = words >= REQUEST_WORDS or size >= REQUEST_BYTES or slot != before
            if not requests or is_full or len(requests[-1]) == COMMANDS_MAX:
                requests.append([])
                words = size = 0
            requests[-1].append(command)
            words, size = words + len(command), size + sum(map(len, command))
        return requests

    def scan(self, db: int, cursor: str) -> tuple[list[bytes], str]:
        names, cursor = copying.names(self._client, db, cursor)
        return [name for name in names if not name.startswith(_LINK_RECORDS)], cursor

    def delivered(self, key: Key, group: bytes, last: int) -> int:
        # Ask the node: an entry of another site may have arrived late, with an id below
        # the last delivered id, and the consumer group has yet to get it.  This cursor
        # names the consumer group, and a point after its pending entries.
        after_pending = b"p" + b"\xff" * ID_BYTES
        cursor = b":".join(
            [id_text(last), *[x.hex().encode() for x in (group, after_pending)]]
        )
        command = [b"KVS.ELEMENTS", key[1], b"groups", cursor]
        [reply] = self.ask(key[0], [command], writes=False)
        fields = as_dict(reply[1]) if isinstance(reply, list) else {}
        if fields.get(b"name") != group:
            return last
        return min(last, parse_id(fields[b"last_delivered_id"]))

    def libraries(self) -> list[Library] | None:
        records, is_stale = copying.libraries(self._client)
        if is_stale:
            raise Unanswered("the node lacks writes, and reaches no node with them")
        return [msgspec.convert(one, Library) for one in records if one["code"]]

    def put_libraries(self, libraries: list[Library]) -> None:
        backup.load(self._client, [msgspec.json.Encoder().encode_lines(libraries)])

    def has_field_ttls(self) -> bool:
        return True

    def watch(self, *, is_source: bool = True) -> None:
        self._is_source = is_source
        self._checkpoint = copying.changed_keys(self._client, "now").checkpoint

    def poll(self) -> RecentChanges:
        if not self._checkpoint:
            return RecentChanges()
        changes = copying.changed_keys(self._client, self._checkpoint)
        if changes.reset and changes.stale:
            event = "the cluster lacks writes that it has had"
            if self._is_source:
                raise SourceLost.after(event)
            raise KVSError(f"{event}; to go on, run --follow with --replace")
        if changes.reset:
            self.watch(is_source=self._is_source)
            why = "the cluster no longer knows which keys have changed"
            return RecentChanges(reset_reason=why)
        self._checkpoint = changes.checkpoint
        keys = [key for key in changes.keys if not key[1].startswith(_LINK_RECORDS)]
        return RecentChanges(keys, changes.live)

    def catch_up(self) -> list[LeftOut]:
        if copying.catch_up(self._client):
            return []
        why = "it does not answer, and the others may lack them"
        return [LeftOut("the last writes of a member", why, 0)]

    def evictions(self) -> str:
        return self._status.evictions() if self._status else ""
