"""
No command stalls the other clients, whatever its words or its reply (R52).

All limits are divided by ``SCALE``.  Work is counted in function calls, and a *stall*
is the most work between two points at which the node may turn to other clients.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from itertools import islice
from types import FrameType

from twisted.trial.unittest import SynchronousTestCase

from tests.support.resp.largest_inputs import FORMS, LARGE, expand
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import command, meter
from twisted_kvs.commands.command import Trait
from twisted_kvs.commands.families import geo, items
from twisted_kvs.commands.keyspace import keyspace
from twisted_kvs.commands.scripts.extras import EXTRAS
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.core.causality import Name
from twisted_kvs.core.crdt.contents import Items
from twisted_kvs.core.settings import PageSize, Settings
from twisted_kvs.replication.compaction import row_sweeper
from twisted_kvs.requests.session import steps as session_steps
from twisted_kvs.requests.write import long_writes
from twisted_kvs.resp import client, wire
from twisted_kvs.resp.commands import multi
from twisted_kvs.resp.commands.introspection import SUBCOMMANDS
from twisted_kvs.resp.commands.table import COMMANDS
from twisted_kvs.resp.running import interpreter, pipeline
from twisted_kvs.resp.subscriptions import tracking
from twisted_kvs.runtime.slices import Slices
from twisted_kvs.runtime.turn_budget import TurnBudget
from twisted_kvs.simulation.world.clocks import ProcessClock
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.log import SimulatedLog
from twisted_kvs.simulation.world.redis_client import encode_command

SCALE = 800
WORDS = command.ARGUMENTS_MAX // SCALE
CALLS_MAX = 6 * WORDS
"""At full size, these are six million calls, or about half a second."""
HUGE = b"1" * (Settings().body_bytes_max // SCALE)
_LIMITS = {
    command: "ARGUMENTS_MAX UNPAUSED_ARGUMENTS_MAX FEW_ARGUMENTS_MAX",
    meter: "SHORT_US_MAX NOTICE_US STEP_US_MAX",
    items: "ITEMS_MAX",
    session_steps: "LONG_REPLY_BYTES",
    long_writes: "APPLIED_MAX",
    client: "MANY_WORDS",
    interpreter: "MANY_WORDS",
    pipeline: "MANY_WORDS",
    multi: "_CHECKED_WORDS_MAX",
    wire: "_ITEMS_MAX",
    tracking: "READ_MAX",
}
_CALL = b"return redis.pcall(unpack(ARGV))"
_TURNS = (
    ProcessClock.run_due,
    TurnBudget.has_time,
    Slices.wait_for_time,
    ProcessClock.seconds,
)
_TURN_CODES = {id(one.__code__) for one in _TURNS}


def name_of(form: str) -> bytes:
    """Return the name of a form's command, as the tables have it."""
    return form.split(maxsplit=1)[0].upper().encode()


class StallCounter:
    """A profiler that finds the longest stall."""

    def __init__(self) -> None:
        self.longest = self._calls = 0

    def count(self, frame: FrameType, event: str, arg: object) -> None:
        if event == "c_call":
            self._calls += 1
        elif event == "call":
            self._calls += 1
            if id(frame.f_code) in _TURN_CODES and _ends_stall(frame):
                self.longest, self._calls = max(self.longest, self._calls), 0


def _ends_stall(frame: FrameType) -> bool:
    # ``pause`` can end a slice only when it reads the clock.
    return frame.f_code is not ProcessClock.seconds.__code__ or (
        frame.f_back is not None and frame.f_back.f_code is Slices.pause.__code__
    )


def _split_early(items: Items) -> tuple[Items, Items]:
    """Divide items as ``split_items`` does, but after 150."""
    pairs = iter(items.items())
    return dict(islice(pairs, 150)), dict(pairs)


class CoverageTests(SynchronousTestCase):
    """No command is forgotten."""

    def test_each_command_has_a_form(self) -> None:
        """
        Each command and subcommand has a form.  The form of a command without a fixed
        arity repeats words.
        """
        self.assertEqual({*map(name_of, FORMS)}, COMMANDS.keys() | EXTRAS.keys())
        repeating = {name_of(form) for form in FORMS if "<" in form}
        open_ended = {name for name, one in COMMANDS.items() if one.arity < 0}
        self.assertEqual(open_ended - repeating, set())
        named = {tuple(re.findall(r"[\w-]+", form)[:2]) for form in FORMS}
        known = {(x, one) for x, some in SUBCOMMANDS.items() for one in some.split()}
        self.assertEqual(known - named, set())


class StallTests(RedisCase):
    """All forms of all commands, at a primary and a proxy."""

    def setUp(self) -> None:
        for module, names in _LIMITS.items():
            for name in names.split():
                self.patch(module, name, getattr(module, name) // SCALE)
        # These would fall below one page or one item.
        self.patch(keyspace, "split_items", _split_early)
        self.patch(geo, "_AT_ONCE", 10)
        self.patch(row_sweeper, "SLICE_ROWS", 10)
        self.patch(SimulatedDisk, "_write", _unprofiled(SimulatedDisk._write))
        self.patch(SimulatedLog, "_write", _unprofiled(SimulatedLog._write))
        # No ``Simulation``: its checkers would count as work, and so would compaction.
        settings = Settings(page_size=PageSize(summarized=2), compacts=False)
        self.cluster = SimulatedCluster(0, k=1, settings=settings)
        self.names, self.ports = [Name("a:1"), Name("b:1")], {}
        self.cluster.start(self.names)
        self.cluster.advance(2)
        self.line, self.changed = self.connect(), set(LARGE)
        self.stalls: dict[str, int] = {}

    def prepare(self, form: str, size: int) -> None:
        """Create the keys of a form anew, if a command may have changed them."""
        named = LARGE.keys() & re.findall(r"\w+", form)
        self.line.ask("DEL", "new", *self.changed & named, limit_s=30)
        for key in sorted(self.changed & named):
            for creation in LARGE[key]:
                reply = self.line.ask(*expand(creation, size), limit_s=30)
                self.assertNotIsInstance(reply, Exception)
        self.changed -= named
        if COMMANDS[name_of(form)].writes or form.startswith("flush"):
            self.changed |= named or LARGE.keys()

    def measure(self, form: str, *commands: list[bytes], at: int = 0) -> None:
        """Run commands; count from the end of the last one until its reply."""
        line, counter = self.connect(at), StallCounter()
        for words in commands[:-1]:
            line.ask(*words)
        data = encode_command(*commands[-1])
        line.write(data[:-1])
        sys.setprofile(counter.count)
        try:
            line.write(data[-1:])
            has_reply = self.cluster.advance(30, until=line.is_readable)
            self.node(at).runtime.turn.has_time()  # Ends the last stall.
        finally:
            sys.setprofile(None)
        self.assertTrue(has_reply, form)
        self.assertNotIn(b"internal error", line.transport.value(), form)
        line.hang_up()
        if counter.longest > CALLS_MAX:
            self.stalls[form] = counter.longest

    def largest(self, form: str) -> list[bytes]:
        self.prepare(form, WORDS)
        # A script takes three arguments itself.
        return expand(form, min(COMMANDS[name_of(form)].arguments_max, WORDS - 3))

    def test_forwarded(self) -> None:
        """The most words and the longest reply stall neither proxy nor primary."""
        for form in FORMS:
            self.measure(form, self.largest(form), at=1)
        self.assertEqual(self.stalls, {})

    def test_transaction_and_script(self) -> None:
        """No command stalls others from a transaction, or from a script within one."""
        for form in FORMS:
            words, entry = self.largest(form), KEY_COMMANDS.get(name_of(form))
            if entry and Trait.NO_SCRIPT not in entry.traits:
                words = [b"EVAL", _CALL, b"0", *words]
            self.measure(form, [b"MULTI"], words, [b"EXEC"])
        self.assertEqual(self.stalls, {})

    def test_tracking_client(self) -> None:
        """A client with a cache stalls no other client when it reads many keys."""
        for form in "mget <k%>", "sunion <k%>", "eval_ro return(KEYS) % <k%>":
            self.measure(form, b"CLIENT TRACKING on".split(), self.largest(form))
        self.assertEqual(self.stalls, {})

    def test_huge_word(self) -> None:
        """Any one argument may have all the bytes of a command."""
        for form in FORMS:
            self.prepare(form, 4)
            words = expand(form, 0)
            for at in range(1, len(words)):
                self.measure(f"{form}: {at}", [*words[:at], HUGE, *words[at + 1 :]])
        self.assertEqual(self.stalls, {})

    def test_huge_element_of_hyperloglog(self) -> None:
        """The loop of the hash calls no function, so the test counts its pauses."""
        pauses: list[float] = []
        self.patch(Slices, "pause", lambda _, us: pauses.append(us))
        self.assertEqual(self.line.ask("PFADD", "new", HUGE), 1)
        self.assertGreater(len(pauses), len(HUGE) // 100)


def _unprofiled(work: Callable[..., None]) -> Callable[..., None]:
    """Return a function whose work does not count, since another thread does it."""

    def run(*arguments: object) -> None:
        profiler = sys.getprofile()
        sys.setprofile(None)
        work(*arguments)
        sys.setprofile(profiler)

    return run


class LimitTests(OneNodeCase):
    """What a client sees at a limit."""

    def test_too_many_arguments(self) -> None:
        """The error names the limit, and spoils a transaction."""
        names = [b"k"] * 10_000
        self.assertEqual(self.ask("SCRIPT", "EXISTS", *names[1:]), [0] * 9999)
        self.assert_refused(self.ask("SCRIPT", "EXISTS", *names), "of SCRIPT is 10000")
        self.ask("MULTI")
        self.assert_refused(self.ask("BLPOP", *names, 0), "of BLPOP is 10000")
        self.assert_refused(self.ask("EXEC"), "EXECABORT")

    def test_letters_of_events(self) -> None:
        """A long value of ``notify-keyspace-events`` is not expanded."""
        reply = self.ask("CONFIG", "SET", "notify-keyspace-events", "A" * 101)
        self.assert_refused(reply, "100 letters")

    def test_too_many_keys_to_track(self) -> None:
        """The client learns that it may cache none of them."""
        self.patch(tracking, "READ_MAX", 2)
        self.ask("HELLO", 3)
        self.ask("CLIENT", "TRACKING", "on")
        self.assertEqual(self.ask("EXISTS", "a", "b"), 0)
        self.line.send("EXISTS", "a", "b", "c")
        self.cluster.advance(0.1)
        self.assertEqual(self.line.received(), [0, [b"invalidate", None]])

    def test_items_in_two_parts(self) -> None:
        """A command that writes more items than fit one piece has its usual effect."""
        self.patch(keyspace, "split_items", _split_early)
        self.ask("SADD", "a", 0, 200)
        self.assertEqual(self.ask("SADD", "a", *range(300)), 298)
        self.ask("EXPIRE", "a", 100)
        self.ask("SET", "b", "old")
        self.assert_replies(("COPY a b REPLACE", 1), ("TTL b", 100), ("SADD b new", 1))
        self.assert_replies(("SINTERSTORE b a b", 300), ("TTL b", -1), ("SCARD b", 300))
        self.assertEqual(self.ask("SMISMEMBER", "b", *range(300)), [1] * 300)

    def test_command_docs(self) -> None:
        """redis-cli shows its own help only if COMMAND DOCS is an error."""
        self.assert_refused(self.ask("COMMAND", "DOCS"), "no texts")
