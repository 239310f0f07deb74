"""The commands that list keys: pages of ``GET /v1/keys``."""

from __future__ import annotations

import hashlib

from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.requests import LISTED_MAX, WRITES_MAX, Selection, Write
from twisted_kvs.metrics import Kind
from twisted_kvs.requests.bodies import Listing

from .client import RedisClient, service
from .globs import fixed_beginning, matcher
from .strings import SYNTAX, number
from .wire import OK, RedisError, Reply

LISTED_KEYS_MAX = 100_000
"""Limit for KEYS, whose answer is one reply."""
FLUSHED_MAX = 10_000
"""More deletions than this take longer than clients wait."""


async def _page(client: RedisClient, selection: Selection) -> Listing:
    token = client.token()
    if token is not None:
        token.check_right("read")
        if not selection.prefix.startswith(token.prefix):
            raise Forbidden(
                f"the token of {token.name} allows only patterns that begin with "
                f"{token.prefix!r}"
            )
    recent = await client.catch_up()
    return await client.shared.transactions.list(selection, recent=recent)


@service("scan", -2, Kind.LIST)
async def scan(client: RedisClient, args: list[bytes]) -> Reply:
    """Return some keys, and a cursor for the next ones."""
    pattern, limit, kind = b"*", 10, b"STRING"
    if len(args) % 2 == 0:
        raise RedisError(SYNTAX)
    for word, value in zip(args[1::2], args[2::2], strict=True):
        match word.upper():
            case b"MATCH":
                pattern = value
            case b"COUNT":
                limit = min(max(number(value), 1), LISTED_MAX)
            case b"TYPE":
                kind = value.upper()
            case _:
                raise RedisError(SYNTAX)
    shared, cursor, after = client.shared, number(args[0]), ""
    if cursor:
        if cursor not in shared.cursors:
            raise RedisError(
                "ERR this node does not know the cursor, or has forgotten it; begin "
                "again with 0"
            )
        after = shared.cursors[cursor]
    matches = matcher(pattern)
    page = await _page(
        client,
        Selection(
            after=after, prefix=fixed_beginning(pattern), limit=limit, values=False
        ),
    )
    following = 0
    if page.next is not None:
        following = _cursor(page.next)
        shared.remember(following, page.next)
    keys = [state.key.encode() for state in page.keys] if kind == b"STRING" else []
    return [b"%d" % following, [key for key in keys if matches(key)]]


def _cursor(after: str) -> int:
    # Below 2^53: some clients read cursors as JavaScript numbers.
    digest = hashlib.blake2b(after.encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") >> 12 or 1


async def _find(client: RedisClient, pattern: bytes, most: int) -> list[bytes]:
    """
    Return all keys that match.

    :raises RedisError: if there are more than ``most``.
    """
    matches, prefix, after = matcher(pattern), fixed_beginning(pattern), ""
    found: list[bytes] = []
    while True:
        page = await _page(
            client,
            Selection(after=after, prefix=prefix, limit=LISTED_MAX, values=False),
        )
        found += [key for state in page.keys if matches(key := state.key.encode())]
        if len(found) > most:
            raise RedisError(f"ERR there are more than {most} keys; use SCAN")
        if page.next is None:
            return found
        after = page.next


@service("keys", 2, Kind.LIST)
async def keys(client: RedisClient, args: list[bytes]) -> Reply:
    """Return all keys that match a pattern."""
    return [*await _find(client, args[0], LISTED_KEYS_MAX)]


@service("dbsize", 1, Kind.LIST)
async def dbsize(client: RedisClient, args: list[bytes]) -> Reply:
    """Return the number of keys."""
    return len(await _find(client, b"*", LISTED_KEYS_MAX))


@service("randomkey", 1, Kind.LIST)
async def randomkey(client: RedisClient, args: list[bytes]) -> Reply:
    """Return one of the first keys."""
    page = await _page(client, Selection(limit=100, values=False))
    if not page.keys:
        return None
    return client.shared.node.runtime.rng.choice(page.keys).key.encode()


@service("flushdb flushall", -1, Kind.BATCH)
async def flush(client: RedisClient, args: list[bytes]) -> Reply:
    """Delete all keys, some at a time."""
    if args and (len(args) > 1 or args[0].upper() not in {b"SYNC", b"ASYNC"}):
        raise RedisError(SYNTAX)
    token, pattern = client.token(), b"*"
    if token is not None:
        token.check_right("write")
        pattern = token.prefix.encode() + b"*"
    found = await _find(client, pattern, FLUSHED_MAX)
    for at in range(0, len(found), WRITES_MAX):
        some = found[at : at + WRITES_MAX]
        writes = tuple([Write(key.decode()) for key in some])
        client.check_waits()
        await client.shared.transactions.write(writes)
    return OK
