"""The pub/sub commands SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE and PUNSUBSCRIBE."""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.channel_names import check_listener
from twisted_kvs.commands.replies import (
    Pushed,
    RedisError,
    Reply,
    Several,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.resp.channels import CHANNELS_MAX
from twisted_kvs.resp.client import RedisClient


async def subscribe(client: RedisClient, args: Args, *, pattern: bool = False) -> Reply:
    """SUBSCRIBE and PSUBSCRIBE: subscribe the client to channels or patterns."""
    token, hub = client.token(), client.shared.channels
    names = args.rest()
    mine = client.patterns if pattern else client.channels
    new = set(names).difference(mine)
    if len(client.channels) + len(client.patterns) + len(new) > CHANNELS_MAX:
        raise RedisError(f"ERR the limit is {CHANNELS_MAX} channels for a client")
    # An error is the only reply, so it must come before the first subscription.
    hub.check(new, pattern=pattern)
    if token is not None:
        check_rights(token, new, pattern=pattern)
    streams = client.shared.state.streams
    replies: list[Reply] = []
    for name in names:
        if not client.subscribed:
            streams.check(1)
        await hub.join(name, client.deliver, pattern=pattern)
        if not client.subscribed:
            streams.used += 1
        mine[name] = None
        replies.append(_told(client, args, name))
    return Several(replies)


def check_rights(token: AccessToken, names: Iterable[bytes], *, pattern: bool) -> None:
    """Raise ``Forbidden`` unless a token allows all of these subscriptions."""
    for name in names:
        check_listener(token, name, pattern=pattern)


def unsubscribe(client: RedisClient, args: Args, *, pattern: bool = False) -> Reply:
    """UNSUBSCRIBE and PUNSUBSCRIBE: end the named subscriptions, or all of the kind."""
    mine = client.patterns if pattern else client.channels
    replies: list[Reply] = []
    for name in args.rest() or list(mine):
        _leave(client, name, pattern=pattern)
        replies.append(_told(client, args, name))
    return Several(replies or [_told(client, args, None)])


def _told(client: RedisClient, args: Args, name: bytes | None) -> Reply:
    count = len(client.channels) + len(client.patterns)
    return Pushed([args.name.encode(), name, count])


def _leave(client: RedisClient, name: bytes, *, pattern: bool) -> None:
    mine = client.patterns if pattern else client.channels
    if name in mine:
        del mine[name]
        client.shared.channels.leave(name, client.deliver, pattern=pattern)
        if not client.subscribed:
            client.shared.state.streams.give_back(1)


def leave_all(client: RedisClient) -> None:
    """End all subscriptions of a client."""
    for name in list(client.channels):
        _leave(client, name, pattern=False)
    for name in list(client.patterns):
        _leave(client, name, pattern=True)
