"""
What the Lua scripts of one transaction share: their limits, their pub/sub messages,
and the variables of libraries.

A step is a transaction, or a single command or script.  A long step is one that pauses
(``commands/meter.py``).

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from twisted_kvs.commands.meter import BYTE_US, Meter, RunLong
from twisted_kvs.commands.node_state.step_context import Lua, StepContext
from twisted_kvs.commands.node_state.variables import VariablesOwner
from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.errors import NeedsLongStep
from twisted_kvs.core.keys.rows import CATALOG

_RUN_US = 200
"""The overhead of starting a further script of a transaction."""


class Scripts(Struct, gc=False):
    """The scripts of one step."""

    lua: Lua
    meter: Meter
    _context: StepContext
    messages: list[Reply] = []
    """What the scripts have published: channel, text, channel, and so on.  The client's
    node sends the messages when the step has ended."""
    since_s: float | None = None
    """``Lua.spent_s`` when the first script began; the CPU limit counts from there."""
    sources: dict[bytes, bytes] = {}
    """The scripts that the step has named, by their hashes."""
    changed_variables: dict[VariablesOwner, bytes] | None = None
    """The variables that the step's functions have changed, if any."""
    _granted_us: float = 0.0
    _kept_bytes: int = 0
    """The bytes that the step has returned or published before the running command."""

    def run(
        self, script: Sequence[object], call: Callable[[list[bytes], int], object]
    ) -> object:
        """
        Run a script as ``Lua.run`` does; raise ``RunLong`` if it needs a long step.
        """
        if self.since_s is None:
            self.since_s, self._granted_us = self.lua.spent_s, self.meter.us
        else:
            self.meter.charge_overhead(_RUN_US)
        self._kept_bytes = self.meter.copied_bytes
        self.end_call()
        try:
            return self.lua.run(script, call, since_s=self.since_s)
        except NeedsLongStep:
            raise RunLong from None

    def end_call(self) -> None:
        """
        After a command in a long step, stop counting the memory of its reply, and
        extend the script's time limit by the command's work.
        """
        meter = self.meter
        if meter.pause is not None:
            meter.copied_bytes = self._kept_bytes
            self.lua.extend((meter.us - self._granted_us) / 1e6)
            self._granted_us = meter.us

    def variables(self, owner: VariablesOwner) -> bytes:
        """Return the variables of a library, with the changes of this step."""
        text = (self.changed_variables or {}).get(owner)
        if text is None:
            text = self._context.node.variables.get(owner) or b""
        self.meter.charge(BYTE_US * len(text))
        return text

    def change_variables(self, owner: VariablesOwner, text: bytes) -> None:
        """Buffer the variables that a call has left, until ``keep_variables``."""
        # A long step that calls a function has locked the catalog, and would replace
        # this change with its own.
        if admit := self._context.writes.admit:
            admit(CATALOG)
        self.changed_variables = {**(self.changed_variables or {}), owner: text}

    def keep_variables(self) -> None:
        """Give the changed variables to the node, since the step has succeeded."""
        for owner, text in (self.changed_variables or {}).items():
            self._context.node.variables.put(owner, text)

    def publish(self, channel: bytes, text: bytes) -> None:
        self.meter.charge_bytes(size := len(channel) + len(text))
        self.meter.hold(100 + size)
        self._kept_bytes += size
        self.messages += channel, text
