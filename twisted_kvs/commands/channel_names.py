"""Rules for pub/sub channel names: reserved channels, and what access tokens allow."""

from __future__ import annotations

import re

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import BadRequest, Forbidden, TooLarge
from twisted_kvs.core.keys.globs import fixed_bytes
from twisted_kvs.core.messages.key_events import NEVER_SENT

NAME_BYTES_MAX = 1024
SHARD = b"__shardchannel__:"
"""The channels of SPUBLISH and SSUBSCRIBE (shard channels) are kept and sent with this
prefix.  No pattern matches them."""
INVALIDATIONS = b"__redis__:invalidate"
"""Where RESP2 clients get the invalidations that are redirected to them."""
_EVENT_PREFIXES = (b"__keyspace@", b"__keyevent@")
_KEYSPACE_PREFIX = re.compile(rb"__keyspace@[0-9]+__:")
_EVENT_CHANNEL = re.compile(rb"__keyevent@[^_]+__:([a-z_]+)")
_SENTINEL_CHANNELS = re.compile(rb"[+-][a-z][a-z-]*|__sentinel__:[a-z]*")
"""The pub/sub channels of Redis Sentinel.  Only ``+switch-master`` has messages."""


def event_channels(database: int, name: bytes, event: bytes) -> tuple[bytes, bytes]:
    """Return the ``__keyspace@`` and ``__keyevent@`` channels of a notification."""
    return (
        b"__keyspace@%d__:%b" % (database, name),
        b"__keyevent@%d__:%b" % (database, event),
    )


def hears_events(name: bytes, *, pattern: bool) -> bool:
    """Return whether a channel or pattern may receive keyspace notifications."""
    prefix = fixed_bytes(name) if pattern else name
    return prefix.startswith(_EVENT_PREFIXES) or (
        pattern and any(one.startswith(prefix) for one in _EVENT_PREFIXES)
    )


def unsent_event(name: bytes) -> str | None:
    """Return the event of a ``__keyevent@`` channel or pattern, if no node sends it."""
    match = _EVENT_CHANNEL.fullmatch(name)
    event = match[1].decode() if match else None
    return event if event in NEVER_SENT.values() else None


def channel_of(command: str, name: bytes) -> bytes:
    """Return the channel that a name stands for in a pub/sub command."""
    is_shard = command in {"spublish", "ssubscribe", "sunsubscribe"}
    return SHARD + name if is_shard else name


def check_name(name: bytes) -> None:
    """Raise an error if a client's channel name or pattern is too long, or reserved."""
    if len(name) > NAME_BYTES_MAX:
        raise TooLarge(f"the limit for a channel or pattern is {NAME_BYTES_MAX} bytes")
    if name.startswith(SHARD):
        raise BadRequest(f"channels that begin with {SHARD.decode()} are reserved")


def check_listener(token: AccessToken | None, name: bytes, *, pattern: bool) -> None:
    """
    Raise ``Forbidden`` unless an access token allows a pub/sub subscription.

    The token must allow every channel and key that the subscription may match.
    """
    if token is None or _SENTINEL_CHANNELS.fullmatch(name):
        return
    token.check_right("read")
    if name == INVALIDATIONS:
        return
    prefix = fixed_bytes(name) if pattern else name.removeprefix(SHARD)
    if match := _KEYSPACE_PREFIX.match(prefix):
        prefix = prefix[match.end() :]
    elif hears_events(name, pattern=pattern):
        prefix = b""
    _check_prefix(token, prefix)


def check_speaker(token: AccessToken | None, name: bytes) -> None:
    """Raise an error unless a client may PUBLISH to a pub/sub channel."""
    check_name(name)
    if name.startswith(_EVENT_PREFIXES) or _SENTINEL_CHANNELS.fullmatch(name):
        raise BadRequest(
            "clients cannot publish in this channel: it is reserved for "
            "notifications about keys, or for Sentinel"
        )
    if token is not None:
        token.check_right("write")
        _check_prefix(token, name)


def _check_prefix(token: AccessToken, prefix: bytes) -> None:
    if not prefix.startswith(token.prefix.encode()):
        raise Forbidden(
            f"the token of {token.name} allows only channels and keys that begin with "
            f"{token.prefix!r}"
        )
