"""
Deletes the keys that FLUSHDB or a script has listed, in parts (R30).

A flush goes on if its client gives up, since libraries do not clear a cache again.
That client may have written at another node since, so newer values then stay.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TypeAlias

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred, gatherResults

from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.steps import StepPlan, plan
from twisted_kvs.core.databases import database_and_name
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.keys import stored_key
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.requests.request import ClientLeft

from .client import RedisClient
from .large_commands import run_some, run_whole_or_in_parts

FLUSH_REPEATS = 3
"""How often FLUSHDB or a script's mass delete retries one batch of keys that got no
answer.  Without retries, one lost answer of hundreds would leave the rest of a cache
undeleted."""
_PARTS_IN_FLIGHT = 2
"""How many batches of deletes FLUSHDB keeps in flight, so that the primary runs one
while the previous one is committed."""
_TIMEOUT_MIN_S = 0.01
"""The shortest timeout that a Redis client is assumed to have, in seconds.  A client
that closes its connection sooner after FLUSHDB has not timed out, so the flush does not
spare newer values for that reason."""
Marks: TypeAlias = dict[bytes, str]
"""The keys that a flush such as FLUSHDB deletes, each name with its WATCH fingerprint;
that is empty if the value was written after the flush began."""


class Flush:
    """One client's delete of many keys in one database."""

    def __init__(self, client: RedisClient, database: int) -> None:
        """
        Begin a mass delete such as FLUSHDB, and note the time, by which values written
        later are recognized.

        :raises ClientLeft: if the client may have given up.
        """
        client.check_waits()
        self._client, self._database = client, database
        self._runtime = client.shared.node.runtime
        self._began, self._began_us = self._runtime.now(), self._runtime.wall_us()
        self._failed = False

    def marks(self, entries: Iterable[Entry]) -> Marks:
        """
        Map the keys that were listed for a mass delete such as FLUSHDB to their ETags,
        by which a later change is detected; empty if written after the delete began.
        """
        return {
            database_and_name(one.key)[1]: one.etag if one.ts <= self._began_us else ""
            for one in entries
        }

    async def delete_page(self, entries: list[Entry]) -> None:
        """Delete the keys of one page of a key listing, as a part of FLUSHDB."""
        await self.delete(self.marks(entries))

    async def delete(self, marks: Marks) -> None:
        """Delete keys; after an error, the keys that were deleted stay deleted."""
        left = iter(marks.items())
        running = [ensureDeferred(self._drain(left)) for _ in range(_PARTS_IN_FLIGHT)]
        for error in await gatherResults(running):
            if error is not None:
                raise error

    async def _drain(self, left: Iterator[tuple[bytes, str]]) -> Exception | None:
        """
        Delete the remaining keys of a mass delete such as FLUSHDB, batch after batch;
        return the error that has stopped it, if any.
        """
        while not self._failed and (part := dict(islice(left, WRITES_MAX))):
            try:
                await self._repeat(part)
            except Exception as error:
                self._failed = True
                return error
        return None

    async def _repeat(self, part: Marks) -> None:
        until = self._runtime.now() + self._runtime.settings.redis_wait_s
        for left in range(FLUSH_REPEATS, -1, -1):
            try:
                await self._delete_part(part)
            except Unanswered:
                if not left or self._runtime.now() >= until:
                    raise
            else:
                return

    async def _delete_part(self, part: Marks) -> None:
        await self._runtime.turn.keep()
        try:
            if self._has_closed():
                raise ClientLeft
            self._client.check_waits()
            await run_whole_or_in_parts(self._client, self._call(*part))
        except ClientLeft:
            if older := [(name, mark) for name, mark in part.items() if mark]:
                await self._delete_unchanged(older)

    def _has_closed(self) -> bool:
        """
        Return whether the client has closed its connection so long after the flush
        began that it may have timed out.
        """
        waited_s = self._runtime.now() - self._began
        return self._client.input_ended and waited_s >= _TIMEOUT_MIN_S

    async def _delete_unchanged(self, marks: list[tuple[bytes, str]]) -> None:
        """
        Go on with a mass delete whose client has left: delete only keys that are
        unchanged since they were listed, as under WATCH.  Try all at once, then one by
        one if any has changed or is large.
        """
        client = dataclasses.replace(self._client, has_left=lambda: False)
        if not any(await run_some(client, [self._watching(marks)])):
            plans = [self._watching([one]) for one in marks]
            while plans:
                await self._runtime.turn.keep()
                del plans[: len(await run_some(client, plans))]

    def _watching(self, marks: list[tuple[bytes, str]]) -> StepPlan:
        watched = {stored_key(self._database, name): mark for name, mark in marks}
        call, token = self._call(*dict(marks)), self._client.token()
        return plan([call], watched, token, divisible=len(marks) > 1)

    def _call(self, *names: bytes) -> RedisCall:
        return replace(self._client.call(b"DEL", [*names]), database=self._database)
