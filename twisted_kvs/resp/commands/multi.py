"""The commands of transactions."""

from __future__ import annotations

from collections.abc import Coroutine
from functools import partial

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.keyspace import Keyspace
from twisted_kvs.commands.queue import run_queue
from twisted_kvs.commands.replies import OK, RedisError, Reply, Status
from twisted_kvs.core.errors import KVSError
from twisted_kvs.resp.client import Later, RedisClient

QUEUED_MAX = 10_000
"""Limit for the commands between MULTI and EXEC."""


def multi(client: RedisClient, args: Args) -> Reply:
    """Keep the next commands for EXEC."""
    if client.queue is not None:
        raise RedisError("ERR MULTI calls can not be nested")
    client.queue, client.spoilt = [], False
    return OK


def enqueue(client: RedisClient, call: RedisCall) -> Reply:
    """Keep a command for EXEC."""
    assert client.queue is not None
    call.named()
    client.queued_bytes += sum(map(len, call.words))
    limit = client.shared.node.settings.body_bytes_max
    if len(client.queue) >= QUEUED_MAX or client.queued_bytes > limit:
        raise RedisError(
            f"ERR the limits for a transaction are {QUEUED_MAX} commands and "
            f"{limit} bytes"
        )
    client.queue.append(call)
    return Status("QUEUED")


async def execute(client: RedisClient, args: Args) -> Reply:
    """Run the commands since MULTI: those with keys together, then the others."""
    queue, spoilt, watched = client.queue, client.spoilt, client.watched
    if queue is None:
        raise RedisError("ERR EXEC without MULTI")
    client.forget_transaction()
    if spoilt:
        raise RedisError("EXECABORT Transaction discarded because of previous errors.")
    calls = [call for call in queue if call.command.keys]
    replies = await client.reply_to(
        partial(run_queue, calls=calls, watched=watched),
        writes=any(call.command.writes for call in calls),
    )
    if not isinstance(replies, list):
        return replies
    of_keys = iter(replies)
    return [
        next(of_keys) if call.command.keys else _at_once(client, call) for call in queue
    ]


def _at_once(client: RedisClient, call: RedisCall) -> Reply:
    """Run a command without keys as a part of a transaction."""
    try:
        reply: Reply | Later = call.command.run(client, call.args())
    except KVSError as error:
        return error
    if isinstance(reply, Coroutine):
        reply.close()
        return RedisError(f"ERR {call.command.name.upper()} is not possible in MULTI")
    return reply


def discard(client: RedisClient, args: Args) -> Reply:
    """Drop what waits for EXEC."""
    if client.queue is None:
        raise RedisError("ERR DISCARD without MULTI")
    client.forget_transaction()
    return OK


async def watch(client: RedisClient, args: Args) -> Reply:
    """Let EXEC do nothing if one of these keys changes."""
    if client.queue is not None:
        raise RedisError("ERR WATCH inside MULTI is not allowed")
    keys = args.keys()

    def look(keyspace: Keyspace) -> dict[str, str]:
        keyspace.will_read(keys)
        return {key: keyspace.etag(key) for key in keys}

    found, _ = await client.run(look)
    # A key that is watched already keeps its first state.
    client.watched = found | client.watched
    return OK


def unwatch(client: RedisClient, args: Args) -> Reply:
    """Watch no key any more."""
    client.watched = {}
    return OK
