"""
Redirects Redis Cluster clients to the group (shard) that has their keys.

Invariant: a command or transaction runs only if all keys that it names have one slot,
and that slot belongs to this process.  Two slots of the same group are refused, too: a
later split into more groups could separate them, and break the application.

Rules: R30, one order for Redis clients; G7, Redis Cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from twisted_kvs.commands.command import Command, KeyPositions, RedisCall
from twisted_kvs.commands.replies import RedisError
from twisted_kvs.commands.table import KEY_COMMANDS, ONE_AND_COUNTED, UNNAMED
from twisted_kvs.runtime.turn_budget import TurnBudget
from twisted_kvs.slots import SlotRange, slot_of

from .master import Address, Master

CROSS_SLOT = "CROSSSLOT Keys in request don't hash to the same slot"
_KEYS_AT_ONCE = 1000


def key_positions(command: Command[Any, Any]) -> KeyPositions | None:
    """Return where cluster clients look for the keys of a command."""
    # Treat the script as a first key; ``declared_keys`` then omits it.
    if command.keys is UNNAMED:
        return ONE_AND_COUNTED
    # WATCH is listed without keys; its entry in ``KEY_COMMANDS`` has them.
    return command.keys or KEY_COMMANDS.get(command.name.upper().encode(), command).keys


def declared_keys(command: Command[Any, Any], words: list[bytes]) -> list[bytes]:
    """Return the keys among the arguments of a command; of a script, its KEYS."""
    positions = key_positions(command)
    return positions.find(words)[command.keys is UNNAMED :] if positions else []


class SlotRouter:
    """Answers MOVED or CROSSSLOT unless a command's keys are in one local slot."""

    def __init__(self, slot_range: SlotRange, master: Master, turn: TurnBudget) -> None:
        self._slot_range, self._master, self._turn = slot_range, master, turn

    def check(self, calls: Iterable[RedisCall], reached: Address) -> None:
        """
        Raise ``CROSSSLOT`` or ``MOVED`` unless these calls may run here together.

        :param reached: the local address of the client's connection.
        """
        keys = [k for call in calls for k in declared_keys(call.command, call.words)]
        self._check(keys, reached)

    async def check_long(self, calls: Iterable[RedisCall], reached: Address) -> None:
        """Check calls with very many keys; other clients get turns meanwhile."""
        keys = [k for call in calls for k in declared_keys(call.command, call.words)]
        for at in range(0, len(keys), _KEYS_AT_ONCE):
            await self._turn.wait_for_time()
            _only_slot([keys[0], *keys[at : at + _KEYS_AT_ONCE]])
        self._check(keys[:1], reached)

    def _check(self, keys: Sequence[bytes], reached: Address) -> None:
        if not keys:
            return
        slot, slot_range = _only_slot(keys), self._slot_range
        if distance := slot_range.owner(slot) - slot_range.number:
            # Redirect to the owning group's process on this machine.  That process runs
            # as long as this one does, and it takes all commands for its slots even if
            # it is not their primary.
            host, port = self._master.address(reached)
            raise RedisError(f"MOVED {slot} {host}:{port + distance}")


def _only_slot(keys: Sequence[bytes]) -> int:
    slot, *others = set(map(slot_of, keys))
    if others:
        raise RedisError(CROSS_SLOT)
    return slot
