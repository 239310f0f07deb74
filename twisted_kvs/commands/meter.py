"""
Measures the work of a step, and decides what happens if it is too much (R30).

A step blocks its node, so all its work is charged to one ``Meter``, in estimated
microseconds of CPU time.  The estimate counts commands, keys, items and bytes, not
time, so it is the same on every machine.

Too much work ends the step, which then has written nothing.  It runs later
(``RunLater``), it runs in parts (``RunInParts``), or it is refused (``TooLarge``).
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.values import VALUE_BYTES_MAX

ITEM_US = 0.5
"""The cost of going through one field or member."""
BYTE_US = 10_000 / (4 * 2**20)
"""The cost of a byte that is loaded, copied or returned: 4 MiB take 10 ms."""
CALL_US, KEY_US = 20, 100
"""The overhead of one command, and that of loading and writing one key."""

COMMAND_US_MAX = 40_000
"""A divisible command with more work on items and elements runs in parts."""
STEP_US_MAX = 1_500_000
"""Limit for the work of a step on items and elements.  Warned peers wait twice as
long."""
REQUEST_US = 10_000
"""When the steps of a request have done this much work beyond their overhead, the
others are left to the next request."""
LONG_US = 100_000
"""A step that takes longer runs only after its node has warned the peers: after 0.4 s
of silence they go on without the primary."""
BYTES_MAX = 2 * VALUE_BYTES_MAX
"""Limit for the stored bytes that a step reads, and for those that it copies or
returns.  It bounds memory, so it holds also for a command in parts."""
REPLACED_BYTES_MAX = 8 * 2**20
"""A divisible step that replaces or deletes more stored bytes runs in parts.  Removing
this many bytes of a sorted set takes about 0.1 s."""

_TOO_MANY_ITEMS = (
    "this goes through too many fields or members at once; 100,000 are safe for a "
    "command, transaction or script"
)
_TOO_MANY_BYTES = (
    f"the limit for what one command or transaction reads is {BYTES_MAX} bytes; ask "
    "for less at once"
)


class RunLater(Exception):
    """The step may run as a whole, but not in this request or turn of the reactor."""


class RunInParts(Exception):
    """The step is too large to be atomic; the client's node must divide it."""


class Meter(Struct, gc=False):
    """The work of one step so far.  Charge work before it is done, where possible."""

    may_block: Callable[[], bool] | None = None
    """Returns whether the peers have been warned of a long step, and warns them if not.
    None if the step needs no warning."""
    divisible: bool = False
    """Whether the client's node can run the step in parts."""
    writes: bool = False
    us: float = 0.0
    """All work."""
    overhead_us: float = 0.0
    """The share of ``us`` that does not depend on the size of values."""
    command_us: float = 0.0
    """The work of the running command on items and elements."""
    earlier_us: float = 0.0
    """That of the finished commands."""
    loaded_bytes: int = 0
    read_bytes: int = 0
    copied_bytes: int = 0

    def charge(self, us: float, refusal: str = _TOO_MANY_ITEMS) -> None:
        """Charge work on items or elements, which ``STEP_US_MAX`` limits."""
        self.us += us
        self.command_us = spent = self.command_us + us
        if self.divisible and spent > COMMAND_US_MAX:
            raise RunInParts
        if spent + self.earlier_us > STEP_US_MAX:
            raise TooLarge(refusal)
        if self.us > LONG_US:
            self._announce()

    def charge_done(self, us: float) -> None:
        """Charge work that is done already, and is no reason to refuse the step."""
        self.us += us

    def charge_overhead(self, us: float) -> None:
        """Charge work for commands or keys, whose numbers have limits of their own."""
        self.us += us
        self.overhead_us += us
        if self.us > LONG_US:
            self._announce()

    def charge_load(self, size: int, *, reads: bool) -> None:
        """
        Charge the loading of a key with ``size`` stored bytes.

        :param reads: whether a command reads the value, and does not only replace it.
        """
        self.us += KEY_US + BYTE_US * size
        self.overhead_us += KEY_US
        self.loaded_bytes += size
        if self.divisible and self.loaded_bytes > (
            REPLACED_BYTES_MAX if self.writes else BYTES_MAX
        ):
            raise RunInParts
        if reads:
            self.read_bytes += size
            if self.read_bytes > BYTES_MAX:
                raise TooLarge(_TOO_MANY_BYTES)
        if self.us > LONG_US:
            self._announce()

    def charge_bytes(self, size: int) -> None:
        """Charge bytes that are copied or returned, which ``BYTES_MAX`` limits."""
        self.us += BYTE_US * size
        self.copied_bytes += size
        if self.copied_bytes > BYTES_MAX:
            raise TooLarge(_TOO_MANY_BYTES)

    def end_command(self) -> None:
        """Give the next command, also one of a script, a limit of its own."""
        self.earlier_us += self.command_us
        self.command_us = 0.0
        if self.us > LONG_US:
            self._announce()

    def renew_limits(self) -> None:
        """Let a step that must not be refused go on, as if it had just begun."""
        self.end_command()
        self.earlier_us = 0.0

    def keep_whole(self) -> bool:
        """Never divide the step from now on; return whether it was divisible."""
        was, self.divisible = self.divisible, False
        return was

    def _announce(self) -> None:
        if self.may_block is not None and not self.may_block():
            raise RunLater
        self.may_block = None


def check_bytes(size: int) -> None:
    """Raise ``TooLarge`` if a command or transaction reads or returns too much."""
    if size > BYTES_MAX:
        raise TooLarge(_TOO_MANY_BYTES)
