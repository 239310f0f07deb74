"""
Drawn histories of a shop and its head office: writes, faults and restores.

A history is a text such as ``"push end=shop elements=2; cut_line"``.  Each
operation names a method of ``Play``, and each argument a parameter of that method.
Every history ends with ``Play.settle``.
"""

from __future__ import annotations

import contextlib  # Trial would take a global ``suppress`` for a list of warnings.
from collections import Counter
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import FailTest, SynchronousTestCase

from tests.links.chain import Chain, Cluster
from tests.selection import slow
from twisted_kvs.commands import list_chunks
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.links import mirrors, queues
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.reports import Choice, Hold, Report
from twisted_kvs.links.ends import mirrors as mirror_end
from twisted_kvs.links.ends import queues as queue_end
from twisted_kvs.links.ends import store
from twisted_kvs.node import Node
from twisted_kvs.requests.feed import watching
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.web.link_api import Resume

LIMITS: dict[Any, dict[str, int]] = {
    mirrors: {"KEYS_MAX": 4, "PAGES_MAX": 3, "LARGE_MAX": 1, "SEEN_MAX": 2},
    mirror_end: {"LARGE_BYTES": 20, "ELEMENTS_MAX": 2, "WRITES_MAX": 3},
    list_chunks: {"ELEMENTS_MAX": 3},
    queues: {"ELEMENTS_MAX": 3},
    queue_end: {"ELEMENTS_MAX": 3},
    store: {"KEYS_MAX": 2, "LISTED_MAX": 3},
    watching: {"PIECE_BYTES": 600},
}
"""With these, a few small keys take the paths of many large ones."""
NAMES = "abcdef"
ITEMS = 7
"""Each write of a collection adds so many new items, so none ever has fewer."""
SETTLE_S = 90
"""Longer than any backoff in a history, and shorter than the checks of an idle link."""


@dataclass
class Flow:
    """The mirror and the queue from one end to the other, and what each may show."""

    source: Cluster
    target: Cluster
    prefixes: tuple[str, str]
    lists: tuple[str, str]
    kinds: tuple[str, str]
    """The kinds of the two rules."""
    deleted: set[str] = field(default_factory=set)
    """The keys that a client has deleted, or given a TTL."""
    shown: dict[Name, set[str]] = field(default_factory=dict)
    """The keys that each node of the target has shown."""
    gone: set[str] = field(default_factory=set)
    """The keys that the mirror has lost, although no client has deleted them."""
    pushed: list[bytes] = field(default_factory=list)
    may_be_lost: list[bytes] = field(default_factory=list)
    """The pushed elements that were not acknowledged, or that a restored source has
    lost."""
    pushed_before_snapshot: int = 0
    """How many pushed elements are older than the source's snapshot."""
    origins: dict[bytes, Name] = field(default_factory=dict)
    """The node at which each unique element was pushed."""
    has_diverged: bool = False
    """Whether a node of the source may have taken pushes without the other's."""
    may_repeat: bool = False
    """Whether a node of the target has been away for ``AWAY_S``."""
    chosen: dict[str, Hold] = field(default_factory=dict)
    """The holds for which an operator has chosen, by their ids."""

    def counted(self, what: str) -> int:
        return sum(getattr(one, what) for one in self.chosen.values())

    def check_node(self, node: Node) -> None:
        """Check what a node of the target shows."""
        names = set()
        for name in NAMES:
            version = node.replica.read(self.prefixes[1] + name, EMPTY_PAYLOAD).version
            if version and version.value:
                names.add(name)
                if part := chunk_of(version.value):
                    items = (
                        part.contents if isinstance(part, SequenceChunk) else part.items
                    )
                    assert len(items) + part.after >= ITEMS, f"a part of {name}: {part}"
        self.gone |= self.shown.get(node.me, set()) - names - self.deleted
        self.shown[node.me] = names
        assert len(self.gone) <= self.counted("deletes"), f"keys lost: {self.gone}"

    def lacking(self) -> str:
        """Return what has not arrived yet."""
        if waiting := self.source.queue(self.lists[0]):
            return f"{self.lists[0]} has {waiting}"
        wanted, found = map(Cluster.contents, (self.source, self.target), self.prefixes)
        return "" if found == wanted else f"{self.prefixes[1]} {found}, not {wanted}"

    def check_queue(self) -> None:
        """Check the elements that have arrived, and go on from these."""
        found = self.target.queue(self.lists[1])
        details = f"{self.lists[1]} has {found}, of {self.pushed}; {self.chosen}"
        repeats = (Counter(found) - Counter(self.pushed)).total()
        lost = (
            Counter(self.pushed) - Counter(self.may_be_lost) - Counter(found)
        ).total()
        assert self.may_repeat or repeats <= self.counted("repeats"), (
            f"repeats: {details}"
        )
        assert lost <= self.counted("lost"), f"lost: {details}"
        orders = [found]
        if self.has_diverged:  # Concurrent pushes have no order in the source itself.
            names = self.source.names
            orders = [[e for e in found if self.origins.get(e) == n] for n in names]
        for order in orders:
            remaining = iter(self.pushed)
            firsts = [one for one in dict.fromkeys(order) if one in self.origins]
            checked = firsts if self.may_repeat or self.counted("repeats") else order
            assert all(one in remaining for one in checked), f"out of order: {details}"
        self.has_diverged = False
        self.pushed, self.may_be_lost, self.gone, self.chosen = found, [], set(), {}


class Play:
    """Runs the operations of a history, and checks the link's promises."""

    def __init__(self, shops: int, offices: int, seed: int) -> None:
        forgetful = Settings(graves_min=1)
        self.chain = chain = Chain(
            shop_nodes=shops,
            office_nodes=offices,
            shop=forgetful,
            office=forgetful,
            seed=seed,
        )
        shop, office = chain.shop, chain.office
        up = ("sale:", "shop7:sale:"), ("orders", "orders"), ("push", "send")
        down = ("price:", "price:"), ("shop7:jobs", "jobs"), ("pull", "receive")
        self._flows = {
            "shop": Flow(shop, office, *up),
            "office": Flow(office, shop, *down),
        }
        """By their source."""
        self._numbers = count(1)
        self._last_node = shop.names[0]
        """The node of the last transaction."""
        self._checked_vv: dict[Node, object] = {}
        self._whole_at = {shop: 0.0, office: 0.0}
        """When each end last had all of its nodes."""
        self._is_partitioned = False
        self._choice: Choice | None = None
        """What the operator chooses; None unless an end has been restored."""
        chain.reach("live")
        chain.on_step = self._check_targets
        self._disks = {end: end.snapshot() for end in (shop, office)}

    def _check_targets(self) -> None:
        now = self.chain.machines.clock.seconds()
        for flow in self._flows.values():
            end, nodes = flow.target, flow.target.nodes()
            is_partitioned = self._is_partitioned and end is self.chain.shop
            if len(nodes) in (0, len(end.names)) and not is_partitioned:
                self._whole_at[end] = now
            flow.may_repeat |= now - self._whole_at[end] > queues.AWAY_S
            for node in nodes:
                if self._checked_vv.get(node) != (vv := node.replica.durable.vv):
                    self._checked_vv[node] = vv
                    flow.check_node(node)

    def _run(self, end: str, *commands: tuple[Any, ...]) -> bool:
        """Run a transaction, at each primary in turn; return whether it succeeded."""
        cluster = self._flows[end].source
        self.chain.advance(1, until=lambda: bool(cluster.primaries()))
        if not (nodes := cluster.primaries()):
            return False
        node = nodes[next(self._numbers) % len(nodes)]
        client, self._last_node = cluster.client(node), node.me
        for words in ("MULTI",), *commands:
            client.ask(*words)
        replies = client.ask("EXEC", limit_s=70)
        return isinstance(replies, list) and not any(
            isinstance(one, RefusedCommand) for one in replies
        )

    # The operations.

    def wait(self, seconds: float) -> None:
        self.chain.advance(seconds)

    def write(self, end: str, key: str, kind: str, how: str = "anew") -> None:
        """Write a key ``anew``, or add ``more`` to it."""
        key, number = self._flows[end].prefixes[0] + key, next(self._numbers)
        items = [f"{number}.{n}" for n in range(ITEMS)]
        pairs = [word for one in items for word in (one, one)]
        commands: dict[str, list[tuple[Any, ...]]] = {
            "text": [("SET", key, number)],
            "counter": [("INCRBY", key, number)],
            "hash": [("HSET", key, *pairs)],
            "set": [("SADD", key, *items)],
            "zset": [("ZADD", key, *pairs)],
            "list": [("RPUSH", key, *items)],
            "stream": [("XADD", key, "*", "n", one) for one in items],
        }
        self._run(end, *[("DEL", key)] * (how == "anew"), *commands[kind])

    def write_all(self, end: str) -> None:
        prefix, number = self._flows[end].prefixes[0], next(self._numbers)
        self._run(end, *[("SET", prefix + name, number) for name in NAMES])

    def delete(self, end: str, key: str) -> None:
        self.expire(end, key, after_ms=0)

    def expire(self, end: str, key: str, after_ms: int) -> None:
        """Give a key a TTL; 0 deletes it."""
        flow = self._flows[end]
        flow.deleted.add(key)
        self._run(end, ("PEXPIRE", flow.prefixes[0] + key, after_ms))

    def push(self, end: str, elements: int, how: str = "new") -> None:
        """Push ``new`` elements, or ones that are all the ``same``."""
        flow, number = self._flows[end], next(self._numbers)
        new = [b"%d.%d" % (number, n) for n in range(elements)]
        new = new if how == "new" else [b"same"] * elements
        flow.pushed += new
        if not self._run(end, ("LPUSH", flow.lists[0], *new)):
            flow.may_be_lost += new
        if how == "new":
            flow.origins |= dict.fromkeys(new, self._last_node)

    def cut_line(self) -> None:
        self.chain.cut_line()

    def heal_line(self) -> None:
        self.chain.heal()

    def delay(self, seconds: float) -> None:
        self.chain.delay_s = seconds

    def lose_answer(self, after_calls: int, late_s: float) -> None:
        """
        Lose the answer of the call after ``after_calls``; its request arrives late.
        """
        numbers = count()

        def loses(call: Call[Any]) -> float | None:
            is_lost = not isinstance(call, Report) and next(numbers) == after_calls
            return late_s if is_lost else None

        self.chain.loses = loses

    def kill(self, end: str, which: str) -> None:
        """Kill the ``primary``, the ``other`` node or ``all``."""
        cluster = self._flows[end].source
        if nodes := cluster.nodes():
            cluster.kill(*{"primary": nodes[:1], "other": nodes[-1:]}.get(which, ()))

    def start(self, end: str, which: str = "all") -> None:
        """Start ``all`` nodes, or only the ``first`` or ``last``."""
        cluster = self._flows[end].source
        names = {"first": cluster.names[:1], "last": cluster.names[-1:]}.get(which)
        is_alone = bool(names) and len(cluster.names) > 1 and not cluster.nodes()
        self._flows[end].has_diverged |= is_alone
        cluster.start(*names or ())

    def crash(self, end: str, which: str) -> None:
        self.kill(end, which)
        self._flows[end].source.start()

    def partition_shop(self) -> None:
        """Partition the shop's nodes, and wait until both are primaries."""
        if len((shop := self.chain.shop).names) > 1:
            self._is_partitioned = self._flows["shop"].has_diverged = True
            self.chain.machines.network.cut(*shop.names)
            self.chain.advance(5, until=lambda: len(shop.primaries()) > 1)

    def heal_shop(self) -> None:
        self._is_partitioned = False
        self.chain.machines.network.heal()

    def second_link(self) -> None:
        self.chain.everywhere = True

    def dial_office(self, node: int) -> None:
        self.chain.dials = node

    def forget(self, end: str, key: str) -> None:
        """Delete a key in an outage, and so many more that the source forgets it."""
        self.cut_line()
        self.delete(end, key)
        self._run(end, *[("SET", f"other:{n}", 1) for n in range(9)])
        self._run(end, *[("DEL", f"other:{n}") for n in range(9)])
        self.wait(5)
        self.heal_line()

    def snapshot(self, end: str) -> None:
        flow = self._flows[end]
        if self._choice is None:
            self._disks[flow.source] = flow.source.snapshot()
            flow.pushed_before_snapshot = len(flow.pushed)

    def restore(self, end: str, what: str, choice: Choice) -> None:
        """Replace an end by its ``snapshot``, or by an ``empty`` one."""
        if self._choice is not None:
            self.settle()
        flow, is_empty = self._flows[end], what == "empty"
        flow.source.restore(None if is_empty else self._disks[flow.source])
        flow.may_be_lost += flow.pushed[
            0 if is_empty else flow.pushed_before_snapshot :
        ]
        self._flows["office" if end == "shop" else "shop"].shown.clear()
        self._choice = choice

    def resume(self) -> None:
        """After a restore: end all faults, and choose when the link holds."""
        if self._choice is not None:
            self._end_faults()
            for _ in range(8):
                self.wait(1)
                if self._choose():
                    break

    def _end_faults(self) -> None:
        chain = self.chain
        chain.loses, chain.everywhere = lambda _: None, False
        self.delay(0.005)
        self.heal_line()
        self.heal_shop()
        for end in chain.shop, chain.office:
            end.start()
        is_calm = chain.advance(
            30, until=lambda: chain.shop.is_calm() and chain.office.is_calm()
        )
        assert is_calm, "the nodes of an end do not find each other"

    def _choose(self) -> bool:
        status = self.chain.status()
        holds = {
            r.rule.kind: r.hold for r in (status.rules if status else ()) if r.hold
        }
        if not (holds and self._choice):
            return False
        for flow in self._flows.values():
            flow.chosen |= {h.id: h for kind, h in holds.items() if kind in flow.kinds}
        asked = Resume({"shop7": [one.id for one in holds.values()]}, self._choice)
        with contextlib.suppress(ConditionFailed):  # The hold has ended meanwhile.
            resuming = ensureDeferred(self.chain.shop.links().resume(asked))
            self.chain.machines.wait(resuming, limit_s=5)
        return True

    def settle(self) -> None:
        """End all faults, choose for a restore's holds, and wait for all data."""
        self._end_faults()
        chain, flows, lacking = self.chain, self._flows.values(), ""
        for _ in range(SETTLE_S):
            self.wait(1)
            self._choose()
            status = chain.status()
            if status is None or status.state != "live" or chain.late:
                lacking = f"the link is not live: {status}"
            elif not (lacking := "".join(map(Flow.lacking, flows))):
                break
        assert not lacking, lacking
        for flow in flows:
            flow.check_queue()
        self._choice = None
        self.snapshot("shop")
        self.snapshot("office")


def operation(names: str, **choices: str) -> st.SearchStrategy[str]:
    """Draw one of some operations, and each of its arguments from some words."""
    arguments = [
        st.sampled_from([f"{parameter}={word}" for word in words.split()])
        for parameter, words in choices.items()
    ]
    return st.tuples(st.sampled_from(names.split()), *arguments).map(" ".join)


END, KEY, NODE = "shop office", "a b c", "primary other all"
KINDS = "text counter hash set zset list stream"
WRITES = st.one_of(
    operation("write", end=END, key=KEY, kind=KINDS, how="anew more"),
    operation("write", end=END, key=KEY, kind="list stream", how="anew more"),
    operation("write_all", end=END),
    operation("expire", end=END, key=KEY, after_ms="0 500 900000"),
    operation("push", end=END, elements="1 2 5", how="new"),
    operation("push", end=END, elements="1 2 5", how="new same"),
)
FAULTS = st.one_of(
    operation("cut_line heal_line"),
    operation("lose_answer", after_calls="0 1 2 3", late_s="0 0.3 2"),
    operation("lose_answer", after_calls="0 1", late_s="0 0.3 2"),
    operation("kill", end=END, which=NODE),
    operation("start", end=END, which="all first last"),
    operation("crash", end=END, which=NODE),
    operation("partition_shop heal_shop second_link"),
    operation("dial_office", node="0 1"),
    operation("delay", seconds="0.005 0.05"),
    operation("forget", end=END, key=KEY),
)
RESTORES = st.one_of(
    operation("snapshot", end=END),
    operation("restore", end=END, what="snapshot empty", choice="continue fill"),
    operation("resume"),
)
WAITS = operation("wait", seconds="0 0.005 0.01 0.02 0.04 0.1 0.6 2")
BLANKS = {
    "end": END,
    "key": KEY,
    "kind": "list hash set zset stream",
    "soon": "0.1 0.15 0.2",
    "calls": "0 1",
    "what": "snapshot empty",
    "choice": "continue fill",
}


def scenarios(*texts: str) -> st.SearchStrategy[str]:
    """
    Draw operations that chance would seldom put together, and fill in their blanks.
    """
    blanks = {name: st.sampled_from(words.split()) for name, words in BLANKS.items()}
    return st.builds(
        str.format_map, st.sampled_from(texts), st.fixed_dictionaries(blanks)
    )


FAULT_SCENARIOS = scenarios(
    # A late request of a mirror arrives after newer writes.
    "lose_answer after_calls=0 late_s=2; write_all end={end}; wait seconds=0.6; "
    "write_all end={end}; wait seconds=2",
    # A late request of a queue arrives after newer pushes.
    "lose_answer after_calls={calls} late_s=2; push end={end} elements=2; "
    "wait seconds=0.6; push end={end} elements=2; wait seconds=2",
    # The source forgets a delete that the target has not seen.
    "write_all end={end}; wait seconds=0.6; forget end={end} key={key}; wait seconds=2",
    # A large value is deleted during its copy.
    "delay seconds=0.05; write end={end} key={key} kind={kind}; wait seconds={soon}; "
    "delete end={end} key={key}; wait seconds=0.6",
    # A large value is replaced during its copy.
    "delay seconds=0.05; write end={end} key={key} kind={kind}; wait seconds={soon}; "
    "write end={end} key={key} kind={kind}",
    # Both sides of a partition in the shop run the link.
    "partition_shop; wait seconds=2; write end=office key={key} kind=list; "
    "push end={end} elements=2; wait seconds=2; heal_shop",
)
RESTORE_SCENARIOS = scenarios(
    # An end loses writes that it has already sent.
    "snapshot end={end}; write_all end={end}; push end={end} elements=2; "
    "wait seconds=2; restore end={end} what={what} choice={choice}; wait seconds=2",
    # An end gets back elements that it has already sent.
    "cut_line; push end={end} elements=2; snapshot end={end}; heal_line; "
    "wait seconds=6; restore end={end} what=snapshot choice={choice}; wait seconds=2",
)


def histories(*kinds: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Draw rounds of writes with a fault, which often meets them under way."""
    faults = st.sampled_from(kinds).flatmap(lambda kind: kind)
    rounds = st.tuples(WRITES, WAITS, WRITES, WAITS, faults, WAITS).map("; ".join)
    return st.lists(rounds, min_size=5, max_size=8).map("; ".join)


def _parsed(word: str) -> object:
    return word if word[0].isalpha() else float(word) if "." in word else int(word)


class HistoryCase(SynchronousTestCase):
    """Tests that play histories, with small limits."""

    def setUp(self) -> None:
        for module, limits in LIMITS.items():
            for name, value in limits.items():
                self.patch(module, name, value)

    def play(
        self, history: str, shops: int = 1, offices: int = 1, seed: int = 0
    ) -> None:
        """Run a history with so many nodes at each end, and settle."""
        play = Play(shops, offices, seed)
        try:
            for name, *words in map(str.split, history.split(";")):
                pairs = (word.split("=") for word in words)
                getattr(play, name)(**{key: _parsed(text) for key, text in pairs})
            play.settle()
        except AssertionError as error:  # For trial, only ``FailTest`` is a failure.
            raise FailTest(error) from error
        self.assertEqual(self.flushLoggedErrors(), [])


class WrittenTests(HistoryCase):
    """Histories that have shown a fault."""

    def test_a_delete_during_a_copy(self) -> None:
        """The link goes on if a large value is deleted between two of its parts."""
        rounds = [
            f"""
            delay seconds=0.05;
            write end={end} key=a kind=list;
            wait seconds={during_the_copy_s};
            delete end={end} key=a;
            wait seconds=2
            """
            for end in ("shop", "office")
            for during_the_copy_s in (0.1, 0.15, 0.2)
        ]
        self.play("; ".join(rounds))

    def test_a_delete_after_a_mixed_copy(self) -> None:
        """The next value of that key does not count as busy, and appears whole."""
        replace_during_the_copy = """
            write end=shop key=a kind=list;
            wait seconds=0.15;
            write end=shop key=a kind=list
        """
        self.play(
            f"""
            delay seconds=0.05;
            {replace_during_the_copy};
            wait seconds=0.4;
            delete end=shop key=a;
            wait seconds=2;
            {replace_during_the_copy}
            """
        )


NODES, SEEDS = st.sampled_from([1, 2]), st.integers(0, 99)
few = settings(max_examples=max(settings().max_examples // 20, 2))
"""Each history starts two clusters, and lets them run for many seconds."""


@slow
class DrawnTests(HistoryCase):
    """Mirrors end equal and never lose a key; elements arrive once and in order."""

    @few
    @given(histories(FAULTS, FAULT_SCENARIOS), NODES, NODES, SEEDS)
    def test_faults(self, history: str, shops: int, offices: int, seed: int) -> None:
        """No cut, crash, partition or second link needs an operator."""
        self.play(history, shops, offices, seed)

    @few
    @given(
        histories(FAULTS, FAULT_SCENARIOS, RESTORES, RESTORE_SCENARIOS),
        NODES,
        NODES,
        SEEDS,
    )
    def test_restores(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Only a choice deletes, repeats or loses, and no more than its hold counts."""
        self.play(history, shops, offices, seed)
