"""
The requests by which ``kvs`` compares a cluster with another store, key by key.

Invariant: a read that may lack writes of this session fails, since a comparison would
take what is missing for a difference.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import NamedTuple, cast

from twisted_kvs.core.errors import BadRequest, NotFound, Unanswered

from .blocking import Client, WatchStream
from .protocol.session import Call, NodeAnswer, quote
from .protocol.watching import ChangeFeed
from .results import Value, decode_key, decode_value, encode_fields, to_base64

READ_S, WRITE_S = 10.0, 30.0
"""The additional timeouts.  A write goes to no second node, so it waits longer."""
_CHANGES_MAX = 5000
"""``changed`` returns after the page of the feed that reaches this many keys."""


class ChangedKeys(NamedTuple):
    """The keys that have changed since a checkpoint of the change feed."""

    keys: list[tuple[int, bytes]]
    """Each with its database."""
    checkpoint: str
    live: bool
    """Whether these are all."""
    reset: bool
    """Whether the nodes no longer know what has changed."""
    stale: bool
    """Whether they lack writes that the session has seen."""


def run(
    client: Client, db: int, commands: Sequence[Sequence[bytes]], *, writes: bool
) -> list[Value]:
    """
    Run Redis commands as one transaction; return their replies as RESP2 has them.

    :raises KVSError: if it fails; ``at`` is the number of a refused command.
    """
    sent = [[_word(word) for word in command] for command in commands]
    call = Call(
        "POST",
        "/v1/commands",
        members=encode_fields({"commands": sent, "db": db})[1:-1],
        reads=not writes,
        once=writes,
        extra_s=WRITE_S if writes else READ_S,
    )
    results = _ask(client, call).fields["results"]
    if results is None:
        raise Unanswered("the commands were executed, but their results were lost")
    return [_reply(one) for one in results]


def names(client: Client, db: int, after: str) -> tuple[list[bytes], str]:
    """Return a page of the keys of a database, and the next cursor; empty: none."""
    path = f"/v1/keys?values=false&limit=500&db={db}"
    path += f"&after={quote(after)}" if after else ""
    fields = _ask(client, Call("GET", path, extra_s=READ_S)).fields
    return [_name(one) for one in fields["keys"]], fields["next"] or ""


def libraries(client: Client) -> tuple[list[dict[str, Value]], bool]:
    """Return the libraries of functions, also deleted ones; and the stale mark."""
    call = Call("GET", "/v1/functions", extra_s=READ_S)
    try:
        answer = client._run(client._session.request(call))
    except (NotFound, BadRequest) as error:
        if not (isinstance(error, NotFound) or "runs another release" in str(error)):
            raise
        return [], False  # A node or replica of an earlier release has answered.
    return answer.fields["libraries"], answer.stale


def has_groups(client: Client) -> bool:
    """Return whether the cluster has several groups (shards)."""
    call = Call("GET", "/v1/keys?values=false&limit=1", extra_s=READ_S)
    return "kvs-groups" in client._run(client._session.request(call)).headers


def catch_up(client: Client, prefix: str = "") -> bool:
    """
    Add to the session all writes that any member has acknowledged.

    :param prefix: one that the session may list.
    :returns: False if a member does not answer.
    """
    listed = quote(client._session.prefix(prefix))
    path = f"/v1/keys?values=false&limit=1&prefix={listed}"
    call = Call("GET", path, headers=("KVS-Max-Staleness: 0",), prefix=prefix)
    # In a session of its own, so that a stale answer does not mark the client's.
    other = client.session(client.payload)
    answer = other._run(other._session.request(call))
    client._session.learn(answer.payload, instead_of=answer.covers, stale=False)
    return not answer.stale


def changed(client: Client, since: str) -> ChangedKeys:
    """
    Return the keys of all databases that have changed, without waiting for any.

    :param since: a checkpoint, or ``now``.
    """
    feed = _feed_of_names(client, "", since)
    keys: list[tuple[int, bytes]] = []
    with closing(WatchStream(client._carry_out, client._open)) as stream:
        while True:
            page = stream.run(feed.next())
            lines = cast(dict[str, dict[str, Value]], page.keys).values()
            keys += [(int(one.get("db", 0)), _name(one)) for one in lines]
            if page.live or page.reset or len(keys) >= _CHANGES_MAX:
                flags = page.live, page.reset, page.stale
                return ChangedKeys(keys, page.checkpoint, *flags)


def expiries(client: Client, prefix: str) -> Iterator[tuple[int, bytes, float]]:
    """Yield database, name and expiry time, or infinity, of the keys with a prefix."""
    feed = _feed_of_names(client, prefix, None)
    with closing(WatchStream(client._carry_out, client._open)) as stream:
        while True:
            page = stream.run(feed.next())
            for one in cast(dict[str, dict[str, Value]], page.keys).values():
                if not one.get("deleted"):
                    ends = float(one.get("expires", "inf"))
                    yield int(one.get("db", 0)), _name(one), ends
            if page.live:
                return


def status_of(client: Client, member: str = "") -> dict[str, Value]:
    """Return the status of the client's node, or of the member with this name."""
    if not member:
        call = Call("GET", "/kvs/status", plain=True, extra_s=READ_S)
        return client._run(client._session.request(call)).fields
    url = f"{client.node.partition('//')[0]}//{member}"
    with Client(url, token=client._session._token or "", ca=client._ca or "") as other:
        return other.ask("GET", "/kvs/status")


def _feed_of_names(client: Client, prefix: str, since: str | None) -> ChangeFeed:
    """Return a feed of all databases; its pages have the fields of the key lines."""
    return ChangeFeed(
        client._session,
        prefix,
        since=since,
        values=False,
        read=lambda fields, _: fields,
        more={"all": "true", "hidden": "false"},
    )


def _ask(client: Client, call: Call) -> NodeAnswer:
    answer = client._run(client._session.request(call))
    if answer.stale and not call.changes:
        raise Unanswered(
            f"{answer.node.url} lacks writes, and reaches no node with them"
        )
    return answer


def _name(fields: dict[str, Value]) -> bytes:
    return decode_key(fields).encode(errors="surrogateescape")


def _word(word: bytes) -> str | dict[str, str]:
    # JSON would need six bytes for a control character.
    if word.isascii() and (text := word.decode()).isprintable():
        return text
    return {"base64": to_base64(word)}


def _reply(result: Value) -> Value:
    if isinstance(result, str):
        return result.encode()
    if isinstance(result, list):
        return [_reply(one) for one in result]
    if isinstance(result, dict):
        return decode_value(result)
    if isinstance(result, float):
        # A session may parse any number as a float.
        return int(result) if result.is_integer() else repr(float(result)).encode()
    return result
