"""The Redis commands about the connection: PING, AUTH, HELLO, SELECT, CLIENT etc."""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.commands.args import (
    SYNTAX,
    Args,
    database_of,
    integer,
    quoted,
    wrong_count,
)
from twisted_kvs.commands.replies import (
    OK,
    NoArray,
    RedisError,
    Reply,
    Status,
    Verbatim,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.core.release import REDIS_VERSION
from twisted_kvs.resp.client import Later, RedisClient

from .introspection import help_of
from .subscriptions import check_rights, leave_all
from .tracking import caching, shown_redirect, tracking, tracking_info

NAME_BYTES_MAX = 100
_CLIENT_TYPES = (b"normal", b"pubsub", b"master", b"replica", b"slave")


def ping(client: RedisClient, args: Args) -> Reply:
    """PING: reply with PONG, or with the argument."""
    if len(args) > 1:
        raise wrong_count(args.name)
    if client.subscribed and client.protocol == 2:
        return [b"pong", args.take() if args else b""]
    return args.take() if args else Status("PONG")


def echo(client: RedisClient, args: Args) -> Reply:
    """ECHO: return the argument."""
    return args.take()


def _log_in(client: RedisClient, user: bytes | None, password: bytes) -> None:
    """
    Take an access token as the password; without tokens, the user must be ``default``.
    """
    try:
        token = client.shared.access.token(password)
    except Unauthorized as error:
        raise RedisError(f"WRONGPASS {error}") from None
    if token is not None:
        check_rights(token, client.channels, pattern=False)
        check_rights(token, client.patterns, pattern=True)
        if client.tracker is not None and password != client.password:
            # Invalidate all keys: the new token may not allow the cached keys.
            client.tracker.send(None)
        client.password = password
    elif user is None:
        raise RedisError(
            "ERR AUTH <password> called without any password configured for the "
            "default user. Are you sure your configuration is correct?"
        )
    elif user != b"default":
        raise RedisError(
            "WRONGPASS invalid username-password pair or user is disabled."
        )


def auth(client: RedisClient, args: Args) -> Reply:
    """AUTH: log in with an access token as the password."""
    if len(args) > 2:
        raise RedisError(SYNTAX)
    _log_in(client, args.take() if len(args) == 2 else None, args.take())
    return OK


def hello(client: RedisClient, args: Args) -> Reply:
    """HELLO: choose RESP2 or RESP3, optionally log in, and describe the server."""
    error = "ERR Protocol version is not an integer or out of range"
    protocol = integer(args.take(), error) if args else client.protocol
    if protocol not in {2, 3}:
        raise RedisError("NOPROTO unsupported protocol version")
    options = args.options(
        {b"AUTH": 2}, {b"SETNAME": 1}, unknown="ERR Syntax error in HELLO option '{}'"
    )
    name = _name(options[b"SETNAME"][0]) if b"SETNAME" in options else client.name
    if b"AUTH" in options:
        _log_in(client, *options[b"AUTH"])
    client.token()
    client.protocol, client.name = protocol, name
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": client.protocol,
        b"id": client.number,
        b"mode": client.shared.topology.mode.encode(),
        b"role": b"master" if client.shared.topology.is_master else b"replica",
        b"modules": [],
    }


def _name(raw: bytes) -> bytes:
    if len(raw) > NAME_BYTES_MAX:
        raise RedisError(f"ERR the limit for a name is {NAME_BYTES_MAX} bytes")
    if not all(33 <= byte <= 126 for byte in raw):
        raise RedisError(
            "ERR Client names cannot contain spaces, newlines or special characters."
        )
    return raw


def select(client: RedisClient, args: Args) -> Reply:
    """SELECT: switch the connection to another database."""
    client.database = database_of(args.take())
    return OK


def quit_(client: RedisClient, args: Args) -> Reply:
    """QUIT: close the connection after the reply."""
    client.closes_after_reply = True
    return OK


def reset(client: RedisClient, args: Args) -> Reply:
    """RESET: return the connection to the state of a new one."""
    leave_all(client)
    client.shared.tracer.detach(client)
    client.forget_transaction()
    client.protocol, client.name, client.password = 2, b"", b""
    client.readonly, client.database = False, 0
    if not client.output.skips_one:
        client.output.set_mode(b"ON")
    return Status("RESET")


def client_(client: RedisClient, args: Args) -> Reply | Later:
    """CLIENT: list or close connections, or get and set the details of this one."""
    token = client.token()
    match args.take().upper(), args.rest():
        case b"SETNAME", [name]:
            client.name = _name(name)
            return OK
        case b"SETINFO", [option, text] if option.upper() in {b"LIB-NAME", b"LIB-VER"}:
            client.library[option.lower()] = _name(text)
            return OK
        case b"GETNAME", []:
            return client.name or None
        case b"ID", []:
            return client.number
        case b"INFO", []:
            return _lines([client])
        case b"LIST", []:
            return _lines(_visible(client, token).values())
        case b"LIST", [option, *numbers] if option.upper() == b"ID" and numbers:
            clients, ids = _visible(client, token), map(integer, numbers)
            return _lines(clients[one] for one in ids if one in clients)
        case b"LIST", [option, word] if option.upper() == b"TYPE":
            return _lines(_of_type(_visible(client, token).values(), word.lower()))
        case b"KILL", _ if token is not None and "admin" not in token.rights:
            token.check_right("admin")
        case b"KILL", [address]:
            if not _kill(client, [b"ADDR", address, b"SKIPME", b"no"]):
                raise RedisError("ERR No such client")
            return OK
        case b"KILL", [_, *_] as filters:
            return _kill(client, filters)
        case b"UNBLOCK", [number, *how] if len(how) < 2:
            if token is not None:
                token.check_right("admin")
            return _unblock(client.shared.clients.get(integer(number)), *how)
        case b"TRACKING", [state, *options]:
            return tracking(client, state, options)
        case b"CACHING", [word]:
            return caching(client.tracker, word)
        case b"GETREDIR", []:
            return shown_redirect(client.tracker)
        case b"TRACKINGINFO", []:
            return tracking_info(client.tracker)
        case ((b"NO-EVICT" | b"NO-TOUCH"), [state]):
            if state.upper() not in {b"ON", b"OFF"}:
                raise RedisError(SYNTAX)
            return OK
        case b"REPLY", [mode]:
            client.output.set_mode(mode)
            return OK
        case b"HELP", []:
            return help_of("client")
        case ((b"PAUSE" | b"UNPAUSE") as name, _):
            raise RedisError(
                f"ERR CLIENT {name.decode()} is not supported: no client holds up "
                "another one; CLIENT KILL closes a connection"
            )
    raise RedisError("ERR unknown subcommand or wrong number of arguments for 'client'")


def _visible(client: RedisClient, token: AccessToken | None) -> dict[int, RedisClient]:
    """
    Return the connections that CLIENT LIST shows.  The workers of RQ look up their own
    there, so a token without the right ``admin`` sees those that have the same token.
    """
    clients = client.shared.clients
    if token is None or "admin" in token.rights:
        return clients
    return {n: one for n, one in clients.items() if one.password == client.password}


def _kill(client: RedisClient, words: list[bytes]) -> int:
    """Close the connections that match all filters of CLIENT KILL; return how many."""
    if len(words) % 2:
        raise RedisError(SYNTAX)
    filters = dict(zip(map(bytes.upper, words[::2]), words[1::2], strict=True))
    skip_me = filters.pop(b"SKIPME", b"yes").lower()
    if skip_me not in {b"yes", b"no"}:
        raise RedisError(SYNTAX)
    clients = client.shared.clients
    chosen = [c for c in clients.values() if c is not client or skip_me == b"no"]
    for option, word in filters.items():
        chosen = _apply_filter(chosen, option, word)
    for other in chosen:
        if other is client:
            client.closes_after_reply = True
        else:
            clients.pop(other.number, None)
            other.disconnect()
            other.unblock()
    return len(chosen)


def _apply_filter(
    clients: list[RedisClient], option: bytes, word: bytes
) -> list[RedisClient]:
    """Return the clients that match one filter of CLIENT KILL."""
    match option:
        case b"ID":
            error = "ERR client-id should be greater than 0"
            if (number := integer(word, error)) < 1:
                raise RedisError(error)
            return [one for one in clients if one.number == number]
        case b"ADDR":
            return [one for one in clients if one.address.encode() == word]
        case b"LADDR":
            return [
                c for c in clients if "{}:{}".format(*c.own_address).encode() == word
            ]
        case b"MAXAGE":
            age_s = integer(word, "ERR maxage is not an integer or out of range")
            if age_s < 1:
                raise RedisError("ERR maxage should be greater than 0")
            return [one for one in clients if _age_s(one) >= age_s]
        case b"TYPE":
            return _of_type(clients, word.lower())
        case b"USER" if word == b"default":
            return clients
        case b"USER":
            raise RedisError(f"ERR No such user '{quoted(word)}'")
    raise RedisError(SYNTAX)


def _unblock(other: RedisClient | None, how: bytes = b"TIMEOUT") -> int:
    if how.upper() not in {b"TIMEOUT", b"ERROR"}:
        raise RedisError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if other is None or other.blocking is None:
        return 0
    error = RedisError("UNBLOCKED client unblocked via CLIENT UNBLOCK")
    other.blocking.interrupt(error if how.upper() == b"ERROR" else NoArray())
    return 1


def _of_type(clients: Iterable[RedisClient], kind: bytes) -> list[RedisClient]:
    if kind not in _CLIENT_TYPES:
        raise RedisError(f"ERR Unknown client type '{quoted(kind)}'")
    return [c for c in clients if kind == (b"pubsub" if c.subscribed else b"normal")]


def _age_s(client: RedisClient) -> int:
    return int(client.shared.node.runtime.now() - client.began)


def _lines(clients: Iterable[RedisClient]) -> Reply:
    return Verbatim(b"".join(map(_line, clients)))


def _line(client: RedisClient) -> bytes:
    host, port = client.own_address
    fields = {
        "id": client.number,
        "addr": client.address,
        "laddr": f"{host}:{port}",
        "fd": 0,
        "name": client.name.decode(),
        "age": _age_s(client),
        "idle": 0,
        "flags": "P" if client.subscribed else "b" if client.is_blocked else "N",
        "db": client.database,
        "sub": len(client.channels) - client.shard_channels,
        "psub": len(client.patterns),
        "ssub": client.shard_channels,
        "multi": len(client.transaction.calls) if client.transaction else -1,
        "watch": len(client.watched),
        # Clients expect every field of Redis 7.0.  Buffers are not measured.
        **dict.fromkeys(("qbuf", "qbuf-free", "argv-mem"), 0),
        "multi-mem": client.transaction.size_bytes if client.transaction else 0,
        **dict.fromkeys(("rbs", "rbp", "obl", "oll", "omem"), 0),
        "tot-mem": client.held_bytes,
        "events": "r",
        "cmd": "NULL",
        "redir": shown_redirect(client.tracker),
        "resp": client.protocol,
        "user": "default",
        "lib-name": client.library.get(b"lib-name", b"").decode(),
        "lib-ver": client.library.get(b"lib-ver", b"").decode(),
    }
    return (
        " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"
    )
