"""The commands that wait until nodes have what a client has written or seen."""

from __future__ import annotations

from twisted.internet.task import deferLater

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import (
    OK,
    RedisError,
    Reply,
)
from twisted_kvs.core.causality import join, leq, own_writes
from twisted_kvs.resp.client import RedisClient

LOOK_S, LOOK_MAX_S = 0.002, 0.05
WAIT_MAX_S = 30.0
"""Limit for WAIT, which takes the place of another request meanwhile."""


async def wait(client: RedisClient, args: Args) -> Reply:
    """
    Wait until replicas have all writes of this node's clients; return how many have.

    As in Redis, the one that has taken the writes is not counted.
    """
    node, wanted, limit_s = client.shared.node, args.integer(), args.integer() / 1000
    if limit_s < 0:
        raise RedisError("ERR timeout is negative")
    now, me = node.runtime.now, node.me
    until, pause_s = now() + min(limit_s or WAIT_MAX_S, WAIT_MAX_S), LOOK_S
    own = own_writes(node.replica.durable.vv, me)
    vector = join(own, client.shared.session.written)
    while True:
        replicas = node.members.replicas()
        behind = [
            name for name in replicas if not leq(vector, node.replica_set.vv_of(name))
        ]
        have = max(len(replicas) - len(behind) - 1, 0)
        has_left = client.number not in client.shared.clients
        if have >= wanted or now() >= until or has_left:
            return have
        # Replicas confirm writes only to the node that has made them.
        for name in behind if vector != own else ():
            if name != me and name not in node.exchanges.under_way:
                node.exchanges.start(name)
        await deferLater(node.runtime.clock, max(0, min(pause_s, until - now())))
        pause_s = min(2 * pause_s, LOOK_MAX_S)


async def move_session(client: RedisClient, args: Args) -> Reply:
    """Return a causal payload, or wait until this node has all that one covers."""
    shared = client.shared
    client.token()
    session, node = shared.session, shared.node
    if not args:
        session.answers_alone()
        _, complete = shared.open_tokens([])
        return complete(node.tokens.encode(session.past)).encode()
    packed, _ = shared.open_tokens([args.take().decode("latin-1")])
    payload = node.replica.durable.expand(packed)
    session.learn(payload)
    await node.reads.wait_for(payload)
    return int(session.answers_alone())


def choose_reads(client: RedisClient, args: Args, *, here: bool) -> Reply:
    """Read at this node from now on, or again at the replica that decides (R30)."""
    client.readonly = here
    return OK
