"""
The pub/sub commands PUBLISH, SPUBLISH and PUBSUB.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted_kvs.commands.args import Args, see_help
from twisted_kvs.commands.channel_names import (
    SHARD,
    channel_of,
    check_listener,
    check_name,
    check_speaker,
)
from twisted_kvs.commands.replies import Reply, Status
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.globs import literal
from twisted_kvs.core.messages.peer import CountSubscribers
from twisted_kvs.resp.client import RedisClient

_HELP = (
    "PUBSUB <subcommand> [<arg> ...]. It asks all nodes. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the different patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of each channel, without those of patterns.",
    "SHARDCHANNELS [<pattern>]",
    "SHARDNUMSUB [<channel> ...]",
    "    The same for the channels of SSUBSCRIBE.",
)


def check_message(client: RedisClient, words: Sequence[bytes]) -> None:
    """Raise an error unless the client may publish with these arguments."""
    (channel, text), node = words, client.shared.node
    check_speaker(client.token(), channel)
    if len(text) > node.settings.small_value_bytes_max:
        raise TooLarge(
            f"the message has {len(text)} bytes; the limit is "
            f"{node.settings.small_value_bytes_max}"
        )
    node.pubsub.check()


async def publish(client: RedisClient, args: Args) -> Reply:
    """PUBLISH, SPUBLISH: send a message to the subscribers at all nodes; count them."""
    channel, text = args.rest()
    check_message(client, (channel, text))
    client.postpone_messages()
    return await client.shared.topology.shards.publish(
        channel_of(args.name, channel), text
    )


async def pubsub(client: RedisClient, args: Args) -> Reply:
    """PUBSUB: describe the subscriptions at all nodes, within the client's rights."""
    token, count = client.token(), client.shared.topology.shards.count
    allowed = literal(token.prefix if token else "") + b"*"
    action = args.take().upper()
    mark = SHARD if action.startswith(b"SHARD") else b""
    match action, args.rest():
        case b"CHANNELS" | b"SHARDCHANNELS", ([] | [_]) as patterns:
            pattern = patterns[0] if patterns else allowed
            check_name(pattern)
            check_listener(token, pattern, pattern=True)
            channels = await count(CountSubscribers(matching=mark + pattern))
            return [name.removeprefix(mark) for name in sorted(channels)]
        case b"NUMSUB" | b"SHARDNUMSUB", names:
            for name in names:
                check_name(name)
                check_listener(token, name, pattern=False)
            question = CountSubscribers(names=[mark + name for name in names])
            counts = await count(question) if names else {}
            return [x for name in names for x in (name, counts.get(mark + name, 0))]
        case b"NUMPAT", []:
            check_name(allowed)
            check_listener(token, allowed, pattern=True)
            question = CountSubscribers(matching=allowed, of_patterns=True)
            return len(await count(question))
        case b"HELP", []:
            return [Status(line) for line in _HELP]
    raise see_help(args.name)
