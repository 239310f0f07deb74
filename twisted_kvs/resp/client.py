"""What the commands of one client need to know about it, and about the node."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias, TypeVar

from twisted.internet.defer import DeferredSemaphore

from twisted_kvs.commands.command import Command, RedisCall
from twisted_kvs.commands.keyspace import Keyspace
from twisted_kvs.commands.replies import Reply, settled
from twisted_kvs.core.access_tokens import AccessToken
from twisted_kvs.core.errors import Overloaded, Unauthorized
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.requests.transactions import Transactions

from .channels import Channels
from .master import Master
from .pace import TimeSlice
from .reader import ARGUMENT_BYTES

CURSORS_MAX = 10_000
WATCHED_BYTES = 1024
"""The memory of a watched key, at most."""
SEARCHES_MAX = 4
"""How many commands may collect all keys at the same time; others wait."""
RECENT_S = 5.0
"""A new client may have lost its node.  For so long, nodes that are asked for it first
ask the others for what they have acknowledged.  Later gossip has spread that."""
_Result = TypeVar("_Result")
Later: TypeAlias = Coroutine[Any, Any, Reply]


class Access:
    """Verifies passwords, which are access tokens."""

    def __init__(
        self,
        decode: Callable[[bytes], AccessToken | None] | None,
        *,
        wall_us: Callable[[], int],
    ) -> None:
        """
        Check tokens.

        :param decode: as for the HTTP API; None: clients need no token.
        """
        self._decode, self._wall_us = decode, wall_us

    def token(self, password: bytes) -> AccessToken | None:
        """
        Return the token of a client; None if clients need none.

        Call it for each command: tokens expire, and secrets change.

        :raises Unauthorized: if it is not valid now.
        """
        if self._decode is None:
            return None
        try:
            token = self._decode(b"Bearer " + password)
        except Unauthorized:
            if password:
                raise
            raise Unauthorized(
                "Authentication required: send AUTH with an access token"
            ) from None
        if token is not None and token.expires_s * 1e6 <= self._wall_us():
            raise Unauthorized(f"the token of {token.name} has expired")
        return token


@dataclass(kw_only=True)
class Shared:
    """What all clients of the port share."""

    node: Node
    commands: Mapping[bytes, Command[Any, Any]]
    """By their names in upper case."""
    transactions: Transactions
    channels: Channels
    master: Master
    pace: TimeSlice
    access: Access
    state: PortState
    began: float
    """When the port was opened, monotonic seconds."""
    clients: dict[int, RedisClient] = field(default_factory=dict)
    """By their number."""
    made: int = 0
    """How many connections there were."""
    cursors: dict[int, str] = field(default_factory=dict)
    """Where each SCAN continues; the oldest are forgotten."""
    searches: DeferredSemaphore = field(
        default_factory=lambda: DeferredSemaphore(SEARCHES_MAX)
    )

    @property
    def is_master(self) -> bool:
        """Whether the node takes writes, as clients and load balancers check."""
        return not self.node.members.removed

    def remember(self, cursor: int, after: str) -> None:
        """Keep the place of a SCAN."""
        self.cursors.pop(cursor, None)
        self.cursors[cursor] = after
        if len(self.cursors) > CURSORS_MAX:
            del self.cursors[next(iter(self.cursors))]


@dataclass(kw_only=True, eq=False)
class RedisClient:
    """One client, from its connection to its end."""

    shared: Shared
    number: int
    address: str
    own_address: tuple[str, int]
    """At which the client has reached this node."""
    began: float
    deliver: Callable[[Reply], None]
    """Sends a message that no command has asked for."""
    has_left: Callable[[], bool]
    """Whether it may have given up waiting."""
    used: bool = False
    """Whether a command has used a key."""
    protocol: int = 2
    name: bytes = b""
    library: dict[bytes, bytes] = field(default_factory=dict)
    password: bytes = b""
    """The access token that it has sent."""
    queue: list[RedisCall] | None = None
    """After MULTI."""
    queued_bytes: int = 0
    queued_words: int = 0
    spoilt: bool = False
    """Whether a command was refused since MULTI."""
    watched: dict[str, str] = field(default_factory=dict)
    """The ETags of the keys of WATCH."""
    channels: dict[bytes, None] = field(default_factory=dict)
    patterns: dict[bytes, None] = field(default_factory=dict)
    leaves: bool = False
    """Whether the connection closes after the next reply."""

    @property
    def subscribed(self) -> bool:
        """Whether it waits for messages."""
        return bool(self.channels or self.patterns)

    @property
    def held_bytes(self) -> int:
        """The memory of its transaction, at most."""
        queued = self.queued_bytes + ARGUMENT_BYTES * self.queued_words
        return queued + WATCHED_BYTES * len(self.watched)

    @property
    def is_plain(self) -> bool:
        """Whether a GET or SET of the client means just that."""
        return self.used and self.queue is None and not self.subscribed

    def token(self) -> AccessToken | None:
        """Return its token, as ``Access.token`` does."""
        return self.shared.access.token(self.password)

    def check_waits(self) -> None:
        """
        Refuse to write for a client that has given up.

        If this process stood still, the client may have written at another node since,
        and the write could replace a newer one.

        :raises Overloaded: if it has.
        """
        if self.has_left():
            raise Overloaded(
                "this node has answered too slowly, and the client may have given up; "
                "the write was not executed"
            )

    async def catch_up(self) -> bool:
        """
        Let this node have what the client may have seen before, at a node that it lost.

        :returns: whether other nodes that are asked for the client must do the same.
        """
        node = self.shared.node
        if not self.used:
            self.used = True
            if node.members.peers:
                await node.reads.catch_up()
        is_new = node.runtime.now() < self.began + RECENT_S
        return is_new and not node.reads.answers_alone

    async def run(
        self, step: Callable[[Keyspace], _Result], *, writes: bool = False
    ) -> tuple[_Result, dict[str, int]]:
        """Run a step for the client; returns what ``Transactions.run`` does."""
        recent = await self.catch_up()
        if writes:
            self.check_waits()
        return await self.shared.transactions.run(
            step, token=self.token(), recent=recent
        )

    async def reply_to(
        self, step: Callable[[Keyspace], Reply], *, writes: bool
    ) -> Reply:
        """Run a step for the client, and return its reply."""
        return settled(*await self.run(step, writes=writes))

    def forget_transaction(self) -> None:
        """End MULTI and WATCH."""
        self.queue, self.queued_bytes, self.queued_words = None, 0, 0
        self.spoilt, self.watched = False, {}
