"""
Reads the consumer groups of a stream of a running Redis, part by part.

It reads the entries first, then a consumer group's last delivered id, then its pending
entries.  ``commands/sequences/group_chunks.py`` explains this order.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

from twisted_kvs.commands.sequences.consumer_group import (
    CONSUMERS_MAX,
    GROUPS_MAX,
    NAME_BYTES_MAX,
    Consumer,
    Pending,
)
from twisted_kvs.commands.sequences.copies import PART_MAX, FlatGroup
from twisted_kvs.commands.sequences.stream_ids import ID_BYTES, id_text, parse_id
from twisted_kvs.transfer.redis_connection import Ask, Refusal, as_dict

STAND_IN = b"imported"
"""The consumer that gets the pending entries of consumers that exceed a limit of this
store."""


class SourceGroups:
    """The consumer groups of one stream of the Redis from which keys are imported."""

    def __init__(self, ask: Ask, name: bytes, flaws: dict[str, None]) -> None:
        """
        :param ask: yields every error of Redis as a ``Refusal``.
        :param flaws: gets the reasons why the copy is not exact.
        """
        self._ask, self._name, self._flaws = ask, name, flaws
        self._has_groups, self.last_id = self._inspect()

    def _inspect(self) -> tuple[bool, int]:
        """Return whether the stream may have groups, and its last id or 0."""
        [reply] = self._ask([[b"XINFO", b"STREAM", self._name]])
        fields = as_dict(reply) if isinstance(reply, list) else {}
        last_id = parse_id(fields.get(b"last-generated-id", b"0"))
        return fields.get(b"groups") != 0, last_id

    def _list(self, *words: bytes) -> list[Any]:
        [reply] = self._ask([words])
        if isinstance(reply, list):
            return reply
        why = reply.message if isinstance(reply, Refusal) else reply
        self._flaws[f"consumer groups may be missing or incomplete: {why}"] = None
        return []

    def parts(self, end: int) -> Iterator[tuple[bytes, FlatGroup]]:
        """
        Yield all consumer groups in parts.

        :param end: the last id of the copy; read the entries up to it first.
        """
        infos = self._list(b"XINFO", b"GROUPS", self._name) if self._has_groups else []
        groups = [g for g in map(as_dict, infos) if len(g[b"name"]) <= NAME_BYTES_MAX]
        if len(groups[:GROUPS_MAX]) < len(infos):
            self._flaws["it has too many consumer groups, or too long names"] = None
        newest = self._inspect()[1] if groups else 0
        for group in groups[:GROUPS_MAX]:
            last = parse_id(group[b"last-delivered-id"])
            if end < last <= newest:
                last = end  # Go back: the copy may give later ids to other entries.
            name, read = group[b"name"], group.get(b"entries-read")
            for consumers, pending in self._consumers_and_pending(name, end):
                yield name, FlatGroup(last.to_bytes(ID_BYTES), read, consumers, pending)

    def _consumers_and_pending(
        self, group: bytes, end: int
    ) -> Iterator[tuple[list[Consumer], dict[bytes, Pending]]]:
        """Yield the consumers and pending entries of a group, in at least one part."""
        consumers, surplus = self._consumers(group)
        while len(consumers) > PART_MAX:
            yield consumers[:PART_MAX], {}
            consumers = consumers[PART_MAX:]
        first = 0
        while first <= end:
            span = id_text(first), id_text(end), b"%d" % PART_MAX
            page = self._list(b"XPENDING", self._name, group, *span)
            pending = {
                parse_id(text).to_bytes(ID_BYTES): Pending(
                    STAND_IN
                    if consumer in surplus or len(consumer) > NAME_BYTES_MAX
                    else consumer,
                    _ago(idle_ms),
                    max(deliveries, 0),
                )
                for text, consumer, idle_ms, deliveries in page
            }
            yield consumers, pending
            if len(page) < PART_MAX:
                return
            # Add 1 to the id, since Redis 5 has no exclusive ranges.
            consumers, first = [], parse_id(page[-1][0]) + 1

    def _consumers(self, group: bytes) -> tuple[list[Consumer], set[bytes]]:
        """Return the consumers within this store's limits, and the others' names."""
        infos = [*map(as_dict, self._list(b"XINFO", b"CONSUMERS", self._name, group))]
        infos.sort(key=lambda one: (not one[b"pending"], one[b"idle"]))
        accepted: list[Consumer] = []
        for info in infos:
            # Before 7.2, Redis has only "idle", and no "inactive".
            name, inactive_ms = info[b"name"], info.get(b"inactive", info[b"idle"])
            if len(accepted) < CONSUMERS_MAX and len(name) <= NAME_BYTES_MAX:
                active_ms = -1 if inactive_ms < 0 else _ago(inactive_ms)
                accepted.append(Consumer(name, _ago(info[b"idle"]), active_ms))
        surplus = {one[b"name"] for one in infos} - {one.name for one in accepted}
        if surplus:
            self._flaws[
                "a group has too many consumers, or too long names; the consumer "
                f"{STAND_IN.decode()!r} gets their pending entries"
            ] = None
        return accepted, surplus


def _ago(ms: int) -> int:
    """Return the time ``ms`` milliseconds ago, in milliseconds since the epoch."""
    return max(time.time_ns() // 1_000_000 - ms, 0)
