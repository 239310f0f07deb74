"""The commands that list keys: pages of ``GET /v1/keys``."""

from __future__ import annotations

import hashlib

from twisted_kvs.commands.args import SYNTAX, Args, Quota, cursor_of, integer
from twisted_kvs.commands.globs import Matcher, fixed_beginning, literal, matcher
from twisted_kvs.commands.replies import (
    OK,
    RedisError,
    Reply,
)
from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.merging.contents import kind_of
from twisted_kvs.core.requests import LISTED_MAX, WRITES_MAX, Needs, Selection
from twisted_kvs.core.results import Listed
from twisted_kvs.resp.client import RedisClient

LISTED_KEYS_MAX = 100_000
"""Limit for KEYS, whose answer is one reply."""
FLUSHED_MAX = 10_000
"""More deletions than this take longer than clients wait."""


async def _page(client: RedisClient, selection: Selection) -> Listed:
    token = client.token()
    if token is not None:
        token.check_right("read")
        if not selection.prefix.startswith(token.prefix):
            raise Forbidden(
                f"the token of {token.name} allows only patterns that begin with "
                f"{token.prefix!r}"
            )
    return await client.shared.session.page(selection, client.way(Needs.READS))


async def scan(client: RedisClient, args: Args) -> Reply:
    """Return some keys, and a cursor for the next ones."""
    shared, cursor, after = client.shared, cursor_of(args.take()), ""
    options = args.options({b"MATCH": 1}, {b"COUNT": 1}, {b"TYPE": 1})
    (pattern,) = options.get(b"MATCH", [b"*"])
    (count,) = options.get(b"COUNT", [b"10"])
    typed = b"TYPE" in options
    limit = min(integer(count), LISTED_MAX)
    if limit < 1:
        raise RedisError(SYNTAX)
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
            after=after, prefix=fixed_beginning(pattern), limit=limit, values=typed
        ),
    )
    following = 0
    if page.next is not None:
        following = _cursor(page.next)
        shared.remember(following, page.next)
    keys = [
        entry.key.encode()
        for entry in page.entries
        if not typed
        or kind_of(entry.value or b"").type.encode() == options[b"TYPE"][0].lower()
    ]
    return [b"%d" % following, [*await _matching(client, keys, matches)]]


async def _matching(
    client: RedisClient, keys: list[bytes], matches: Matcher
) -> list[bytes]:
    found = []
    for key in keys:
        await client.shared.pace.keep()
        if matches(key):
            found.append(key)
    return found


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
    quota = Quota()
    async with client.shared.searches:
        # Else each search that waits would begin on the stack of the one before.
        await client.shared.pace.rest()
        while True:
            await client.shared.pace.keep()
            page = await _page(
                client,
                Selection(after=after, prefix=prefix, limit=LISTED_MAX, values=False),
            )
            keys = [state.key.encode() for state in page.entries]
            keys = await _matching(client, keys, matches)
            quota.spend(sum(map(len, keys)))
            found += keys
            if len(found) > most:
                raise RedisError(f"ERR there are more than {most} keys; use SCAN")
            if page.next is None:
                return found
            after = page.next


async def keys(client: RedisClient, args: Args) -> Reply:
    """Return all keys that match a pattern."""
    return [*await _find(client, args.take(), LISTED_KEYS_MAX)]


async def dbsize(client: RedisClient, args: Args) -> Reply:
    """Return the number of keys."""
    return len(await _find(client, b"*", LISTED_KEYS_MAX))


async def randomkey(client: RedisClient, args: Args) -> Reply:
    """Return one of the first keys."""
    page = await _page(client, Selection(limit=100, values=False))
    if not page.entries:
        return None
    return client.shared.node.runtime.rng.choice(page.entries).key.encode()


async def flush(client: RedisClient, args: Args) -> Reply:
    """Delete all keys, some at a time."""
    if len(args) > 1:
        raise RedisError(SYNTAX)
    args.options({b"SYNC": 0, b"ASYNC": 0})
    token, pattern = client.token(), b"*"
    if token is not None:
        token.check_right("write")
        pattern = literal(token.prefix) + b"*"
    found = await _find(client, pattern, FLUSHED_MAX)
    for at in range(0, len(found), WRITES_MAX):
        await client.run_step([client.call(b"DEL", found[at : at + WRITES_MAX])])
    return OK
