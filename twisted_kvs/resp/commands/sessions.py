"""The commands that wait until nodes have what a client has written or seen."""

from __future__ import annotations

from twisted.internet.task import deferLater

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import (
    Reply,
)
from twisted_kvs.core.causality import leq, own_writes
from twisted_kvs.resp.client import RedisClient

LOOK_S, LOOK_MAX_S = 0.002, 0.05
WAIT_MAX_S = 30.0
"""Limit for WAIT, which takes the place of another request meanwhile."""


async def wait(client: RedisClient, args: Args) -> Reply:
    """Wait until other replicas have all writes of this node; return how many have."""
    node, wanted, limit_s = client.shared.node, args.integer(), args.integer() / 1000
    now, me = node.runtime.now, node.me
    until, pause_s = now() + min(limit_s or WAIT_MAX_S, WAIT_MAX_S), LOOK_S
    # A node that has none has let a replica write.
    own = own_writes(node.replica.durable.vv, me)
    vector = own or client.shared.transactions.past.vector
    while True:
        others = [name for name in node.members.replicas() if name != me]
        have = sum(leq(vector, node.group.of(name).vv) for name in others)
        has_left = client.number not in client.shared.clients
        if have >= wanted or now() >= until or has_left:
            return have
        await deferLater(node.runtime.clock, min(pause_s, until - now()))
        pause_s = min(2 * pause_s, LOOK_MAX_S)


async def session(client: RedisClient, args: Args) -> Reply:
    """Return a causal payload, or wait until this node has all that one covers."""
    shared = client.shared
    client.token()
    transactions, tokens = shared.transactions, shared.node.tokens
    if not args:
        transactions.answers_alone()
        return tokens.encode(transactions.past).encode()
    payload = tokens.decode(args.take().decode("latin-1"))
    transactions.learn(payload)
    await shared.node.reads.wait_for(payload)
    return int(transactions.answers_alone())
