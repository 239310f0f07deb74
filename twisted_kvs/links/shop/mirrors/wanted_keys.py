"""
Remembers the keys that a mirror's target has refused, and copies them when they fit.

A shop with a cap of 200 kB mirrors ``price:``.  Head office writes 30 keys
``price:junk:N`` of 10 kB each, and the shop refuses the last ones.  If the mirror
stopped there, no other price would arrive.  If it skipped the keys, they would be
missing until the daily check: the change feed reports each change once.  To send them
again every few seconds would cost gigabytes a day.

So the mirror goes on with its feed, and remembers only each name and the room that the
key needs.  Such a key is blocked.  While keys are blocked, ``unblock`` asks the target
for its room, which is a short request.  When head office has deleted half of the junk,
the blocked keys fit, and become due.  The mirror reads the due keys again at the
source, and writes them.  A refused key that the feed reports as deleted is forgotten.

``LargeValues.note_refusals`` calls ``refuse`` after each update of the target.  A check
of the mirror (``mirrors/checks.py``) calls ``add`` for the keys that differ.
``Mirror`` calls ``unblock`` and ``next_batch`` between two pages of its feed.

The names are only in memory: each link begins with a check, which finds them again.
This module does no I/O.

The case is ``test_refused_keys_wait_for_room``, and with the deletes
``test_a_restart_finds_the_refused_keys``, in ``links/test_checks.py``.  See
``docs/reference/links.md#refused-keys``.
"""

from __future__ import annotations

import math
from itertools import islice
from typing import NamedTuple

from twisted_kvs.core.messages.requests import KEYS_MAX
from twisted_kvs.links.calls.mirrors import NEVER, AskRoom, Room
from twisted_kvs.links.shop.transfer import Transfer, retry_after_s

BLOCKED_MAX = 100_000
"""How many names wait for room.  Of further keys only the number is kept."""
ROOM_FIRST_S, ROOM_MAX_S = 0.5, {"pull": 2.0, "push": 30.0}
"""The pause between two questions for room doubles up to a limit.  A ``--push`` mirror
asks over the line."""


class Want(NamedTuple):
    """Why a key is wanted, and when it may be copied."""

    need: int = 0
    """The room that the target must have."""
    size: int = 0
    """About how many bytes the key has, if that is known."""
    is_repair: bool = False
    """Whether a check has found that the key differs."""
    is_suspect: bool = False
    """Whether this is a large value that a check has yet to compare."""
    not_before: float = 0.0
    """For a refused large value: when a new state of it may be tried without room."""
    has_changed: bool = False
    """Whether a refused large value has changed since, so that it may fit."""


class WantedKeys:
    """The wanted keys of one mirror; each is either due, or blocked."""

    def __init__(self, transfer: Transfer) -> None:
        self._transfer = transfer
        self._may_try_at = -math.inf
        """When the next changed value may be tried without room.  Each such try delays
        the next by its size."""
        self.clear()

    def clear(self) -> None:
        self.due: dict[str, Want] = {}
        self.blocked: dict[str, Want] = {}
        self.forgotten = 0
        """How many blocked keys did not fit into memory."""
        self._reason, self._room, self._quota_reason = "", 0, ""
        self._ask_at, self._pause_s = -math.inf, ROOM_FIRST_S

    @property
    def lacking(self) -> int:
        """How many of the keys are known to differ at the target."""
        due = sum(not want.is_suspect for want in self.due.values())
        return due + len(self.blocked) + self.forgotten

    @property
    def reason(self) -> str:
        """Why keys are blocked; empty if none is."""
        if (
            not self.blocked or self._ask_at == -math.inf
        ):  # The target is not asked yet.
            return ""
        return f"{self._transfer.target_role} refuses keys: " + (
            self._reason
            or "mirrors leave a tenth of its cap ('maxmemory') free; delete keys, or "
            "raise KVS_DATA_BYTES_MAX"
        )

    @property
    def needs_check(self) -> bool:
        """
        Whether a check should find the forgotten keys, since ``blocked`` has space.
        """
        has_space = len(self.blocked) <= BLOCKED_MAX // 2
        return bool(self.forgotten) and has_space and not self.due

    @property
    def next_at(self) -> float:
        """When a key is due, or the target must be asked for its room again."""
        return -math.inf if self.due else self._ask_at if self.blocked else math.inf

    def add(self, name: str, want: Want) -> None:
        """Want a key, unless it is wanted already."""
        if name in self.blocked or (name in self.due and want.is_suspect):
            return
        if want.need <= self._room:
            self.due[name], self._room = want, self._room - want.need
        else:
            self._block(name, want)

    def refuse(self, name: str, want: Want, reason: str) -> None:
        """Block a key that the target has refused."""
        if earlier := self.due.get(name):
            # The room was only an estimate, so demand more of it next time.
            need = min(max(want.need, 2 * earlier.need), NEVER)
            want = want._replace(need=need, is_repair=earlier.is_repair)
        elif earlier := self.blocked.get(name):  # Another patch of the same value.
            need, size = max(want.need, earlier.need), max(want.size, earlier.size)
            want = want._replace(need=need, size=size)
        if not self.blocked:
            self._pause_s = ROOM_FIRST_S
            self._ask_at = self._transfer.world.now() + ROOM_FIRST_S
        self._reason, self._room = reason, 0
        self._block(name, want)

    def _block(self, name: str, want: Want) -> None:
        self.discard(name)
        if len(self.blocked) < BLOCKED_MAX:
            self.blocked[name] = want
        else:
            self.forgotten += 1

    def discard(self, name: str) -> None:
        self.due.pop(name, None)
        self.blocked.pop(name, None)

    def note_change(self, name: str) -> None:
        """Note that a large value has changed; if it is blocked, it may fit now."""
        if want := self.blocked.get(name):
            self.blocked[name] = want._replace(has_changed=True)

    async def unblock(self) -> None:
        """Ask the target for its room if it is time, and make the keys due that fit."""
        transfer, now = self._transfer, self._transfer.world.now()
        if self.due or not self.blocked or now < self._ask_at:
            return
        self._note_room(await transfer.target.ask(AskRoom(transfer.rule)))
        for name, want in [*self.blocked.items()]:
            if want.need < self._room:
                self._room -= want.need
            elif want.has_changed and max(want.not_before, self._may_try_at) <= now:
                self._may_try_at = now + retry_after_s(want.size)
            else:
                continue
            self.due[name] = self.blocked.pop(name)
        limit_s = ROOM_MAX_S[transfer.rule.kind]
        self._pause_s = ROOM_FIRST_S if self.due else min(2 * self._pause_s, limit_s)
        self._ask_at = now + self._pause_s if self.blocked else -math.inf

    def _note_room(self, room: Room) -> None:
        """
        Note the target's room, and whether a quota limits it.

        The keys that a check has found were never refused, so only this answer can say
        why they wait.
        """
        if room.quota_reason and any(w.need < NEVER for w in self.blocked.values()):
            self._reason = room.quota_reason
        elif self._reason == self._quota_reason:
            self._reason = ""
        self._room, self._quota_reason = room.bytes, room.quota_reason

    def next_batch(self) -> list[str]:
        """Return the first due names, as many as fit into a batch."""
        names, bytes_left = list[str](), self._transfer.terms.batch_bytes
        for name, want in islice(self.due.items(), KEYS_MAX):
            if (bytes_left := bytes_left - want.size) < 0 and names:
                break
            names.append(name)
        return names
