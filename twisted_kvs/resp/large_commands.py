"""
Runs commands with very many keys, such as MGET, MSET and DEL, in parts, so that other
clients have their turn.  The same holds for LRANGE and pushes with very many elements.

A command with up to ``WRITES_MAX`` keys runs atomically, unless the replica finds their
values too large.  A command in parts is not atomic: it ends at the first error, and
keeps what it has done.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import cast

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.args import wrong_count
from twisted_kvs.commands.command import RedisCall, Trait
from twisted_kvs.commands.lists import checked
from twisted_kvs.commands.meter import BYTES_MAX, Meter
from twisted_kvs.commands.replies import Encoded, Reply
from twisted_kvs.commands.steps import IN_PARTS, StepPlan, plan
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.requests.steps import StepBatch

from .client import RedisClient
from .wire import encode

STEP_KEYS = 10
"""Keys in each atomic part of a large command.  Few, so that a replica can end a
request early when it has met large values."""


def is_long(call: RedisCall) -> bool:
    """Return whether a command has so many keys or bytes that it runs in parts."""
    keys = call.command.keys
    if keys is None or Trait.MANY_KEYS not in call.command.traits:
        return False
    return len(call.words) > WRITES_MAX * keys.step or _exceeds_message(call)


def _exceeds_message(call: RedisCall) -> bool:
    """Return whether a command sets strings that may not fit into one peer message."""
    keys = call.command.keys
    return bool(keys and keys.value) and sum(map(len, call.words)) > BYTES_MAX


async def run_whole_or_in_parts(client: RedisClient, call: RedisCall) -> Reply:
    """Run a multi-key command atomically, or in parts if its values are too large."""
    replies = await run_some(client, [plan([call], {}, client.token(), divisible=True)])
    return replies[0] if replies else await run_in_parts(client, call)


async def run_in_parts(client: RedisClient, call: RedisCall) -> Reply:
    """
    Run a multi-key command in parts; nothing is written if an argument is refused.
    """
    if Trait.MANY_ELEMENTS in call.command.traits:
        return await (_push if call.command.writes else _read_list)(client, call)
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
            replies = await run_some(client, plans)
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


async def _push(client: RedisClient, call: RedisCall) -> Reply:
    """Run LPUSH or RPUSH in smaller parts; return the length after the last one."""
    (key, *elements), args = call.words, call.args()
    checked(args, max(elements, key=len))
    if len(elements) == 1:
        [length] = await run_some(client, [plan([call], {}, client.token())])
        return length
    size = min(len(elements) // 2, WRITES_MAX)
    for at in range(0, len(elements), size):
        part = replace(call, words=[key, *elements[at : at + size]])
        length = await run_whole_or_in_parts(client, part)
    return length


async def _read_list(client: RedisClient, call: RedisCall) -> Reply:
    """Run LRANGE page by page; pushes and pops meanwhile do not shift its range."""
    key, *indexes = call.words
    cursor, count, texts, meter = b":".join(indexes), 0, list[bytes](), Meter()
    while cursor != b"0":
        # One page in each turn of the reactor.
        await deferLater(client.shared.node.runtime.clock, 0)
        await client.shared.turn.keep()
        page = client.call(b"KVS.ELEMENTS", [key, b"list", cursor])
        [reply] = await run_some(client, [plan([page], {}, client.token())])
        cursor, elements = cast("tuple[bytes, list[bytes]]", reply)
        texts.append(b"".join([encode(one, client.protocol) for one in elements]))
        meter.charge_bytes(len(texts[-1]))
        count += len(elements)
    return Encoded(b"*%d\r\n%b" % (count, b"".join(texts)))


def _divide(call: RedisCall, words: int) -> Iterator[RedisCall]:
    for at in range(0, len(call.words), words):
        yield replace(call, words=call.words[at : at + words])


def _plan_steps(client: RedisClient, call: RedisCall, words: int) -> list[StepPlan]:
    token = client.token()
    return [plan([step], {}, token, divisible=True) for step in _divide(call, words)]


async def run_some(client: RedisClient, plans: Sequence[StepPlan]) -> list[Reply]:
    """
    Run the parts that fit into one request, and return the replies of those that ran;
    none if the first part is too large and must be divided.
    """
    batch, replies = StepBatch(), list[Reply]()
    for one in plans:
        if not batch.add(StepBatch.of(one)):
            break
    for outcome in await client.run(batch):
        if outcome == IN_PARTS:
            break
        reply = outcome[0] if isinstance(outcome, list) else outcome
        if isinstance(reply, KVSError):
            raise reply
        replies.append(reply)
    return replies
