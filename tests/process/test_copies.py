"""
Whatever can be stored can be copied, along every way and at any node.

``KVS_COPIES_SEARCH=50`` draws 50 stores with a new seed, and prints that.
``KVS_COPIES_SEED`` repeats it.  A failure names the templates of each key that differs,
so stores are not shrunk.
"""

from __future__ import annotations

import os
import secrets
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path
from subprocess import PIPE, Popen, run
from typing import Any

from hypothesis import HealthCheck, Phase, assume, example, given, seed, settings
from hypothesis import strategies as st

from .drawn_stores import AFTER, BEFORE, DURING, DrawnKey, every_template, stores
from .following_case import READY, FollowingCase, url
from .harness import clean_environment, free_names, start_all, wait_serving, wait_until
from .store_contents import Facts, Server, differences

SEARCH = int(os.environ.get("KVS_COPIES_SEARCH", "0"))
SEED = int(os.environ.get("KVS_COPIES_SEED", secrets.randbits(32) if SEARCH else 0))
COMMAND_S = 300.0
BUSY = b"busy:"
"""Begins the keys that change under a copy that does not follow; these may differ."""
PRIMARY, REPLICA, PROXY = range(3)
roles = st.sampled_from([PROXY, REPLICA, PRIMARY])
damages = st.none() | st.sampled_from(
    ["FLUSHDB", "DEL K", "SET stray W", "EXPIRE K 500000", "RENAME K W"]
)
LIBRARY = (
    b"#!lua name=%b\nredis.register_function{function_name='%b', description='%b', "
    b"flags={'allow-oom', 'no-writes'}, callback=function() return 1 end}"
)
LIBRARIES: dict[int, list[list[str | bytes]]] = {
    BEFORE: [
        ["LOAD", LIBRARY % (b"kept", b"one", "\u20ac".encode())],
        ["LOAD", LIBRARY % (b"deleted", b"two", b"")],
        ["LOAD", LIBRARY % (b"replaced", b"three", b"")],
    ],
    AFTER: [
        ["DELETE", "deleted"],
        ["LOAD", "REPLACE", LIBRARY % (b"replaced", b"two", b"\xff")],
    ],
}


def change_libraries(server: Server, moment: int) -> None:
    """Load and delete the libraries of one moment."""
    replies = server.run(0, [["FUNCTION", *words] for words in LIBRARIES[moment]])
    assert all(isinstance(one, bytes) for one in replies), replies


class Command:
    """A running ``kvs``."""

    def __init__(self, log: Path, node: Server, *words: str, **pipes: Any) -> None:
        self._log, self.words = log, " ".join(words)
        with log.open("wb") as file:
            self.process = Popen(
                [sys.executable, "-m", "twisted_kvs", *words, "--node", node.name],
                cwd=log.parent,
                env=clean_environment({}),
                **{"stdout": file, "stderr": file} | pipes,
            )

    def said(self) -> str:
        """Return what it has printed."""
        return self._log.read_text(errors="replace")

    def has_ended(self) -> bool:
        """Whether the process has ended."""
        return self.process.poll() is not None

    def status(self) -> int:
        """Wait for its end."""
        return self.process.wait(COMMAND_S)


class CopyTests(FollowingCase):
    """Two clusters, each of a primary, a replica and a proxy; and a Redis."""

    def start_cluster(self) -> list[Server]:
        """Return the nodes of a new cluster by their roles."""
        names = free_names(3)
        ports = self.prepare_nodes(names)
        for node in self.nodes[-3:]:
            node.settings["K"] = "2"
        start_all(self.nodes[-3:])
        for name in names[:2]:
            wait_serving(name)
        nodes = [Server(*at, name) for at, name in zip(ports, names, strict=True)]
        [[[_, _, [host, port, *_], *_]]] = nodes[0].run(0, [["CLUSTER", "SLOTS"]])
        return sorted(nodes, key=lambda one: one[:2] != (host.decode(), port))

    def start(self, node: Server, *words: str, **pipes: Any) -> Command:
        """Start ``kvs`` at a node."""
        command = Command(self.directory / secrets.token_hex(8), node, *words, **pipes)
        self.addCleanup(command.process.wait)
        self.addCleanup(command.process.kill)
        return command

    def expect(self, command: Command, status: int = 0, text: str = "") -> None:
        """Wait for a command, and note a wrong status or output."""
        if command.status() != status or text not in command.said():
            ending = f"status {command.status()}, expected {status}"
            self.flaws.append(f"{command.words}: {ending}: {command.said()[-1500:]}")

    def disturb(self, source: Server, command: Command, *statuses: int) -> None:
        """Change twins of the drawn keys until a command ends with a given status."""
        until = time.monotonic() + COMMAND_S
        while not command.has_ended() and time.monotonic() < until:
            key = next(self.turns)
            twin = key._replace(name=BUSY + key.name, word=BUSY + key.word)
            source.run(twin.db, [["DEL", twin.name]])
            for moment in BEFORE, DURING, AFTER:
                source.change([twin], moment)
            time.sleep(0.02)
        self.expect(command, status if (status := command.status()) in statuses else 0)

    def settle(self) -> None:
        """Wait until all replicas have all writes."""
        for node in self.old[:2] + self.new[:2]:
            wait_until("it has caught up", partial(node.http, "/v1/keys?prefix=none"))

    def read(self, server: Server) -> Facts:
        """Return the content of a store."""
        self.settle()
        return wait_until("it is read", lambda: [server.facts()])[0]

    def empty(self, server: Server) -> None:
        """Delete all keys and libraries of a store."""
        self.settle()
        flushes = [["FLUSHALL"], ["FUNCTION", "FLUSH"]]
        wait_until("it is empty", lambda: server.run(0, flushes) == [b"OK"] * 2)
        self.settle()

    def compare(self, way: str, copy: Server, *, is_backup: bool = False) -> None:
        """Note how a copy differs from its source, and delete it."""
        found = differences(self.wanted, self.read(copy), is_backup=is_backup)
        found = {key: x for key, x in found.items() if not key[1].startswith(BUSY)}
        for (db, name), how in list(found.items())[:5]:
            drawn = [key[2:] for key in self.keys if name in (key.name, key.word)]
            self.flaws.append(f"{way}: {name!r:.40} in {db}: {how}; {drawn!r:.900}")
        self.empty(copy)

    @contextmanager
    def following(self, verb: str, node: Server, source: Server) -> Iterator[None]:
        """Change a source under ``--follow``, and check what the command says."""
        target = self.other if source.name else node
        command = self.start(node, verb, "--follow", self.url)
        wait_until(
            "it has begun",
            lambda: (
                command.has_ended()
                or command.said()
                or target.run(0, [["RANDOMKEY"]]) != [None]
            ),
            COMMAND_S,
        )
        source.change(self.keys, DURING)
        wait_until(
            READY, lambda: command.has_ended() or READY in command.said(), COMMAND_S
        )
        yield
        source.change(self.keys, AFTER)
        change_libraries(source, AFTER)
        if self.damage:
            target.run(self.keys[0].db, list(self.keys[0].commands(self.damage)))
        command.process.send_signal(signal.SIGINT)
        command.status()
        self.wanted = self.read(source)
        if self.damage and differences(self.wanted, self.read(target), is_backup=False):
            self.expect(command, 5, "the copy is not exact")
            self.expect(self.start(node, verb, "--verify", self.url), 5)
            command = self.start(node, verb, "--follow", "--replace", self.url)
            wait_until(
                READY, lambda: command.has_ended() or READY in command.said(), COMMAND_S
            )
            command.process.send_signal(signal.SIGINT)
        self.expect(command, 0, "the copy is exact")
        self.expect(
            self.start(node, verb, "--verify", self.url), 0, " 0 differ, 0 keep"
        )
        self.compare(f"{verb} --follow", target)

    @contextmanager
    def piping(self, old: Server, new: Server) -> Iterator[None]:
        """Let ``kvs watch`` feed ``kvs import``, and check the copy."""
        watch = self.start(old, "watch", "--all", stdout=PIPE)
        assert watch.process.stdout is not None
        with watch.process.stdout as pipe:
            load = self.start(new, "import", "--overwrite", "-", stdin=pipe)
        yield

        def has_arrived(count: int) -> bool:
            return load.has_ended() or new.run(2, [["LLEN", "end"]]) == [count]

        # Long lists come last.  The deletion follows all that was sent with this one.
        for count, words in (99, ["RPUSH", "end", *range(99)]), (0, ["DEL", "end"]):
            old.run(2, [words])
            wait_until("the pipe is drained", partial(has_arrived, count), COMMAND_S)
        watch.process.terminate()
        self.expect(watch, -signal.SIGTERM)
        self.expect(load)
        self.compare("watch", new, is_backup=True)

    def copy_cluster(self, writer: Server, old: Server, new: Server) -> None:
        """Send the keys of a cluster along each way."""
        writer.change(self.keys, BEFORE)
        change_libraries(writer, BEFORE)
        with self.piping(old, new):
            first = self.start(old, "export", "--output", "first")
            with self.following("export", old, writer):
                self.expect(first)
        self.disturb(
            writer, self.start(writer, "export", "--since", "first", "-o", "second")
        )
        self.expect(self.start(new, "import", "--overwrite", "first", "second"))
        self.compare("incremental backup", new, is_backup=True)
        self.expect(self.start(old, "export", "--output", "full"))
        self.expect(self.start(new, "import", "--overwrite", "full"))
        self.compare("full backup", new, is_backup=True)
        with (self.directory / "commands").open("w+b") as file:
            self.disturb(
                writer, self.start(old, "export", "--format", "resp", stdout=file)
            )
            file.seek(0)
            words = "redis-cli", "-u", self.url, "--pipe"
            piped = run(words, stdin=file, capture_output=True, check=False)
        self.flaws += [f"redis-cli: {piped.stderr!r:.500}"] if piped.returncode else []
        self.compare("--format resp", self.other)
        self.empty(old)

    def copy_redis(self, new: Server) -> None:
        """Send the keys of a Redis along each way."""
        self.other.change(self.keys, BEFORE)
        change_libraries(self.other, BEFORE)
        with self.following("import", new, self.other):
            pass
        self.disturb(
            self.other, self.start(new, "import", "--overwrite", self.url), 0, 5
        )
        self.compare("import", new)
        self.empty(self.other)

    def test_every_way(self) -> None:
        """A copy equals its source, or its command says that it does not."""
        self.old, self.new = self.start_cluster(), self.start_cluster()
        self.other = Server(*self.server())
        self.url = url(self.other[:2])
        self.flaws: list[str] = []
        if SEARCH:
            print(f"KVS_COPIES_SEARCH={SEARCH} KVS_COPIES_SEED={SEED}", flush=True)

        @seed(SEED)
        @settings(
            max_examples=SEARCH or 1,
            phases=[Phase.generate] if SEARCH else [Phase.explicit, Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @example(every_template(), (PRIMARY, PROXY, REPLICA), None)
        @given(stores, st.tuples(roles, roles, roles), damages)
        def check(
            keys: Sequence[DrawnKey], at: Sequence[int], damage: str | None
        ) -> None:
            # The first examples have one key many times, and cost as much as any.
            assume(len({key.templates[0] for key in keys}) > len(keys) // 3)
            # Hypothesis runs a failed example again, but a race may not recur.
            if not self.flaws:
                self.keys, self.damage, self.turns = keys, damage, cycle(keys)
                self.copy_cluster(self.old[at[0]], self.old[at[1]], self.new[at[2]])
                self.copy_redis(self.new[at[2]])
            self.assertFalse(bool(self.flaws), "\n".join(self.flaws))

        check()
