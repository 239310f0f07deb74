"""
Runs scripts that remove too much for one step, in parts (R30).

A *flush* lists and deletes keys.  It runs at its client's node, in a Lua process of its
own, and other clients have their turn between its commands.  Nothing is deleted until
it has ended.  So a flush that exceeds a limit writes nothing, and a script that calls
other commands can still run in another way.

A library's script that *clears* a queue runs at the primary, again and again; see
``commands/scripts/clearing.py``.
"""

from __future__ import annotations

import re
from contextlib import closing
from typing import cast

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.meter import KEY_US, Meter
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.commands.scripts.clearing import CLEARING_SCRIPTS
from twisted_kvs.commands.scripts.conversions import from_lua, to_lua
from twisted_kvs.commands.scripts.evaluation import read_request
from twisted_kvs.commands.scripts.source import script_hash
from twisted_kvs.commands.steps import plan
from twisted_kvs.commands.table import CLEAR
from twisted_kvs.core.errors import (
    BadRequest,
    NotServing,
    Overloaded,
    StorageFull,
    TooLarge,
)
from twisted_kvs.core.messages.requests import LISTED_MAX
from twisted_kvs.lua.process import LuaProcess

from .client import RedisClient
from .commands.listings import scan_page
from .flushes import FLUSH_REPEATS, Flush, Marks
from .large_commands import run_some

FOUND_MAX = 500_000
"""Limit for the keys that a script in parts finds; they take about 100 MB."""
PAGES_MAX = 5_000
"""Limit for the pages of keys that a script in parts reads; it ends endless loops."""
PARTS_MAX = 50_000
"""Limit for the parts of a script that clears a queue: producers may be faster."""


class _NotDivisible(Exception):
    """A script does more than list keys and delete them, so it must be atomic."""


async def run_script(client: RedisClient, call: RedisCall) -> Reply:
    """Run EVAL as one step, unless the primary finds that it removes too much."""
    replies = await run_some(client, [plan([call], {}, client.token(), divisible=True)])
    return replies[0] if replies else await run_large_script(client, call)


async def run_large_script(client: RedisClient, call: RedisCall) -> Reply:
    """Run EVAL in parts if it is a flush or clears a queue; else atomically."""
    script = _LargeScript(client, call)
    try:
        async with client.shared.large_scripts:
            # Else each script that waits would begin on the stack of the one before.
            await deferLater(client.shared.node.runtime.clock, 0)
            return await script.run()
    except _NotDivisible:
        clears = script_hash(call.words[0]) in CLEARING_SCRIPTS
        return await (_clear if clears else _run_whole)(client, call)


async def _run_whole(client: RedisClient, call: RedisCall) -> Reply:
    [reply] = await client.run_step([call]) or [None]
    return reply


async def _clear(client: RedisClient, call: RedisCall) -> Reply:
    """Run a script part after part, and add up the counts that it returns."""
    part, total = replace(call, command=CLEAR), 0
    for done in range(PARTS_MAX):
        try:
            result, goes_on = await _run_part(client, part)
        except (NotServing, StorageFull) as error:
            raise type(error)(_partly(str(error)) if done else str(error)) from None
        except (BadRequest, TooLarge, Overloaded) as error:
            if done:
                kind = Overloaded if isinstance(error, Overloaded) else BadRequest
                raise kind(_partly(str(error))) from None
            return await _run_whole(client, call)
        if isinstance(result, int):
            result = total = total + result
        if not goes_on:
            return result
    raise TooLarge(_partly(f"the limit for the parts of a script is {PARTS_MAX}"))


async def _run_part(client: RedisClient, part: RedisCall) -> tuple[Reply, int]:
    """Run one part; repeat it if a busy node has refused it, and so written nothing."""
    repeats = FLUSH_REPEATS
    while True:
        # Else each part would begin on the stack of the one before.
        await deferLater(client.shared.node.runtime.clock, 0)
        try:
            [outcome] = await client.run_step([part]) or [None]
        except Overloaded:
            if (repeats := repeats - 1) < 0:
                raise
        else:
            return cast("tuple[Reply, int]", outcome)


def _partly(why: str) -> str:
    why = re.sub("(;|, so) nothing was written", "", why)
    return f"{why}; the queue is cleared in part"


class _LargeScript:
    """One run of a script in parts, with the keys that it has listed and deleted."""

    def __init__(self, client: RedisClient, call: RedisCall) -> None:
        self._client, self._args = client, call.args()
        self._flush = Flush(client, call.database)
        self._lua = LuaProcess(client.shared.node.settings)
        self._listed: Marks = {}
        self._deleted: Marks = {}
        self._pages, self._cursor = 0, b"0"

    async def run(self) -> Reply:
        request, _ = read_request(self._args, {})
        with closing(self._lua):
            result = await self._lua.run_in_turns(
                request, self._call, self._client.shared.turn.keep
            )
        self._expect(b"0")
        reply = from_lua(result, Meter())
        await self._flush.delete(self._deleted)
        return reply

    def _expect(self, cursor: bytes) -> None:
        """
        Raise ``_NotDivisible`` if the script abandons a SCAN: in one step it would get
        all keys at once.
        """
        if cursor != self._cursor:
            raise _NotDivisible

    async def _call(self, words: list[bytes], protocol: int) -> object:
        reply: Reply
        match words[0].upper(), *words[1:]:
            case b"SCAN", cursor, *options:
                found = await self._scan(cursor, *options)
                reply = [self._cursor, found]
            case b"KEYS", pattern:
                reply = await self._scan(b"0", b"MATCH", pattern)
                while self._cursor != b"0":
                    reply += await self._scan(self._cursor, b"MATCH", pattern)
            case b"DEL" | b"UNLINK", _, *_:
                reply = sum(map(self._delete, words[1:]))
            case _:
                raise _NotDivisible
        return to_lua(reply, protocol, Meter())

    async def _scan(self, cursor: bytes, *options: bytes) -> list[Reply]:
        self._expect(cursor)
        await self._client.shared.turn.keep()
        args = self._args.of("scan", [cursor, *options, b"COUNT", b"%d" % LISTED_MAX])
        try:
            self._cursor, entries = await scan_page(self._client, args)
        except RedisError:
            raise _NotDivisible from None
        marks = self._flush.marks(entries)
        new = [name for name in marks if name not in self._listed]
        args.meter.charge_bytes(sum(map(len, new)))
        self._lua.extend(KEY_US * (1 + len(new)) / 1e6)
        self._listed |= marks
        self._pages += 1
        if len(self._listed) > FOUND_MAX or self._pages > PAGES_MAX:
            raise TooLarge(
                f"the limits for a script that runs in parts are {FOUND_MAX} matching "
                f"keys, and {PAGES_MAX} pages of keys; nothing was written"
            )
        return [name for name in marks if name not in self._deleted]

    def _delete(self, name: bytes) -> bool:
        if name not in self._listed:
            raise _NotDivisible
        had = name not in self._deleted
        self._deleted[name] = self._listed[name]
        return had
