"""
The answers of ``Door`` to a read: the state that the read may show, or ``DECLINED``.

The states differ only with early answers, when the primary replies before its commit.

Rule: R55, early answers.
"""

from __future__ import annotations

import enum
from typing import Final


class ReadState(enum.Enum):
    """Which state of this node's store a read may show, in this turn of the reactor."""

    DURABLE = enum.auto()
    """The committed writes.  Nearly all reads show this state."""
    APPLIED = enum.auto()
    """Also the writes that wait for their commit.  A read needs them if it follows an
    early answer."""
    UNCHANGED = enum.auto()
    """The keys that have no uncommitted write, so that both other states agree.  A read
    of any other key raises ``RunLater``."""


class Declined(enum.Enum):
    """The type of ``DECLINED``."""

    DECLINED = enum.auto()


DECLINED: Final = Declined.DECLINED
"""A shortcut does not answer this request, which must take the next slower way.  It is
no error, and nothing was changed.  Compare it with ``is``."""
# Attributes of an enum are slow before Python 3.12.
DURABLE: Final = ReadState.DURABLE
APPLIED: Final = ReadState.APPLIED
UNCHANGED: Final = ReadState.UNCHANGED
