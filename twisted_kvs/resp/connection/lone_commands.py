"""
The shortcut for a lone command: the client sends one, and waits for its reply.

Such a command runs without the connection's buffers.  This module chooses how it runs.
The connection knows whether it is idle, and sends the reply.
"""

from __future__ import annotations

from functools import partial
from typing import Protocol

from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.errors import KeyLocked, Overloaded
from twisted_kvs.metrics import Kind
from twisted_kvs.requests.read_state import (
    DECLINED,
    Declined,
)
from twisted_kvs.requests.session.shared_requests import Part
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.fast_path import WRITTEN, Answered, lone_command, reply_to_get
from twisted_kvs.resp.reader import parse_short
from twisted_kvs.resp.running.interpreter import Interpreter
from twisted_kvs.resp.running.pipeline import PipelineBatch
from twisted_kvs.resp.tracing import Commands
from twisted_kvs.resp.wire import NIL

from .input_memory import UNCOUNTED_BYTES, OverloadWait


class IdleConnection(Protocol):
    """The methods of ``RedisConnection`` that ``LoneCommands`` calls."""

    def reply_at_once(
        self, data: bytes, reply: bytes, status: int, began: float
    ) -> None:
        """Send and record the reply to a read that was answered at once."""

    def begin_alone(self, began: float, commands: Commands) -> None:
        """Block further commands until one of the next three methods is called."""

    def finish_alone(self, answered: Answered) -> None:
        """Send the reply to the lone command."""

    def finish(self, answered: Answered) -> None:
        """Send the reply in the ordinary way, which checks all limits."""

    def run_as_step(self, data: bytes) -> None:
        """Run the command on the slow path, after its shortcut was refused."""


class LoneCommands:
    """
    Runs the lone commands of one client in the cheapest way that is allowed.

    A GET reads this node's store, or asks the primary directly.  A SET joins a queue of
    SETs that are written together.  Most other commands with keys run as a pipeline of
    one command.
    """

    def __init__(
        self,
        connection: IdleConnection,
        client: RedisClient,
        *,
        interpreter: Interpreter,
        overload_wait: OverloadWait,
    ) -> None:
        self._connection, self._client = connection, client
        self._interpreter, self._overload_wait = interpreter, overload_wait
        shared = client.shared
        self._state, self._past = shared.state, shared.session.past
        self._gets, self._sets = shared.session.gets, shared.session.sets
        self._door, self._runtime = shared.node.door, shared.node.runtime

    def take(self, data: bytes) -> bool:
        """
        Run the bytes if they are one short command; else return False.

        Call it only while the connection is idle.
        """
        state, runtime, client = self._state, self._runtime, self._client
        if state.draining or len(data) > UNCOUNTED_BYTES or not runtime.turn.has_time():
            return False
        began, wall_us = runtime.now(), runtime.wall_us()
        # This is the key of a GET, the write of a SET, or None for other input.
        command = lone_command(
            data, client.database, wall_us, state.settings.value_bytes_max
        )
        if command is not None and not self._interpreter.may_use_fast_path():
            command = None
        if isinstance(command, str) and self._get_here(data, command, began, wall_us):
            return True
        try:
            self._overload_wait.check_room()
        except Overloaded:
            return False
        if isinstance(command, str):
            if not client.readonly and (primary := self._gets.primary_for(command)):
                self._connection.begin_alone(began, data)
                self._gets.get(primary, command, partial(self._finish_get, data))
                return True
        elif (
            command is not None
            and (queue := self._sets.queue_for(command))
            and not client.has_left()
        ):
            self._connection.begin_alone(began, data)
            done = partial(self._finish_set, data)
            part = Part(
                (command,),
                key_count=1,
                size=len(data),
                has_left=client.has_left,
                done=done,
            )
            self._sets.set(queue, part)
            return True
        short = parse_short(data, 0, UNCOUNTED_BYTES)
        if short is None or short[1] != len(data):
            return False
        return self._run_parsed(short[0], data, began)

    def _run_parsed(self, args: list[bytes], data: bytes, began: float) -> bool:
        connection = self._connection
        if (answer := self._interpreter.read_alone(args)) is not None:
            if isinstance(answer, Answered):
                [(_, status)] = answer.results
                connection.reply_at_once(data, answer.replies, status, began)
            else:
                connection.begin_alone(began, data)
                answer.addCallback(connection.finish_alone)
            return True
        if (batch := PipelineBatch(self._client)).add(args):
            self._client.input_at = began
            connection.begin_alone(began, batch.commands)
            self._interpreter.run_batch(batch).addCallback(connection.finish_alone)
        return bool(batch.commands)

    def _get_here(self, data: bytes, key: str, began: float, wall_us: int) -> bool:
        """Answer a GET from this node's store; return False if that is not allowed."""
        state = self._door.state_for_gets(self._past, readonly=self._client.readonly)
        if state is DECLINED:
            return False
        try:
            self._state.answers.check(1)
        except Overloaded:
            return False
        stored = self._door.show(key, wall_us, state)
        reply = NIL[self._client.protocol] if stored is None else reply_to_get(stored)
        if reply is DECLINED:
            return False
        status = 404 if stored is None else 200
        self._connection.reply_at_once(data, reply, status, began)
        return True

    def _finish_get(self, data: bytes, stored: bytes | Declined | None) -> None:
        reply = NIL[self._client.protocol] if stored is None else reply_to_get(stored)
        if reply is DECLINED:
            self._connection.run_as_step(data)
        else:
            status = 404 if stored is None else 200
            self._connection.finish_alone(Answered(reply, [(Kind.GET, status)]))

    def _finish_set(self, data: bytes, outcomes: list[Reply] | Failure) -> None:
        if not isinstance(outcomes, Failure):
            self._connection.finish_alone(WRITTEN)
        elif outcomes.check(KeyLocked):
            self._connection.run_as_step(data)
        else:
            self._connection.finish(self._interpreter.refuse_set(outcomes))
