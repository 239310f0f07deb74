"""The base class of the blocking, asyncio and Twisted clients."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from copy import copy
from typing import Generic, Self, TypeVar

from twisted_kvs.runtime import clock

from .arguments import Duration, env_variable, seconds, whole_number
from .connections.nodes import Nodes, parse_nodes
from .connections.pool import Idle, Pool
from .protocol.session import CALLS_MAX, TIMEOUT_S, Session
from .results import Value

_Connection = TypeVar("_Connection", bound=Idle)
_Semaphore = TypeVar("_Semaphore")


class _BaseClient(Generic[_Connection, _Semaphore]):
    """What all clients share: their options, session and connection pool."""

    _now: Callable[[], float] = staticmethod(clock.seconds)
    _semaphore: Callable[[int], _Semaphore]

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: str | None = None,
        payload: str = "",
        timeout_s: Duration = TIMEOUT_S,
        parse_number: Callable[[str], Value] | None = None,
        raise_unknown: bool = True,
        db: int | None = None,
    ) -> None:
        """
        Configure a client; it connects at the first call.

        :param nodes: ``host:port`` or URLs, as a list or separated by commas.  They are
            tried in this order, and the client stays with a node that answers.  By
            default, the nodes in the variable ``KVS_NODE`` or on this machine, as for
            ``kvs``.
        :param token: access token.  By default ``KVS_TOKEN``; empty sends no token.
        :param ca: file with the certificates to trust, instead of the system's; nodes
            are then asked over TLS.  By default ``KVS_CA``; empty uses no file.
        :param payload: continue after this causal payload.
        :param timeout_s: time limit for a call with all its retries.
        :param parse_number: converts the text of each JSON number in an answer.  By
            default it becomes an ``int``, or a ``float``, which may lose digits.
        :param raise_unknown: False: if the nodes that answer may lack data, return what
            they have, instead of raising ``NoReplicaReached``.  Check ``stale`` then.
        :param db: the number of a database of Redis clients.  With it, keys may be any
            bytes; in a ``str``, lone surrogates stand for bytes that are not UTF-8.
        """
        if token is None:
            token = env_variable("KVS_TOKEN")
        if ca is None:
            ca = os.path.expanduser(env_variable("KVS_CA"))
        given = parse_nodes(nodes, tls=bool(ca))
        self._ca = ca or None
        self._session = Session(
            Nodes(given),
            token=None if token == "" else token,
            payload=payload,
            timeout_s=seconds("timeout_s", timeout_s),
            now=self._now,
            parse_number=parse_number,
            raise_unknown=raise_unknown,
            db=None if db is None else whole_number("db", db),
        )
        self._calls = self._semaphore(CALLS_MAX)
        self._pool: Pool[_Connection] = Pool()

    @property
    def node(self) -> str:
        """URL of the node that the next call asks first: the last that answered."""
        return self._session.nodes.first.url

    @property
    def db(self) -> int | None:
        """The number of the Redis database in use; None: only the keys of HTTP."""
        return self._session.db

    @property
    def payload(self) -> str:
        """The causal payload: pass it to another client to continue this session."""
        return self._session.payload

    @property
    def stale(self) -> bool:
        """
        Whether any answer in this session was stale, that is, may have lacked writes
        that the session should see.  Values, "not found" and lists of keys all count.

        It stays true.  To check only some calls, make them in a session of
        their own: ``session(kvs.payload)``.
        """
        return self._session.stale

    def session(self, payload: str = "") -> Self:
        """Return a client with its own causal session, and the same connections."""
        other = copy(self)
        other._session = self._session.fresh(payload)
        other._calls = self._semaphore(CALLS_MAX)
        return other

    def close(self) -> None:
        """Close the idle connections, which all sessions of this client share."""
        self._pool.close()
