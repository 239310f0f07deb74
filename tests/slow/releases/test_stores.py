"""Today's nodes open the stores of released ones, and have all of their data."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.releases.make_store import (
    ANSWERS,
    CACHED,
    MERGED,
    NAMES,
    REPLICAS,
    SPLIT,
    UNDELIVERED,
    parse_command,
    represent,
    summarize,
)
from tests.support.outlines import stored
from tests.support.sources import RELEASES
from tests.support.storage.commits import listed
from tests.support.storage.sqlite.closed_stores import run_sql
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name, covers
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.keys.rows import RECEIPTS, head_of
from twisted_kvs.core.messages.options import NO_OPTIONS
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.versions import Version
from twisted_kvs.limits.admission import PortState
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.service.configuration.options import directory_name
from twisted_kvs.simulation.world.cluster import EPOCH_US, SimulatedCluster
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient
from twisted_kvs.storage.api import STORE_FORMAT
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.migrations import FORMAT_RELEASED
from twisted_kvs.storage.sqlite.thread import CallersThread
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.messages.bodies import format_time

FINGERPRINTS = Secrets((DEFAULT_SECRET,)).fingerprints
CONVERGED_S = 10.0
COMPACTED_S = 60.0


class Opened(SimulatedCluster):
    """Nodes on the stores of a release, at the time when these were written."""

    def __init__(self, release: Path, place: Path, names: Iterable[str]) -> None:
        """Unpack the stores to ``place`` and start some of the nodes."""
        super().__init__(1)
        self.answers: dict[str, Any] = json.loads((release / ANSWERS).read_bytes())
        shutil.unpack_archive(release / "stores.tar.xz", place)
        self.place = place
        self.sites.update(self.answers.get("sites", {}))
        self.stores = {
            name: SqliteStorage(
                place / directory_name(name),
                name=name,
                fingerprints=FINGERPRINTS,
                site=self.sites.get(name, ""),
                thread=CallersThread(),
            )
            for name in map(Name, names)
        }
        # Real stores in place of simulated ones.
        self.disks.update(self.stores)  # type: ignore[arg-type] # used alike
        ended_us = self.answers["ended"] * 1_000_000
        self.skew_us = dict.fromkeys(self.stores, ended_us - EPOCH_US)
        self.start(self.stores, view=map(Name, NAMES))

    def ask(self, name: Name, key: str) -> dict[str, Any]:
        """Ask a node about a key, as the released one was asked."""
        node = self.nodes[name]
        read = self.wait(Answers(node).get(key, EMPTY_PAYLOAD))
        versions = Answers(node).list_entries(
            Operation.VERSIONS, key, EMPTY_PAYLOAD, NO_OPTIONS
        )
        return summarize(json.loads(read.body), json.loads(self.wait(versions).body))

    def ask_redis(self, name: Name, commands: Iterable[str]) -> dict[str, str]:
        """Return a node's reply to each command, as the answers have it."""
        node, replies = self.nodes[name], {}
        state = PortState(node.settings, node.runtime.clock)
        line = SimulatedRedisClient(self, RedisPort(node, state=state))
        for command in commands:
            database, words = parse_command(command)
            line.ask("SELECT", database)
            # A node with a site waits longer for members that it has not heard (R40).
            replies[command] = represent(line.ask(*words, limit_s=5))
        return replies

    def format_of(self, name: Name) -> object:
        """Return the format of a node's store."""
        [(format_,)] = run_sql(self.place / directory_name(name), "PRAGMA user_version")
        return format_


def find_siblings(versions: Iterable[Version]) -> list[Version]:
    """Return the versions that no other one has replaced, each once."""
    found = {version.dot: version for version in versions}.values()
    # The past of a write of a batch has the whole batch, and so the write itself.
    return [
        x for x in found if not any(y is not x and covers(y.past, x.dot) for y in found)
    ]


class ReleasedStoreTests(SynchronousTestCase):
    """For each release in this directory."""

    def open(self, *names: str) -> Iterator[Opened]:
        """Start these nodes on the stores of each release."""
        for answers in sorted(RELEASES.glob(f"*/{ANSWERS}")):
            opened = Opened(answers.parent, Path(self.mktemp()), names)
            yield opened
            for node in opened.nodes.values():
                node.halt()
            for store in opened.stores.values():
                self.successResultOf(store.close())

    def assert_answers(
        self, opened: Opened, name: Name, answers: Mapping[str, Any]
    ) -> None:
        """A node answers about all keys as the released ones did."""
        for key, answer in answers.items():
            now = opened.ask(name, key)
            if "versions" not in answer:  # The release could not list them.
                del now["versions"]
            self.assertEqual(now, answer, key)

    def test_alone(self) -> None:
        """A node has all that it had, and knows the payloads of its clients."""
        for name in map(Name, NAMES):
            for opened in self.open(name):
                node, stored = opened.nodes[name], opened.answers["stores"][name]
                status = msgspec.to_builtins(node.reports.status())
                self.assertEqual({**status, **stored["status"]}, status)
                self.assert_answers(opened, name, stored["keys"])
                early, last = map(node.tokens.decode, stored["payloads"])
                self.assertEqual(node.replica.read("", early).fresh, name in REPLICAS)
                if name in REPLICAS:
                    self.assertTrue(node.replica.read("", last).fresh)

    def test_redis_clients(self) -> None:
        """They get the replies that they got from the release."""
        for name in map(Name, NAMES[:2]):
            for opened in self.open(name):
                replies = opened.answers["stores"][name].get("redis", {})
                self.assertEqual(opened.ask_redis(name, replies), replies)

    def test_evictions_and_receipts(self) -> None:
        """They keep their effect: values stay evicted, and a lost pop is undone."""
        judged = 0
        for opened in self.open(*NAMES):
            if CACHED[0] not in opened.answers["merged"]:
                continue
            judged += 1
            capped, popping, *_ = opened.stores.values()
            for key in CACHED[:2]:
                self.assertTrue(any(one.evicted for one in capped.versions(key)), key)
            length = f"LLEN {UNDELIVERED}"
            stored = [one.key for one in listed(popping.snapshot())]
            receipts = [head_of(key) for key in stored if key.startswith(RECEIPTS)]
            self.assertIn(UNDELIVERED, receipts)
            opened.advance(2 * CONVERGED_S)
            for name in opened.nodes:
                self.assertEqual(opened.ask_redis(name, [length]), {length: "1"})
                self.assertIn(
                    "beside its eviction", opened.ask(name, CACHED[0])["value"]
                )
                self.assertNotIn("value", opened.ask(name, CACHED[1]))
                self.assertIn("value", opened.ask(name, CACHED[-1]))
        self.assertGreater(judged, 0)

    def test_a_release_was_skipped(self) -> None:
        """A node that hears no member leaves its store to the last release."""
        name = Name(NAMES[0])
        for opened in self.open(name):
            membership = opened.nodes[name].replica.membership
            before = membership.durable.protocol
            self.assertEqual(opened.ask_redis(name, ["SET k v"]), {"SET k v": "'OK'"})
            opened.advance(CONVERGED_S)
            after = opened.format_of(name), membership.durable.protocol
            self.assertEqual(after, (FORMAT_RELEASED, before))

    def test_together(self) -> None:
        """Nodes agree on the latest writes, and what was deleted does not return."""
        for opened in self.open(*NAMES):
            merged, stores = opened.answers["merged"], opened.stores.values()
            siblings = {
                key: find_siblings(x for store in stores for x in stored(store, key))
                for key in merged
            }
            opened.advance(CONVERGED_S)
            for name in opened.nodes:
                self.assert_winners(opened, name, siblings)
                self.assert_continued(opened, name)
            opened.advance(COMPACTED_S)
            for name in opened.nodes:
                self.assert_answers(opened, name, merged)
                replies = opened.answers.get("merged_redis", {})
                self.assertEqual(opened.ask_redis(name, replies), replies)
                self.assertEqual(opened.nodes[name].protocol.agreed, PROTOCOL_VERSION)
                self.assertEqual(opened.format_of(name), STORE_FORMAT)

    def assert_winners(
        self, opened: Opened, name: Name, siblings: Mapping[str, list[Version]]
    ) -> None:
        """A node shows the latest of these versions, and keeps the others."""
        for key, versions in siblings.items():
            winner = max(versions, key=lambda version: version.ts, default=None)
            now = opened.ask(name, key)
            if winner is None or winner.is_over(opened.wall_us(name)):
                self.assertNotIn("value", now, key)
                continue
            self.assertEqual(now["timestamp"], format_time(winner.ts), key)
            if key.startswith((MERGED[0], SPLIT[0])):
                self.assertEqual(len(now["versions"]), len(versions), key)

    def assert_continued(self, opened: Opened, name: Name) -> None:
        """Clients of the released nodes go on at this one, which lacks nothing."""
        client = opened.client()
        for store in opened.answers["stores"].values():
            for payload in store["payloads"]:
                client.token = payload
                self.assertIsNotNone(client.get(name, "plain/3"))
                self.assertFalse(client.stale)
