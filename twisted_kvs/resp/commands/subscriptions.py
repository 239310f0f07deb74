"""The pub/sub commands SUBSCRIBE and UNSUBSCRIBE, also for patterns and shards."""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.channel_names import (
    SHARD,
    channel_of,
    check_listener,
    check_name,
    unsent_event,
)
from twisted_kvs.commands.replies import Pushed, RedisError, Reply, Several
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.subscriptions.channels import CHANNELS_MAX


async def subscribe(client: RedisClient, args: Args, *, pattern: bool = False) -> Reply:
    """SUBSCRIBE, SSUBSCRIBE and PSUBSCRIBE: subscribe to channels or patterns."""
    token, channels = client.token(), client.shared.channels
    for word in (words := args.rest()):
        check_name(word)
        if event := unsent_event(word):
            raise RedisError(f"ERR this store sends no {event} events")
    names = [channel_of(args.name, word) for word in words]
    subscribed = client.patterns if pattern else client.channels
    new = set(names).difference(subscribed)
    if len(client.channels) + len(client.patterns) + len(new) > CHANNELS_MAX:
        raise RedisError(f"ERR the limit is {CHANNELS_MAX} channels for a client")
    # Check all names before the first subscription.  An error replaces all
    # confirmations, so the client would not learn of a partial success.
    channels.check(new, pattern=pattern)
    if token is not None:
        check_rights(token, new, pattern=pattern)
    streams = client.shared.state.streams
    replies: list[Reply] = []
    for name in names:
        if not client.subscribed:
            streams.check(1)
        await channels.join(name, client.deliver, pattern=pattern)
        if not client.subscribed:
            streams.used += 1
        client.shard_channels += name.startswith(SHARD) and name not in subscribed
        subscribed[name] = None
        replies.append(_confirmation(client, args, name))
    return Several(replies)


def check_rights(token: AccessToken, names: Iterable[bytes], *, pattern: bool) -> None:
    """Raise ``Forbidden`` unless an access token allows all these subscriptions."""
    for name in names:
        check_listener(token, name, pattern=pattern)


def unsubscribe(client: RedisClient, args: Args, *, pattern: bool = False) -> Reply:
    """UNSUBSCRIBE and its forms: end the named subscriptions, or all of the kind."""
    subscribed = client.patterns if pattern else client.channels
    replies: list[Reply] = []
    names = [channel_of(args.name, name) for name in args.rest()]
    is_shard = bool(channel_of(args.name, b""))
    for name in names or [x for x in subscribed if x.startswith(SHARD) == is_shard]:
        _leave(client, name, pattern=pattern)
        replies.append(_confirmation(client, args, name))
    return Several(replies or [_confirmation(client, args, None)])


def _confirmation(client: RedisClient, args: Args, name: bytes | None) -> Reply:
    count = client.shard_channels
    if not channel_of(args.name, b""):
        count = len(client.channels) + len(client.patterns) - count
    return Pushed([args.name.encode(), name and name.removeprefix(SHARD), count])


def _leave(client: RedisClient, name: bytes, *, pattern: bool) -> None:
    subscribed = client.patterns if pattern else client.channels
    if name in subscribed:
        del subscribed[name]
        client.shard_channels -= name.startswith(SHARD)
        client.shared.channels.leave(name, client.deliver, pattern=pattern)
        if not client.subscribed:
            client.shared.state.streams.give_back(1)


def leave_all(client: RedisClient) -> None:
    """End all subscriptions of a client, and its tracking."""
    client.stop_tracking()
    for name in list(client.channels):
        _leave(client, name, pattern=False)
    for name in list(client.patterns):
        _leave(client, name, pattern=True)
