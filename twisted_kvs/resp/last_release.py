"""
Runs large commands in parts, while the cluster has members of release 0.5.0 (R29).

A replica of that release has no long steps (R52).  It refuses a large command, unless
the step is *divisible*: then it asks for parts.  A command in parts is not atomic: it
ends at the first error, and keeps what it has done.  Scripts are never divided.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import cast

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.args import wrong_count
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.families.lists import checked
from twisted_kvs.commands.families.zsets import count_flags
from twisted_kvs.commands.meter import BYTES_MAX, Meter
from twisted_kvs.commands.replies import Encoded, Reply
from twisted_kvs.commands.steps import StepPlan, plan
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.messages.peer import REPLY_BYTES_MAX
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.pages.paths import path_of

from .client import RedisClient
from .wire import encode

STEP_KEYS = 10
"""Keys in each atomic part of a large command.  Few, so that a replica can end a
request early when it has met large values."""
STEP_ITEMS = 200
"""Items in each atomic part; each may be in a page of its own."""
_WITH_KEYS = {"del", "unlink", "mset", "mget", "exists", "touch"}
_WITH_ELEMENTS = {"lpush", "rpush", "lrange"}
_WITH_ITEMS = {
    *("hset", "hmset", "hdel", "hmget", "sadd", "srem", "smismember"),
    *("zadd", "zrem", "zmscore"),
}
_WITH_CURSOR = {
    *("hgetall", "hkeys", "hvals", "smembers", "zrange", "zrevrange"),
    *("zrangebyscore", "zrevrangebyscore", "zrangebylex", "zrevrangebylex"),
    *("zremrangebyrank", "zremrangebyscore", "zremrangebylex"),
}
_DIVISIBLE = _WITH_KEYS | _WITH_ELEMENTS | _WITH_ITEMS | _WITH_CURSOR


def is_divisible(client: RedisClient, call: RedisCall) -> bool:
    """Return whether a command may have to run in parts."""
    is_mixed = client.shared.node.long_steps.protocol.is_mixed
    return is_mixed and call.command.name in _DIVISIBLE


def plan_divisible(client: RedisClient, call: RedisCall) -> StepPlan | None:
    """Plan a divisible step; None if it has too many keys or bytes even for a try."""
    keys, has_keys = call.command.keys, call.command.name in _WITH_KEYS
    assert keys is not None
    if has_keys and (
        len(call.words) > WRITES_MAX * keys.step or _exceeds_message(call)
    ):
        return None
    return _plan(client, call)


def _plan(client: RedisClient, call: RedisCall) -> StepPlan:
    whole = plan([call], {}, client.token())
    divisible = call.command.name not in _WITH_KEYS or len(whole.keys) > 1
    return replace(whole, step=replace(whole.step, divisible=divisible))


def _exceeds_message(call: RedisCall) -> bool:
    """Return whether a command sets strings that may not fit into one peer message."""
    keys = call.command.keys
    return bool(keys and keys.value) and sum(map(len, call.words)) > BYTES_MAX


async def run_whole_or_in_parts(client: RedisClient, call: RedisCall) -> Reply:
    """Run a command atomically, or in parts if it is too large."""
    whole = plan_divisible(client, call)
    replies = await client.run_some([whole]) if whole else []
    return replies[0] if replies else await run_in_parts(client, call)


async def run_in_parts(client: RedisClient, call: RedisCall) -> Reply:
    """
    Run a command in parts; nothing is written if an argument is refused.
    """
    if call.command.name in _WITH_ELEMENTS:
        return await (_push if call.command.writes else _read_list)(client, call)
    if call.command.name in _WITH_ITEMS:
        return await _run_on_items(client, call)
    if call.command.name in _WITH_CURSOR:
        return await _resume(client, call)
    assert call.command.keys is not None
    width = call.command.keys.step
    if len(call.words) % width:
        raise wrong_count(call.command.name)
    # A read that is refused halfway has done no harm.
    for part in _divide(call, WRITES_MAX * width) if call.command.writes else ():
        await client.shared.turn.keep()
        part.allowed(client.token())
        args = part.args()
        while width > 1 and args:
            args.take()
            args.value()
    count, texts, meter = 0, list[bytes](), Meter()
    reply: Reply = 0
    for part in _divide(call, WRITES_MAX * width):
        step_keys = 1 if _exceeds_message(part) else STEP_KEYS
        plans = _plan_steps(client, part, step_keys * width)
        while plans:
            await client.shared.turn.keep()
            replies = await client.run_some(plans)
            del plans[: len(replies)]
            if not replies:
                [(_, words, _)] = plans[0].step.commands
                plans[:1] = _plan_steps(client, replace(call, words=words), width)
            for reply in replies:
                if isinstance(reply, list):
                    texts.append(b"".join([encode(v, client.protocol) for v in reply]))
                    meter.charge_bytes(len(texts[-1]))
                count += reply if isinstance(reply, int) else 0
    if texts:
        return Encoded(b"*%d\r\n%b" % (len(call.words), b"".join(texts)))
    return count if isinstance(reply, int) else reply


class _JoinedReply:
    """The replies of the parts of a command as one: their sum, or all their items."""

    def __init__(self, protocol: int) -> None:
        self._protocol, self._mark, self._other = protocol, b"", cast(Reply, 0)
        self._count = self._size = 0
        self._texts: list[bytes] = []

    def add(self, reply: Reply) -> None:
        if isinstance(reply, int):
            self._other = self._count = self._count + reply
        elif isinstance(reply, str):
            self._other = reply
        else:
            head, _, text = encode(reply, self._protocol).partition(b"\r\n")
            self._mark, self._count = head[:1], self._count + int(head[1:])
            self._texts.append(text)
            self._size += len(text)
            if self._size > REPLY_BYTES_MAX:
                raise TooLarge(
                    f"the limit for a reply is {REPLY_BYTES_MAX} bytes; ask for less "
                    "at once"
                )

    def reply(self) -> Reply:
        head = b"%b%d\r\n" % (self._mark, self._count)
        return Encoded(b"".join([head, *self._texts])) if self._mark else self._other


async def _pause(client: RedisClient) -> None:
    """Let other clients have a turn of the reactor."""
    await deferLater(client.shared.node.runtime.clock, 0)
    await client.shared.turn.keep()


async def _run_on_items(client: RedisClient, call: RedisCall) -> Reply:
    """Run a command that names items of one collection, some items at a time."""
    name, joined = call.command.name, _JoinedReply(client.protocol)
    at = 1 + (count_flags(call.words[1:]) if name == "zadd" else 0)
    width = 2 if name in {"hset", "hmset", "zadd"} else 1
    items = list(zip(*[iter(call.words[at:])] * width, strict=True))
    if call.command.writes:
        # So each page is written once.  Equal names keep their order.
        place = int(name == "zadd")
        items.sort(key=lambda item: path_of(item[place]))
    for start in range(0, len(items), STEP_ITEMS):
        await _pause(client)
        words = chain(call.words[:at], *items[start : start + STEP_ITEMS])
        part = replace(call, words=list(words))
        joined.add(*await client.run_some([plan([part], {}, client.token())]))
    return joined.reply()


async def _resume(client: RedisClient, call: RedisCall) -> Reply:
    """Run a command again and again, each time from the cursor that it has left."""
    joined, cursor = _JoinedReply(client.protocol), cast(Reply, b"")
    while isinstance(cursor, bytes):
        await _pause(client)
        whole = plan([call], {}, client.token())
        part = replace(whole, step=replace(whole.step, cursor=cursor))
        [pair] = await client.run_some([part])
        reply, cursor = cast("tuple[Reply, Reply]", pair)
        joined.add(reply)
    return joined.reply()


async def _push(client: RedisClient, call: RedisCall) -> Reply:
    """Run LPUSH or RPUSH in smaller parts; return the length after the last one."""
    (key, *elements), args = call.words, call.args()
    checked(args, max(elements, key=len))
    if len(elements) == 1:
        [length] = await client.run_some([plan([call], {}, client.token())])
        return length
    size = min(len(elements) // 2, WRITES_MAX)
    for at in range(0, len(elements), size):
        part = replace(call, words=[key, *elements[at : at + size]])
        length = await run_whole_or_in_parts(client, part)
    return length


async def _read_list(client: RedisClient, call: RedisCall) -> Reply:
    """Run LRANGE page by page; pushes and pops meanwhile do not shift its range."""
    key, *indexes = call.words
    cursor, joined = b":".join(indexes), _JoinedReply(client.protocol)
    while cursor != b"0":
        await _pause(client)
        page = client.call(b"KVS.ELEMENTS", [key, b"list", cursor])
        [reply] = await client.run_some([plan([page], {}, client.token())])
        cursor, elements = cast("tuple[bytes, Reply]", reply)
        joined.add(elements)
    return joined.reply()


def _divide(call: RedisCall, words: int) -> Iterator[RedisCall]:
    for at in range(0, len(call.words), words):
        yield replace(call, words=call.words[at : at + words])


def _plan_steps(client: RedisClient, call: RedisCall, words: int) -> list[StepPlan]:
    return [_plan(client, step) for step in _divide(call, words)]
