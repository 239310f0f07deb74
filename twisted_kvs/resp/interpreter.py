"""Runs the commands of one client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger

from twisted_kvs.core.errors import InternalError, KVSError, Unauthorized
from twisted_kvs.core.requests import Write
from twisted_kvs.metrics import Kind
from twisted_kvs.requests.transactions import Transaction

from .client import SERVICES, Queued, RedisClient, Service
from .greetings import run_queue
from .plain import Answered, PlainRun
from .refusals import reason
from .strings import COMMANDS, Command, RedisCall
from .subscriptions import ALLOWED
from .wire import RedisError, Reply, Status, encode, encode_error, settled

QUEUED_MAX = 10_000
"""Limit for the commands between MULTI and EXEC."""
_BEFORE_LOGIN = frozenset({b"AUTH", b"HELLO", b"QUIT", b"RESET"})
_AT_ONCE = frozenset(
    {b"EXEC", b"DISCARD", b"MULTI", b"WATCH", b"QUIT", b"RESET", b"UNWATCH"}
)
"""What MULTI does not keep for EXEC."""
_EXEC = b"EXEC"


class Interpreter:
    """Runs commands, one after the other."""

    _log = Logger()

    def __init__(self, client: RedisClient) -> None:
        """Run the commands of ``client``."""
        self._client = client
        self._shared, self._node = client.shared, client.shared.node

    # Plain GETs and SETs.

    def plain(self) -> PlainRun | None:
        """Begin a row of plain commands; None if this is not possible now."""
        node, transactions = self._node, self._shared.transactions
        if not (
            self._client.is_plain and self.may_do_all() and transactions.answers_alone()
        ):
            return None
        return PlainRun(
            transactions.show,
            protocol=self._client.protocol,
            wall_us=node.runtime.wall_us(),
            value_bytes_max=node.settings.value_bytes_max,
        )

    def may_do_all(self) -> bool:
        """Return whether the client may read and write all keys."""
        try:
            token = self._client.token()
        except Unauthorized:
            return False
        return token is None or (not token.prefix and {"read", "write"} <= token.rights)

    async def write(self, run: PlainRun, writes: tuple[Write, ...]) -> Answered:
        """Write what a row of plain commands has to write."""
        try:
            self._client.check_waits()
            await self._shared.transactions.write(writes)
        except Exception as error:
            return run.fail(self._known(error))
        return run.read()

    # All commands.

    def run(self, args: list[bytes]) -> Answered | Deferred[Answered]:
        """Run a command; its errors are replies."""
        name = args[0].upper()
        known = COMMANDS.get(name) or SERVICES.get(name)
        kind = Kind.OTHER if known is None else known.kind
        try:
            result = self._begin(name, args, known)
        except Exception as error:
            return self._refused(error, kind)
        if isinstance(result, Coroutine):
            return ensureDeferred(self._wait(result, kind))
        return self._answered(result, kind)

    async def _wait(self, running: Coroutine[Any, Any, Reply], kind: Kind) -> Answered:
        try:
            return self._answered(await running, kind)
        except Exception as error:
            return self._refused(error, kind)

    def _answered(self, reply: Reply, kind: Kind) -> Answered:
        status = 404 if reply is None and kind is Kind.GET else 200
        return Answered(encode(reply, self._client.protocol), [(kind, status)])

    def _refused(self, error: Exception, kind: Kind) -> Answered:
        known = self._known(error)
        self.refused()
        return Answered(encode_error(known), [(kind, known.status)])

    def _known(self, error: Exception) -> KVSError:
        """Return what a client may learn of an error; call it in ``except``."""
        if isinstance(error, KVSError):
            return error
        self._log.failure("internal error in a command of a Redis client")
        return InternalError("internal error; see this node's log")

    def refused(self) -> None:
        """Note that a command was refused: if it is part of a transaction, EXEC is."""
        if self._client.queue is not None:
            self._client.spoilt = True

    def _begin(
        self, name: bytes, args: list[bytes], known: Command | Service | None
    ) -> Reply | Coroutine[Any, Any, Reply]:
        client = self._client
        if name not in _BEFORE_LOGIN:
            client.token()
        if known is None:
            shown = args[0][:100].decode("latin-1")
            raise RedisError(reason(name) or f"ERR unknown command '{shown}'")
        known.check(name, len(args))
        if client.subscribed and client.protocol == 2 and name not in ALLOWED:
            raise RedisError(
                f"ERR Can't execute '{name.decode().lower()}': only (P)SUBSCRIBE, "
                "(P)UNSUBSCRIBE, PING, QUIT and RESET are allowed in this context"
            )
        call = RedisCall(name, args[1:], self._node.settings.value_bytes_max)
        if client.queue is not None and name not in _AT_ONCE:
            return self._queue(client.queue, known, call)
        if name == _EXEC:
            return self._execute()
        if isinstance(known, Service):
            return known.answer(client, call.args)
        return self._step(lambda now: known.run(now, call), writes=known.writes)

    async def _step(
        self, step: Callable[[Transaction], Reply], *, writes: bool
    ) -> Reply:
        reply, statuses = await self._client.run(step, writes=writes)
        return settled(reply, statuses)

    # Transactions.

    def _queue(
        self, queue: list[Queued], known: Command | Service, call: RedisCall
    ) -> Reply:
        if isinstance(known, Command):
            known.keys(call)
        client = self._client
        client.queued_bytes += sum(map(len, call.args))
        limit = self._node.settings.body_bytes_max
        if len(queue) >= QUEUED_MAX or client.queued_bytes > limit:
            raise RedisError(
                f"ERR the limits for a transaction are {QUEUED_MAX} commands and "
                f"{limit} bytes"
            )
        queue.append(Queued(known, call))
        return Status("QUEUED")

    def _execute(self) -> Reply | Coroutine[Any, Any, Reply]:
        client = self._client
        queue, spoilt, watched = client.queue, client.spoilt, client.watched
        if queue is None:
            raise RedisError("ERR EXEC without MULTI")
        client.forget_transaction()
        if spoilt:
            raise RedisError(
                "EXECABORT Transaction discarded because of previous errors."
            )
        others = {
            at: self._at_once(queued.known, queued.call)
            for at, queued in enumerate(queue)
            if isinstance(queued.known, Service)
        }
        writes = any(queued.known.writes for queued in queue)
        return self._step(run_queue(queue, watched, others), writes=writes)

    def _at_once(self, service: Service, call: RedisCall) -> Reply:
        """Run a command without keys as a part of a transaction."""
        try:
            reply = service.answer(self._client, call.args)
        except RedisError as error:
            return error
        if isinstance(reply, Coroutine):
            reply.close()
            return RedisError(f"ERR {call.name.decode()} is not possible in MULTI")
        return reply
