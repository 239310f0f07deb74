"""
Stores the large values of a write request before the request is executed, so that they
hold up no small writes.

Rule: R3, write.
"""

from __future__ import annotations

import io
from collections.abc import AsyncIterator, Awaitable, Callable

from attrs import define
from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.steps import large_strings
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import MEDIA_TYPE_MAX, write_stored
from twisted_kvs.replication.pushes.large_values import PIECE_BYTES, LargeValues
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class LargeWrites:
    """Preloads the large values of write requests."""

    _runtime: Runtime
    _large_values: LargeValues

    async def preload(
        self, request: KeyRequest, execute: Callable[[KeyRequest], Awaitable[Result]]
    ) -> Result:
        """Preload a request's large values, and return the result of ``execute``."""
        converted: list[tuple[bytes, bytes]] = []
        left_s = request.deadline - self._runtime.now()

        async def values() -> AsyncIterator[tuple[str, bytes]]:
            for write in request.writes:
                if write.value and len(write.value) > LARGE_BYTES:
                    yield write.key, write.value
            for key, content in large_strings(request.options.steps):
                # Allocate all at once: a buffer that has to grow is copied in one
                # piece.
                stored = io.BytesIO(bytes(len(content) + MEDIA_TYPE_MAX))
                for _ in write_stored(content, stored, PIECE_BYTES):
                    await deferLater(self._runtime.clock, 0)
                converted.append((content, value := stored.getvalue()))
                yield key, value

        async with self._large_values.preloaded(values()):
            request.check_client()
            # The request still needs its time to wait for missing writes and copies.
            deadline = min(self._runtime.now() + left_s, request.limit)
            return await execute(
                replace(request, is_large=False, converted=converted, deadline=deadline)
            )
