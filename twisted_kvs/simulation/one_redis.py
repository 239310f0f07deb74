"""
Whether one Redis could have given the replies that racing clients got (R30).

The search is that of Wing and Gong, "Testing and verifying concurrent objects" (1993);
it visits each state once.  The model shares no code with the commands of a node, and a
test compares it with a real Redis.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

LIFE_S = 10_000_000
"""Times to live are multiples of this, so that no clock changes a rounded reply."""
FOREVER = -1

Words: TypeAlias = tuple[str, ...]


@dataclass(slots=True)
class RaceCall:
    """A command or a transaction, and what has become of it."""

    commands: tuple[Words, ...]
    is_transaction: bool = False
    reply: object = None
    sent: float = math.inf
    """Minus infinity for a read that may be stale."""
    answered: float = math.inf

    def __str__(self) -> str:
        """Return a line for the report of a violation."""
        text = "; ".join(" ".join(words) for words in self.wire())
        return f"{self.sent} to {self.answered}: {text} -> {self.reply!r}"

    def wire(self) -> tuple[Words, ...]:
        """Return the commands that the client sends; the last one gets the reply."""
        if self.is_transaction:
            return ("MULTI",), *self.commands, ("EXEC",)
        return self.commands


class RedisState(NamedTuple):
    """All that decides the next reply of a Redis."""

    held: frozenset[tuple[str, tuple[bytes, int]]] = frozenset()
    """Each key with its value and its time to live."""
    watches: frozenset[tuple[int, str]] = frozenset()
    """Clients, and the keys that they watch."""
    spoilt: frozenset[int] = frozenset()
    """Clients of which a watched key has changed."""


class _Keys:
    """Runs commands, and notes which keys they change."""

    def __init__(self, state: RedisState) -> None:
        self.held = dict(state.held)
        self.changed: set[str] = set()

    def run(self, words: Words) -> object:
        name, key, *rest = words
        value, life = self.held.get(key, (None, -2))
        match name, *rest:
            case ("GET",):
                return value
            case ("TTL",):
                return life
            case "MGET", *_:
                return [self.run(("GET", one)) for one in words[1:]]
            case "MSET", *_:
                for one, text in zip(words[1::2], words[2::2], strict=True):
                    self._put(one, text.encode(), FOREVER)
                return "OK"
            case "SET", text, *options:
                excluded = "XX" if value is None else "NX"
                if excluded not in options:
                    life = int(options[-1]) if "EX" in options else FOREVER
                    self._put(key, text.encode(), life)
                if "GET" in options:
                    return value
                return None if excluded in options else "OK"
            case "INCR" | "DECR" | "INCRBY", *by:
                total = int(value or 0) + (-1 if name == "DECR" else int(*by or ["1"]))
                self._put(key, b"%d" % total, max(life, FOREVER))
                return total
            case "DEL", *_:
                return sum(self.run(("GETDEL", one)) is not None for one in words[1:])
        return self._change(words, value, life)

    def _change(self, words: Words, value: bytes | None, life: int) -> object:
        """Run a command that does nothing to a key without a value."""
        name, key, *_ = words
        assert name in {"GETDEL", "GETEX", "EXPIRE", "PERSIST"}, f"no model of {words}"
        wanted = FOREVER if "PERSIST" in words else words[-1]
        changes = value is not None and not (wanted == life == FOREVER)
        if value is not None and changes:
            if name == "GETDEL":
                del self.held[key]
                self.changed.add(key)
            else:
                self._put(key, value, int(wanted))
        return value if name.startswith("GET") else int(changes)

    def _put(self, key: str, value: bytes, life: int) -> None:
        self.held[key] = value, life
        self.changed.add(key)


def execute(
    state: RedisState, client: int, call: RaceCall
) -> tuple[RedisState, object]:
    """Return the state of a Redis after a call, and its reply."""
    keys, watches, spoilt = _Keys(state), state.watches, state.spoilt
    reply: object
    if call.is_transaction:
        reply = None if client in spoilt else list(map(keys.run, call.commands))
        watches = frozenset(one for one in watches if one[0] != client)
        spoilt -= {client}
    elif call.commands[0][0] == "WATCH":
        reply = "OK"
        watches |= {(client, key) for key in call.commands[0][1:]}
    else:
        reply = keys.run(call.commands[0])
    spoilt |= {watcher for watcher, key in watches if key in keys.changed}
    return RedisState(frozenset(keys.held.items()), watches, spoilt), reply


def demand_order(clients: Sequence[Sequence[RaceCall]]) -> None:
    """
    Check that calls are linearizable, from keys without values.

    Each call takes effect after the earlier ones of its client, and after all that were
    answered before it was sent.

    :raises AssertionError: if no such order explains all replies.
    """
    first = (0,) * len(clients), RedisState()
    seen, left = {first}, [first]
    while left:
        done, state = left.pop()
        heads = {
            client: calls[done[client]]
            for client, calls in enumerate(clients)
            if done[client] < len(calls)
        }
        if not heads:
            return
        due = min(call.answered for call in heads.values())
        for client, call in heads.items():
            if call.sent > due:
                continue
            later, reply = execute(state, client, call)
            step = (*done[:client], done[client] + 1, *done[client + 1 :]), later
            if reply == call.reply and step not in seen:
                seen.add(step)
                left.append(step)
    furthest = max((done for done, _ in seen), key=lambda done: (sum(done), done))
    lines = [
        f"{'>' if at == furthest[client] else ' '} client {client}, {call}"
        for client, calls in enumerate(clients)
        for at, call in enumerate(calls)
    ]
    head = "no order explains these replies; the longest one ends before the marks"
    raise AssertionError("\n".join([head, *lines]))
