"""
Random commands get the same replies from our nodes as from a real Redis.

``KVS_ORACLE_SEED`` chooses other histories.
``_comparable`` leaves out only what ``docs/reference/redis-compatibility.md`` names as
a difference, or what differs between two runs of Redis.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import pairwise, product
from random import Random
from typing import Any

from tests.process.asking import early_count
from tests.process.harness import TWISTD, free_names
from tests.process.oracle_case import (
    ALL_LONG,
    Line,
    OracleCase,
)
from tests.process.piped_transactions import exchange, pipeline_of
from tests.process.redis_commands import Commands, Words
from tests.process.redis_servers import SEED, Address
from tests.support.resp.libraries import COUNTING
from tests.support.sources import PROJECT
from twisted_kvs.resp.commands import introspection
from twisted_kvs.simulation.world.redis_client import encode_command

HISTORIES, STEPS = 100, 30
_NOT_IN_MULTI = b"WAIT", b"SUBSCRIBE", b"PSUBSCRIBE"
_REWRITE = b"SADD", b"ZADD", b"ZINCRBY", b"SMOVE", b"SPOP", b"APPEND"
"""If they change nothing, WATCH notices them at only one of the two servers."""
_OF_GROUPS = b"XGROUP", b"XREADGROUP", b"XACK", b"XCLAIM", b"XAUTOCLAIM"
"""Only here does WATCH notice them; see ``docs/reference/streams.md``."""
_LAST = (
    "GET {}",
    "HGETALL {}",
    "SMEMBERS {}",
    "ZRANGE {} 0 -1 WITHSCORES",
    "TTL {}",
    "LRANGE {} 0 -1",
    "XRANGE {} - +",
)
REFERENCE = PROJECT / "docs/reference/redis-compatibility.md"
_NO_SHORTCUTS = "from twisted_kvs.requests import door; door.SHORTCUTS = False\n"


def history(rng: Random) -> Iterator[tuple[int, list[Words]]]:
    """Yield pipelines, each with the one of two clients that sends it."""
    commands = Commands(rng)

    def draw(most: int) -> list[Words]:
        return [one for _ in range(rng.randint(0, most)) for one in commands.draw()]

    def transaction() -> list[Words]:
        return [[b"MULTI"], *draw(3), [b"EXEC" if rng.random() < 0.9 else b"DISCARD"]]

    yield 0, [[b"FLUSHALL"], [b"FUNCTION", b"FLUSH"]]
    for client in (0, 1):
        yield client, [commands.fill("HELLO protocol")]
    for _ in range(STEPS):
        client, chance = rng.randrange(2), rng.random()
        if chance < 0.62:
            yield client, commands.draw()
        elif chance < 0.7:
            for _ in range(rng.randrange(2)):
                yield client, [commands.fill("WATCH key")]
                yield 1 - client, [commands.fill("SET key value")]
            yield client, [one for _ in range(6) for one in (*transaction(), *draw(1))]
        elif chance < 0.83:
            yield client, draw(16)
        elif chance < 0.85:
            kind = rng.choice(["", "P"])
            yield client, [commands.fill(f"{kind}SUBSCRIBE channel")]
            yield client, commands.draw()
            yield client, [commands.fill("PING value?")]
            yield client, [commands.fill(f"{kind}UNSUBSCRIBE")]
        else:
            yield client, [commands.fill("WATCH key key*")] * rng.randrange(2)
            differ = _REWRITE + _OF_GROUPS
            yield 1 - client, [one for one in draw(3) if one[0].upper() not in differ]
            queued = draw(8) + [[b"WATCH", b"a"]] * (rng.random() < 0.1)
            end = b"EXEC" if rng.random() < 0.9 else b"DISCARD"
            whole = [[b"MULTI"], *queued, [end]]
            for pipeline in [whole] if rng.random() < 0.7 else [[w] for w in whole]:
                yield client, pipeline
    yield 0, [form.format(key).encode().split() for key in "abc" for form in _LAST]


def _described(line: Line) -> dict[bytes, list[Any]]:
    """Return the arity of each command, and where its keys are."""
    [(_, rows)] = line.ask([[b"COMMAND", b"INFO"]])
    return {row[0][1]: [row[1], *row[3:6]] for _, row in rows}


def _listed(line: Line, *filters: bytes) -> set[str]:
    """Return the names of commands and subcommands."""
    [(_, names)] = line.ask([[b"COMMAND", b"LIST", *filters]])
    return {name.decode().upper().replace("|", " ") for _, name in names}


class OracleTests(OracleCase):
    """Three replicas and a proxy, beside a Redis."""

    def test_same_replies(self) -> None:
        """Each node answers as Redis does, in RESP2, RESP3 and to lines of text."""
        self.compare_all(range(SEED, SEED + HISTORIES), TWISTD)

    def test_long_steps(self) -> None:
        """The same if each step is long, pauses all the time, and is staged (R52)."""
        first = SEED + HISTORIES
        command = "-c", ALL_LONG + TWISTD[1], *TWISTD[2:]
        self.compare_all(range(first, first + HISTORIES // 3), command)

    def test_early_answers(self) -> None:
        """The same if the primary answers before its commit (R55)."""
        first = SEED + 2 * HISTORIES
        seeds = range(first, first + HISTORIES // 3)
        self.compare_all(seeds, TWISTD, KVS_REDIS_COMMIT_MS="50")
        self.assertTrue(any(early_count(node.name) for node in self.nodes))

    def test_shortcuts(self) -> None:
        """The same histories pass with and without shortcuts, at one node and three."""
        first = SEED + 3 * HISTORIES
        for size, switch in product((1, 3), ("", _NO_SHORTCUTS)):
            command = "-c", switch + TWISTD[1], *TWISTD[2:]
            self.compare_all(range(first, first + HISTORIES // 5), command, size)
            self._discard_nodes()

    def compare_all(
        self, seeds: range, command: Sequence[str], size: int = 4, **settings: str
    ) -> None:
        """Run histories at a new cluster."""
        *names, spare = free_names(size + 1)
        redis = self.start_redis(spare)
        nodes = self.start_nodes(names, command, **settings)
        differences = []
        for seed in seeds:
            # All pairs of nodes come in turn.
            first, second = nodes[seed % size], nodes[seed // size % size]
            differences += self.compare(seed, [redis, redis, first, second])
        self.assertEqual(len(differences), 0, "\n\n".join(differences[:5]))

    def test_all_commands(self) -> None:
        """Each command has the arity and keys of Redis, or is refused with a reason."""
        name, spare = free_names(2)
        addresses = self.start_redis(spare), *self.start_nodes([name])
        with ExitStack() as stack:
            redis, node = [stack.enter_context(closing(Line(at))) for at in addresses]
            theirs, ours = _described(redis), _described(node)
            for command in sorted(theirs.keys() - ours.keys()):
                [(_, text)] = node.ask([[command]])
                self.assertIn("is not supported: ", text)
            # Redis describes the keys of these with their subcommands.
            divided = {b"object", b"memory", b"xgroup", b"xinfo"}
            # These have another arity before Redis 7.2.
            newer = {b"zrank", b"zrevrank"}
            for command in sorted(theirs.keys() & ours.keys() - divided - newer):
                self.assertEqual(ours[command], theirs[command], command)
                arity, first, *_ = theirs[command]
                words = [b"2"] * arity[1] if arity[1] > 0 else [b"2"] * 9
                if command == b"bitfield":
                    words[2:] = b"GET u8 0 SET u8 0 1".split()
                if first[1] or command.startswith((b"z", b"sinter", b"eval")):
                    asked = [b"COMMAND", b"GETKEYS", command, *words[1:]]
                    self.assertEqual(node.ask([asked]), redis.ask([asked]), command)
                    asked[1] = b"GETKEYSANDFLAGS"
                    if command != b"watch":  # It has no flag before 7.2.
                        self.assertEqual(node.ask([asked]), redis.ask([asked]), command)

    def test_missing_commands(self) -> None:
        """The reference names exactly the commands and subcommands that nodes lack."""
        theirs, ours = map(_listed, self.beside())
        lacking = theirs - ours | {"CLUSTER MYSHARDID"}  # That is new in 7.2.
        section = REFERENCE.read_text().split("### Missing commands")[1].split("\n#")[0]
        named = set()
        for cell in re.findall(r"^\| (`.*?) \|", section, re.MULTILINE):
            first, *others = names = re.findall("`(.*?)`", cell)
            named |= {f"{first} {x}" for x in others} if " with " in cell else {*names}
        whole = {one for one in lacking if " " not in one}
        self.assertEqual(named, whole | {x for x in lacking if x.split()[0] in ours})

    def test_categories(self) -> None:
        """COMMAND LIST sorts the commands into the categories that Redis does."""
        redis, node = self.beside()
        both = _listed(redis) & _listed(node)
        for category in introspection._CATEGORIES:
            words = b"FILTERBY", b"ACLCAT", category
            self.assertEqual(
                _listed(node, *words) & both, _listed(redis, *words) & both
            )

    def test_places(self) -> None:
        """Searches in a set with pages find the same members at the same distances."""
        (redis, node), rng = self.beside(), Random(SEED)

        def point() -> str:
            return f"{rng.uniform(-180, 180)} {rng.uniform(-85, 85)}"

        texts = ["GEOADD map " + " ".join(f"{point()} {n}" for n in range(5000))]
        for number in range(200):
            one, other = rng.uniform(0, 900), rng.uniform(0, 900)
            shape = rng.choice([f"BYRADIUS {one}", f"BYBOX {one} {other}"])
            centre = f"FROMLONLAT {rng.uniform(-180, 180)} {rng.uniform(-70, 70)}"
            texts += [
                f"GEOSEARCH map {centre} {shape} km ASC WITHDIST WITHHASH WITHCOORD",
                f"GEOSEARCHSTORE found map {centre} {shape} mi STOREDIST",
                "ZRANGE found 0 -1",
                f"GEOHASH map {number}",
            ]
        for words in [text.encode().split() for text in texts]:
            self.assertEqual(node.ask([words]), redis.ask([words]), words[:12])

    def test_piped_transactions(self) -> None:
        """Pipelines of transactions get the same bytes, however they are cut."""
        *names, spare = free_names(5)
        redis, nodes = self.start_redis(spare), self.start_nodes(names)
        for seed in range(SEED, SEED + HISTORIES // 2):
            rng = Random(seed)
            sent = b"".join([encode_command(*words) for words in pipeline_of(rng)])
            cuts = sorted(rng.sample(range(len(sent)), rng.choice([0, 2, 30])))
            pieces = [sent[a:b] for a, b in pairwise([0, *cuts, len(sent)])]
            found, expected = (exchange(at, pieces) for at in (nodes[seed % 4], redis))
            self.assertEqual(
                found.split(b"\n"), expected.split(b"\n"), f"KVS_ORACLE_SEED={seed}"
            )

    def test_variables_of_libraries(self) -> None:
        """Functions find the variables as the last call has left them."""
        calls = "count 0", "collect 0 a", "count 0 3", "peek 0", "collect 0 b"
        pipeline = [[b"FUNCTION", b"LOAD", b"REPLACE", COUNTING.encode()]]
        pipeline += [[b"FCALL", *call.encode().split()] for call in calls * 2]
        redis, node = self.beside()
        self.assertEqual(node.ask(pipeline * 2), redis.ask(pipeline * 2))

    def test_hyperloglogs(self) -> None:
        """Both servers give the same estimates, and read each other's bytes."""
        name, spare = free_names(2)
        addresses = self.start_redis(spare), *self.start_nodes([name])
        rng = Random(SEED)
        with ExitStack() as stack:
            lines = [stack.enter_context(closing(Line(at))) for at in addresses]
            for count in 0, 1, 50, 400, 1000, 5000, 40_000, 40_000:
                elements = [rng.randbytes(rng.randrange(40)) for _ in range(count)]
                adding = [[b"PFADD", b"own", *elements], [b"GET", b"own"]]
                estimates = {
                    reader.ask([[b"SET", b"copy", content], [b"PFCOUNT", b"copy"]])[1]
                    for _, content in [line.ask(adding)[1] for line in lines]
                    for reader in lines
                }
                self.assertEqual([mark for mark, _ in estimates], [":"], estimates)

    def compare(self, seed: int, addresses: list[Address]) -> list[str]:
        """Run a history with two clients of each kind; return where it differs."""
        rng, told = Random(seed), [f"KVS_ORACLE_SEED={seed}"]
        with ExitStack() as stack:
            lines = [stack.enter_context(closing(Line(one))) for one in addresses]
            for client, drawn in history(rng):
                may_wait = lines[client].queued is None and len(drawn) == 1
                pipeline = [
                    words
                    for words in drawn
                    if may_wait or words[0].upper() not in _NOT_IN_MULTI
                ]
                inline = rng.random() < 0.1
                replies = [
                    line.ask(pipeline, inline=inline) for line in lines[client::2]
                ]
                told.append(f"client {client}:")
                for words, expected, found in zip(pipeline, *replies, strict=True):
                    told.append(f"    {words} {found}")
                    if found != expected:
                        return ["\n".join([*told, f"but Redis says {expected}"])]
        return []
