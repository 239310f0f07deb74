"""SLOWLOG and MONITOR: how an operator finds a slow command or a hot key."""

from __future__ import annotations

from functools import partial
from itertools import islice

from twisted_kvs.commands.args import Args, integer
from twisted_kvs.commands.replies import OK, RedisError, Reply
from twisted_kvs.core.errors import Forbidden, Unauthorized
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.tracing import MONITORS_MAX, SLOW_ENTRIES_MAX

from .introspection import help_of

SLOWER_THAN, MAX_LEN = b"slowlog-log-slower-than", b"slowlog-max-len"


def _may_trace(client: RedisClient) -> bool:
    """Return whether a client may see the keys and values of all other clients."""
    try:
        token = client.token()
    except Unauthorized:
        return False
    return token is None or (not token.prefix and {"admin", "read"} <= token.rights)


def _check_rights(client: RedisClient) -> None:
    if not _may_trace(client):
        raise Forbidden("this needs a token with admin and read, and without a prefix")


def slowlog(client: RedisClient, args: Args) -> Reply:
    """SLOWLOG: show or clear the slow commands of this node's clients."""
    # Without the rights, show an empty log: exporters ask with any access token, and an
    # error would fail their scrape.
    entries = client.shared.tracer.entries if _may_trace(client) else []
    match args.take().upper(), args.rest():
        case b"GET", ([] | [_]) as rest:
            error = "ERR count should be greater than or equal to -1"
            count = integer(rest[0], error) if rest else 10
            if count < -1:
                raise RedisError(error)
            newest = islice(reversed(entries), None if count < 0 else count)
            return [entry.reply() for entry in newest]
        case b"LEN", []:
            return len(entries)
        case b"RESET", []:
            entries.clear()
            return OK
        case b"HELP", []:
            return help_of("slowlog")
    raise RedisError("ERR expected SLOWLOG GET, LEN or RESET")


def configure_slowlog(client: RedisClient, values: dict[bytes, int]) -> None:
    """Set the threshold or the length of the slow log, for CONFIG SET."""
    _check_rights(client)
    tracer = client.shared.tracer
    length = values.get(MAX_LEN, tracer.length)
    if not 0 <= length <= SLOW_ENTRIES_MAX:
        raise RedisError(f"ERR slowlog-max-len must be from 0 to {SLOW_ENTRIES_MAX}")
    tracer.configure(slow_us=values.get(SLOWER_THAN, tracer.slow_us), length=length)


def monitor(client: RedisClient, args: Args) -> Reply:
    """MONITOR: send the client a line for each command of this node's clients."""
    _check_rights(client)
    tracer = client.shared.tracer
    if len(tracer.monitors) >= MONITORS_MAX:
        raise RedisError(f"ERR the limit is {MONITORS_MAX} monitors at a node")
    tracer.attach(client, partial(_show, client))
    return OK


def _show(client: RedisClient, line: Reply) -> None:
    if _may_trace(client):
        client.deliver(line)
    else:
        client.disconnect()
