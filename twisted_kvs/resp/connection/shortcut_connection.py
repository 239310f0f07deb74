"""
The shortcut for a client that sends one command, and waits for its reply.

Such a command runs without the connection's buffers.
"""

from __future__ import annotations

from functools import partial

from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.errors import KeyLocked, Overloaded
from twisted_kvs.metrics import Kind
from twisted_kvs.requests.steps.shared_requests import Part
from twisted_kvs.resp.fast_path import WRITTEN, Answered, lone_command, reply_to_get
from twisted_kvs.resp.running.pipeline import PipelineBatch
from twisted_kvs.resp.tracing import Commands
from twisted_kvs.resp.wire import NIL

from .connection import READING, RUNNING, RedisConnection
from .input_memory import UNCOUNTED_BYTES


class ShortcutConnection(RedisConnection):
    """A Redis connection that takes the shortcut while it is idle."""

    def dataReceived(self, data: bytes) -> None:
        """Run a lone command at once; buffer any other input."""
        if not (self._may_shortcut and self._take_alone(data)):
            super().dataReceived(data)

    def _take_alone(self, data: bytes) -> bool:
        """Run the bytes if they are one short command; else return False."""
        state, shared, client = self._state, self._shared, self.client
        if state.draining or len(data) > UNCOUNTED_BYTES or not shared.turn.has_time():
            return False
        began, wall_us = self._now(), shared.node.runtime.wall_us()
        command = lone_command(
            data, client.database, wall_us, state.settings.value_bytes_max
        )
        if command is not None and not self._interpreter.may_use_fast_path():
            command = None
        if isinstance(command, str) and self._get_alone(data, command, began, wall_us):
            return True
        try:
            state.check_room(self, state.clients, 0)
        except Overloaded:
            return False
        self._since = began
        self._overload_wait.since = None
        if isinstance(command, str):
            if not client.readonly and (primary := shared.session.primary_for(command)):
                self._begin(began, data)
                shared.session.get(primary, command, partial(self._finish_get, data))
                return True
        elif (
            command is not None
            and (sets := shared.session.sets_for(command))
            and not client.has_left()
        ):
            self._begin(began, data)
            done = partial(self._finish_set, data)
            part = Part((command,), 1, len(data), client.has_left, done)
            shared.session.set(sets, part)
            return True
        short = self._reader.parse_short(data, 0)
        if short is None or short[1] != len(data):
            return False
        return self._run_parsed(short[0], data, began)

    def _run_parsed(self, args: list[bytes], data: bytes, began: float) -> bool:
        if (answer := self._interpreter.read_alone(args)) is not None:
            if isinstance(answer, Answered):
                self._reply_at_once(data, answer.replies, answer.results[0][1], began)
            else:
                self._begin(began, data)
                answer.addCallback(self._finish_alone)
            return True
        if (batch := PipelineBatch(self.client)).add(args):
            self.client.input_at = began
            self._begin(began, batch.commands)
            self._interpreter.run_batch(batch).addCallback(self._finish_alone)
        return bool(batch.commands)

    def _begin(self, began: float, commands: Commands) -> None:
        self.phase, self._took_shortcut, self._may_shortcut = RUNNING, True, False
        self._began = began
        self._started = began, commands, None
        self._state.clients.requests.used += 1
        self._state.connection_limit.set_idle(self, False)

    def _finish_alone(self, answered: Answered) -> None:
        state = self._state
        if state.draining or not self._took_shortcut or self.phase is not RUNNING:
            self._finish(answered)
            return
        state.clients.requests.give_back(1)
        self._send_replies(answered, self._began)
        self.phase = READING
        self.outbox.send()
        self._may_shortcut = not (self.outbox.full or self.outbox.is_paused)
        state.connection_limit.set_idle(self, self._may_shortcut)

    def _get_alone(self, data: bytes, key: str, began: float, wall_us: int) -> bool:
        state, shared = self._state, self._shared
        if not shared.node.door.may_get(shared.session, readonly=self.client.readonly):
            return False
        try:
            state.answers.check(1)
        except Overloaded:
            return False
        reply = reply_to_get(shared.node.door.show(key, wall_us))
        if reply is None:
            return False
        status = 200 if reply else 404
        self._reply_at_once(data, reply or NIL[self.client.protocol], status, began)
        return True

    def _reply_at_once(
        self, data: bytes, reply: bytes, status: int, began: float
    ) -> None:
        """Send and record the reply to a read that has not waited."""
        state, shared, self._in_handshake = self._state, self._shared, False
        self.outbox.send_now(reply)
        now = self._now()
        state.requests.answered(Kind.GET, status, now - began)
        if now - began >= shared.tracer.threshold_s:
            shared.tracer.record(
                self.client, (began, data, None), [(Kind.GET, status)], now
            )
        state.connection_limit.set_idle(self, not self.outbox.full)

    def _finish_get(self, data: bytes, value: bytes) -> None:
        reply = reply_to_get(value) if value else NIL[self.client.protocol]
        if reply is None:
            self._run_as_step(data)
        else:
            self._finish_alone(Answered(reply, [(Kind.GET, 200 if value else 404)]))

    def _finish_set(self, data: bytes, outcomes: list[Reply] | Failure) -> None:
        if not isinstance(outcomes, Failure):
            self._finish_alone(WRITTEN)
        elif outcomes.check(KeyLocked):
            self._run_as_step(data)
        else:
            self._finish(self._interpreter.refuse_set(outcomes))

    def _run_as_step(self, data: bytes) -> None:
        self._finish(self._requeue_unwritten(Answered(b"", []), data))
