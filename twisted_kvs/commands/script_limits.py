"""What the Lua scripts of one step share: their limits, and their pub/sub messages."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from twisted_kvs.core.errors import BadRequest, Overloaded, TooLarge
from twisted_kvs.core.messages.requests import WRITES_MAX

from .meter import Meter, RunInParts
from .replies import Reply
from .store_view import Lua

EXTRA_S_MAX = 1.5
"""Limit for the CPU time that scripts get for the work of their commands, on top of
``KVS_SCRIPT_CPU_S``."""
EXAMINED_MAX, MATCHED_MAX = 500_000, 30_000
"""Limits for the keys that KEYS and SCAN examine, and match.  Reaching either limit
takes about 1 s."""
ATOMIC_MATCHES_MAX = 5_000
"""A flush that matches more keys runs in parts.  Deleting this many takes 0.5 s."""
_EXAMINED_US, _MATCHED_US = 2, 25
_RUN_US = 200
"""The overhead of starting a further script of a transaction."""


class Scripts(Struct, gc=False):
    """
    The scripts of one step.

    Two kinds of scripts outside a transaction run in parts instead of failing if they
    are too large; see ``resp/large_scripts.py``.  A *flush* only lists and deletes
    keys.  A script that *clears* a queue is one of ``CLEARING_SCRIPTS``.
    """

    lua: Lua
    meter: Meter
    messages: list[Reply] = []
    """What the scripts have published: channel, text, channel, and so on.  The client's
    node sends it when the step has ended (R36)."""
    since_s: float | None = None
    """``Lua.spent_s`` when the first script began; the CPU limit counts from there."""
    granted_s: float = 0.0
    examined: int = 0
    matched: int = 0
    is_flush: bool = False
    sources: dict[bytes, bytes] = {}
    """The scripts that the step has named, by their hashes."""

    def run(
        self,
        script: Sequence[object],
        call: Callable[[list[bytes], int], object],
        *,
        may_write: bool,
        clears: bool,
    ) -> object:
        """Run a script as ``Lua.run`` does; raise ``RunInParts`` for a large one."""
        # Large values or lists are no reason to divide a script.
        self.is_flush = divisible = self.meter.keep_whole() and may_write
        if self.since_s is None:
            self.since_s = self.lua.spent_s
        else:
            self.meter.charge_overhead(_RUN_US)
            self._grant()
        try:
            return self.lua.run(script, call, since_s=self.since_s)
        except (TooLarge, Overloaded, BadRequest):
            if (clears and divisible) or (self.is_flush and self.examined > WRITES_MAX):
                raise RunInParts from None
            raise

    def end_call(self) -> None:
        """Keep the work of a command from using up the script's CPU time."""
        self.meter.end_command()
        self._grant()

    def charge_search(self, *, examined: int = 0, matched: int = 0) -> None:
        """Charge the keys that KEYS or SCAN compares with a pattern, or finds."""
        self.examined += examined
        self.matched += matched
        if self.is_flush and self.matched > ATOMIC_MATCHES_MAX:
            raise RunInParts
        if self.examined > EXAMINED_MAX or self.matched > MATCHED_MAX:
            raise TooLarge(
                f"the limits for KEYS and SCAN in a script are {EXAMINED_MAX} keys "
                f"that begin as the pattern does, and {MATCHED_MAX} that match it; "
                "nothing was written"
            )
        self.meter.charge_overhead(_EXAMINED_US * examined + _MATCHED_US * matched)

    def publish(self, channel: bytes, text: bytes) -> None:
        self.meter.charge_bytes(len(channel) + len(text))
        self.messages += channel, text

    def _grant(self) -> None:
        before, self.granted_s = self.granted_s, min(self.meter.us / 1e6, EXTRA_S_MAX)
        self.lua.extend(self.granted_s - before)
