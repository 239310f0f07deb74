"""
Runs commands with any number of keys in parts, so that other clients have their turn.

A command with up to ``WRITES_MAX`` keys is one step, and atomic.  A longer one is not:
it ends at the first error, and keeps what it has done.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from twisted_kvs.commands.args import Quota, wrong_count
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.replies import Encoded, Reply
from twisted_kvs.commands.steps import StepPlan, plan
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.requests import WRITES_MAX

from .client import RedisClient
from .reader import DIVISIBLE
from .session import Bundle
from .wire import encode

STEP_KEYS = 10
"""Few, so that a replica can end a request when it has met large values."""


def is_long(call: RedisCall) -> bool:
    """Return whether a command runs in parts."""
    keys = call.command.keys
    return (
        keys is not None
        and len(call.words) > WRITES_MAX * keys.step
        and call.command.name.upper().encode() in DIVISIBLE
    )


async def run_in_parts(client: RedisClient, call: RedisCall) -> Reply:
    """Run a divisible command; nothing is written if an argument is refused."""
    assert call.command.keys is not None
    width = call.command.keys.step
    if len(call.words) % width:
        raise wrong_count(call.command.name)
    # A read that is refused halfway has done no harm.
    for part in _divide(call, WRITES_MAX * width) if call.command.writes else ():
        await client.shared.pace.keep()
        part.allowed(client.token())
        args = part.args()
        while width > 1 and args:
            args.take()
            args.value()
    count, texts, quota = 0, list[bytes](), Quota()
    reply: Reply = 0
    for part in _divide(call, WRITES_MAX * width):
        steps = _divide(part, STEP_KEYS * width)
        plans = [plan([step], {}, client.token()) for step in steps]
        while plans:
            await client.shared.pace.keep()
            replies = await _run_some(client, plans)
            del plans[: len(replies)]
            for reply in replies:
                if isinstance(reply, list):
                    texts.append(b"".join([encode(v, client.protocol) for v in reply]))
                    quota.spend(len(texts[-1]))
                count += reply if isinstance(reply, int) else 0
    if texts:
        return Encoded(b"*%d\r\n%b" % (len(call.words), b"".join(texts)))
    return count if isinstance(reply, int) else reply


def _divide(call: RedisCall, words: int) -> Iterator[RedisCall]:
    for at in range(0, len(call.words), words):
        yield replace(call, words=call.words[at : at + words])


async def _run_some(client: RedisClient, plans: Sequence[StepPlan]) -> list[Reply]:
    """Return the replies of the first steps, at least one."""
    bundle, replies = Bundle(), list[Reply]()
    for one in plans:
        if not bundle.add(Bundle.of(one)):
            break
    for outcome in await client.run(bundle):
        reply = outcome[0] if isinstance(outcome, list) else outcome
        if isinstance(reply, KVSError):
            raise reply
        replies.append(reply)
    return replies
