"""
Checks linearizability: that a single Redis could have given the recorded replies.

The search is that of Wing and Gong, "Testing and verifying concurrent objects" (1993);
it visits each state once.  The model shares no code with the commands of a node, and a
test compares it with a real Redis.

Rule: R30, one order for Redis clients.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

LIFE_S = 10_000_000
"""The unit of TTLs: so large that no clock changes a rounded reply."""
FOREVER = -1
QUERIES = frozenset({"GET", "TTL", "MGET", "EXISTS", "SMEMBERS"})
FLUSHES = "FLUSHDB", "FLUSHALL"
STATES_MAX = 500_000
"""The most states that the search visits; each call without a reply may double them."""
NO_SUCH_KEY = "ERR no such key"
"""The only error reply that the model of Redis gives."""
SUMS_FROM = 1_000_000
"""The number from which the script ``add`` counts.  Values that scripts compute or copy
may be written more than once, so they stay above the unique values of other writes."""
LUA = {
    "release": (
        "if redis.call('GET', KEYS[1]) == ARGV[1] then "
        "return redis.call('DEL', KEYS[1]) end return 0"
    ),
    "add": (
        f"local sum = (redis.call('GET', KEYS[1]) or {SUMS_FROM}) + 1 "
        "redis.call('SET', KEYS[1], sum) return sum"
    ),
    "shift": (
        "local old = redis.call('GET', KEYS[1]) "
        "if old then redis.call('SET', KEYS[2], old) end "
        "redis.call('SET', KEYS[1], ARGV[1]) return old"
    ),
    "slow": "return nil",
    "announce": (
        "redis.call('SET', KEYS[1], ARGV[1]) "
        "return redis.call('PUBLISH', ARGV[2], ARGV[1])"
    ),
}
"""The scripts, by the names that calls use.  The model lacks ``slow`` and
``announce``."""

Words: TypeAlias = tuple[str, ...]
Value: TypeAlias = bytes | frozenset[bytes]


@dataclass(slots=True)
class RaceCall:
    """A Redis command or transaction, with its reply and its times."""

    commands: tuple[Words, ...]
    is_transaction: bool = False
    reply: object = None
    sent: float = math.inf
    """The earliest time at which it may take effect: minus infinity for a read that may
    be stale, infinity if it has not run."""
    answered: float = math.inf
    """Infinity without a reply; then it may or may not have run."""
    is_watched: bool = False
    """Whether it was sent after a WATCH, and so belongs to a write."""

    def __str__(self) -> str:
        text = "; ".join(" ".join(words) for words in self._with_multi())
        return f"{self.sent} to {self.answered}: {text} -> {self.reply!r}"

    def wire(self) -> tuple[Words, ...]:
        """Return the commands to send; the last one gets the call's reply."""
        return tuple(
            (name, LUA[args[0]], *args[1:]) if name == "EVAL" else (name, *args)
            for name, *args in self._with_multi()
        )

    def _with_multi(self) -> tuple[Words, ...]:
        if self.is_transaction:
            return ("MULTI",), *self.commands, ("EXEC",)
        return self.commands


class RedisState(NamedTuple):
    """The state of the model of a single Redis: its keys, and what clients WATCH."""

    entries: frozenset[tuple[str, tuple[Value, int]]] = frozenset()
    """Each key with its value and its TTL."""
    watches: frozenset[tuple[int, str]] = frozenset()
    """Pairs of client and key."""
    dirty: frozenset[int] = frozenset()
    """The clients whose next EXEC fails because a watched key has changed."""


_STORES: dict[str, Callable[..., frozenset[bytes]]] = {
    "SUNIONSTORE": frozenset.union,
    "SINTERSTORE": frozenset.intersection,
    "SDIFFSTORE": frozenset.difference,
}


class _Keys:
    """The keyspace of the model: runs commands, and notes which keys they change."""

    def __init__(self, state: RedisState) -> None:
        self.entries = dict(state.entries)
        self.changed: set[str] = set()

    def run(self, words: Words) -> object:
        if words[0] in FLUSHES:
            self.changed.update(self.entries)
            self.entries.clear()
            return "OK"
        name, key, *arguments = words
        value, ttl = self.entries.get(key, (None, -2))
        match name, *arguments:
            case ("GET",):
                return value
            case ("TTL",):
                return ttl
            case "MGET", *_:
                return [self.run(("GET", one)) for one in words[1:]]
            case "MSET", *_:
                for one, text in zip(words[1::2], words[2::2], strict=True):
                    self._put(one, text.encode(), FOREVER)
                return "OK"
            case "SET", text, *options:
                excluded = "XX" if value is None else "NX"
                if excluded not in options:
                    ttl = int(options[-1]) if "EX" in options else FOREVER
                    self._put(key, text.encode(), ttl)
                if "GET" in options:
                    return value
                return None if excluded in options else "OK"
            case "INCR" | "DECR" | "INCRBY", *by:
                assert not isinstance(value, frozenset)
                total = int(value or 0) + (-1 if name == "DECR" else int(*by or ["1"]))
                self._put(key, b"%d" % total, max(ttl, FOREVER))
                return total
            case "SETBIT" | "APPEND", *_:
                assert not isinstance(value, frozenset)
                reply, changed = _edit_string(value or b"", words)
                self._put(key, changed, max(ttl, FOREVER))
                return reply
            case "DEL", *_:
                return sum(self.run(("GETDEL", one)) is not None for one in words[1:])
            case "EVAL", _, *given:
                return self._script(key, given)
            case "EXISTS" | "MSETNX" | "RENAME" | "RENAMENX" | "COPY", *_:
                return self._run_on_several_keys(words)
            case _ if name.startswith("S"):
                return self._run_on_set(words)
        return self._run_if_exists(words, value, ttl)

    def _script(self, name: str, arguments: Sequence[str]) -> object:
        """Imitate a script of ``LUA`` in Python."""
        key = arguments[0]
        old = self.run(("GET", key))
        assert old is None or isinstance(old, bytes)
        if name == "release":
            return self.run(("DEL", key)) if old == arguments[1].encode() else 0
        if name == "add":
            total = int(old or SUMS_FROM) + 1
            self._put(key, b"%d" % total, FOREVER)
            return total
        assert name == "shift", f"no model of the script {name}"
        if old is not None:
            self._put(arguments[1], old, FOREVER)
        self._put(key, arguments[2].encode(), FOREVER)
        return old

    def _run_on_several_keys(self, words: Words) -> object:
        """Run a command whose result depends on several keys."""
        name, *arguments = words
        if name == "EXISTS":
            return sum(key in self.entries for key in arguments)
        if name == "MSETNX":
            is_free = not self.run(("EXISTS", *arguments[::2]))
            return int(is_free and self.run(("MSET", *arguments)) == "OK")
        source, target, *replace = arguments
        if source not in self.entries:
            return 0 if name == "COPY" else NO_SUCH_KEY
        if target in self.entries and not (name == "RENAME" or replace):
            return 0
        self._put(target, *self.entries[source])
        if name != "COPY":
            self.run(("DEL", source))
        return "OK" if name == "RENAME" else 1

    def _run_on_set(self, words: Words) -> object:
        """Run a set command; sets have no TTL in this model."""
        name, key, *arguments = words
        old = self._members(key)
        match name:
            case "SMEMBERS":
                return sorted(old)
            case "SADD" | "SREM":
                given = frozenset(member.encode() for member in arguments)
                members = old | given if name == "SADD" else old - given
                count = len(members ^ old)
            case "SMOVE":
                removed = self.run(("SREM", key, arguments[1]))
                if removed:
                    self.run(("SADD", *arguments))
                return removed
            case _:
                members = _STORES[name](*map(self._members, arguments))
                count = len(members)
        if members:
            self._put(key, members, FOREVER)
        else:
            self.run(("DEL", key))
        return count

    def _members(self, key: str) -> frozenset[bytes]:
        members, _ = self.entries.get(key, (frozenset(), FOREVER))
        assert not isinstance(members, bytes), f"{key} is no set"
        return members

    def _run_if_exists(self, words: Words, value: Value | None, ttl: int) -> object:
        """Run a command that does nothing to a missing key."""
        name, key, *_ = words
        assert name in {"GETDEL", "GETEX", "EXPIRE", "PERSIST"}, f"no model of {words}"
        new_ttl = FOREVER if "PERSIST" in words else words[-1]
        is_change = value is not None and not (new_ttl == ttl == FOREVER)
        if value is not None and is_change:
            if name == "GETDEL":
                del self.entries[key]
                self.changed.add(key)
            else:
                self._put(key, value, int(new_ttl))
        return value if name.startswith("GET") else int(is_change)

    def _put(self, key: str, value: Value, ttl: int) -> None:
        self.entries[key] = value, ttl
        self.changed.add(key)


def _edit_string(value: bytes, words: Words) -> tuple[int, bytes]:
    """Return the reply to APPEND or SETBIT, and the new value."""
    if words[0] == "APPEND":
        return len(value + words[2].encode()), value + words[2].encode()
    at, bit = divmod(int(words[2]), 8)
    edited, mask = bytearray(value.ljust(at + 1, b"\0")), 0x80 >> bit
    old = edited[at] & mask
    edited[at] += mask * int(words[3]) - old
    return int(old > 0), bytes(edited)


def execute(
    state: RedisState, client: int, call: RaceCall
) -> tuple[RedisState, object]:
    """Run a call on the model of a single Redis; return the new state and the reply."""
    keys, watches, dirty = _Keys(state), state.watches, state.dirty
    reply: object
    if call.is_transaction:
        reply = None if client in dirty else list(map(keys.run, call.commands))
        watches = frozenset(one for one in watches if one[0] != client)
        dirty -= {client}
    elif call.commands[0][0] == "WATCH":
        reply = "OK"
        watches |= {(client, key) for key in call.commands[0][1:]}
    else:
        reply = keys.run(call.commands[0])
    dirty |= {watcher for watcher, key in watches if key in keys.changed}
    return RedisState(frozenset(keys.entries.items()), watches, dirty), reply


def _as_dirty(state: RedisState, client: int) -> RedisState:
    """Return the state as if a key that the client watches, if any, had changed."""
    watchers = {watcher for watcher, _ in state.watches if watcher == client}
    return state._replace(dirty=state.dirty | watchers)


def _next_calls(
    state: RedisState, calls: Mapping[int, RaceCall], *, may_abort: bool
) -> list[tuple[int, RedisState]]:
    """Return each client whose call may take effect next, with the state after it."""
    choices = []
    for client, call in calls.items():
        new_state, reply = execute(state, client, call)
        if may_abort and call.is_transaction and call.reply is None:
            aborted, nil = execute(_as_dirty(state, client), client, call)
            choices += [(client, aborted)] * (nil is None)
        is_unanswered = call.answered == math.inf
        if is_unanswered or reply == call.reply:
            if call.commands[0][0] in QUERIES and not call.is_transaction:
                # Try only this read next: it changes nothing, so no order is lost.
                return [(client, state)]
            choices += [(client, new_state), *[(client, state)] * is_unanswered]
    return choices


def demand_order(
    clients: Sequence[Sequence[RaceCall]], *, may_abort: bool = False
) -> None:
    """
    Check that the calls of Redis clients are linearizable, starting from an empty
    store.

    Each call takes effect after the earlier calls of its client, and after all calls
    that were answered before it was sent.  A call without a reply may take effect at
    any later time, or never.

    :param may_abort: whether EXEC may fail although no watched key has changed.
    :raises AssertionError: if no such order explains all replies.
    """
    clients = [[call for call in calls if call.sent < math.inf] for calls in clients]
    first = (0,) * len(clients), RedisState()
    seen, stack = {first}, [first]
    # Take the minimum: a call without a reply must not hide that its client's next call
    # is due.
    deadlines = [
        [min(call.answered for call in calls[at:]) for at in range(len(calls))]
        for calls in clients
    ]
    while stack:
        done, state = stack.pop()
        pending = {
            client: calls[done[client]]
            for client, calls in enumerate(clients)
            if done[client] < len(calls)
        }
        if not pending:
            return
        assert len(seen) < STATES_MAX, f"no order found in {STATES_MAX} states"
        deadline = min(deadlines[client][done[client]] for client in pending)
        ready = {
            client: call for client, call in pending.items() if call.sent <= deadline
        }
        for client, new_state in _next_calls(state, ready, may_abort=may_abort):
            visit = (*done[:client], done[client] + 1, *done[client + 1 :]), new_state
            if visit not in seen:
                seen.add(visit)
                stack.append(visit)
    furthest = max((done for done, _ in seen), key=lambda done: (sum(done), done))
    lines = [
        f"{'>' if at == furthest[client] else ' '} client {client}, {call}"
        for client, calls in enumerate(clients)
        for at, call in enumerate(calls)
    ]
    headline = "no order explains these replies; the longest one ends before the marks"
    raise AssertionError("\n".join([headline, *lines]))
