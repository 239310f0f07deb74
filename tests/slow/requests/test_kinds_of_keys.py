"""
Each path treats each kind of key as the table of rules says.

The owner of keys here has nothing to do with links, so no path may rely on those.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from twisted.internet.defer import ensureDeferred

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from tests.support.web.bulk.bulk_case import TYPE, put, text
from tests.support.web.fakes import RawClient, match_of
from twisted_kvs.core.keys.ownership import KeyOwner, Reservation, Wording
from twisted_kvs.core.messages.options import OwnerOptions, Placement, RequestOptions
from twisted_kvs.core.messages.quotas import Holding, Quota
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Rejected
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.world import cluster
from twisted_kvs.simulation.world.redis_client import RefusedCommand

PRIMARY, REPLICA, PROXY = 0, 1, 3


class Kind(NamedTuple):
    """A key of one kind, and what may happen to it."""

    key: str
    is_written: bool = True
    is_evicted: bool = True
    is_flushed: bool = True


KINDS = (
    Kind("ordered"),
    Kind("local"),
    Kind("id"),
    Kind("majority", is_evicted=False),
    Kind("inbox", is_evicted=False, is_flushed=False),
    Kind("inbox2"),
    Kind("draft:1", is_evicted=False, is_flushed=False),
    Kind("book:1", is_written=False, is_evicted=False, is_flushed=False),
    Kind("draft:final:1", is_written=False, is_evicted=False, is_flushed=False),
)
RECORDS = (
    ("inbox", False, ""),
    ("draft:", True, ""),
    ("draft:final:", True, "is in the archive"),
    ("book:", True, "is in the archive"),
    ("archive:", True, "is in the archive"),
)
COMMANDS = (
    "SET {} 2",
    "SET {} 2 XX",
    "MSET other 2 {} 2",
    "EVAL return(redis.call('SET',ARGV[1],2)) 0 {}",
    "EXPIRE {} 5000",
    "DEL {}",
    "INCR {}",
)


class Archive(KeyOwner):
    """Each record is one reservation, as JSON."""

    records, version_key = "archive:rule:", "archive:version"
    wording = Wording(writes="archives", over_quota="the shelf {name} is full")

    def reservations(self, records: Iterable[bytes | None]) -> Iterator[Reservation]:
        for name, is_prefix, refusal in map(json.loads, filter(None, records)):
            yield Reservation(0, name.encode(), is_prefix, refusal)

    def is_state(self, key: str) -> bool:
        return key.startswith("archive:")


class KindsOfKeysTests(CappedCase):
    """Three replicas and a proxy have a key of each kind."""

    def setUp(self) -> None:
        self.patch(cluster, "LinkOwner", lambda _: Archive())
        self.start_capped(
            "allkeys-lru",
            4,
            redis_local=True,
            local_keys=("local",),
            id_keys=("id",),
            majority_keys=("majority",),
        )
        self.cluster.advance(3)
        self.store_keys()
        records = [
            Write(f"{Archive.records}{number}", json.dumps(record).encode())
            for number, record in enumerate(RECORDS)
        ]
        self.assertEqual(self.as_owner(*records, Write(Archive.version_key, b"0")), "")
        self.cluster.advance(2)

    def store_keys(self) -> None:
        for kind in KINDS:
            if kind.is_written:
                self.assertEqual(self.ask("SET", kind.key, 1), "OK")
            else:
                self.assertEqual(self.as_owner(Write(kind.key, b"1")), "")

    def as_owner(
        self, *writes: Write, leaves_room: bool = False, quota: Quota | None = None
    ) -> str:
        """Write at the proxy; return the error, if any."""
        options = RequestOptions(
            placement=Placement(decided=True),
            owner=OwnerOptions(is_owner=True, leaves_room=leaves_room, quota=quota),
        )

        async def write() -> object:
            return await self.node(PROXY).writes.change(
                Operation.BATCH, writes, EMPTY_PAYLOAD, options, waits=True
            )

        result = self.cluster.wait(ensureDeferred(write()))
        return str(result.error) if isinstance(result, Rejected) else ""

    def status(
        self, at: int, method: bytes, path: str, body: bytes | None, **headers: str
    ) -> int:
        clock = self.cluster.clock
        client = RawClient(match_of(self.node(at), clock=clock), clock)
        client.send(method, path.encode(), body, **headers)
        while (received := client.received()) is None:
            self.cluster.advance(0.01)
        return received.status

    def left(self) -> list[str]:
        return [kind.key for kind in KINDS if self.ask("EXISTS", kind.key)]

    def test_reads(self) -> None:
        keys = [kind.key for kind in KINDS]
        for line in map(self.connect, (PRIMARY, REPLICA, PROXY)):
            self.assertEqual(line.ask("MGET", *keys), [b"1"] * len(keys))
            self.assertEqual({line.ask("GET", key) for key in keys}, {b"1"})

    def test_commands(self) -> None:
        for at in PRIMARY, REPLICA, PROXY:
            line = self.connect(at)
            line.ask("GET", "other")  # A connection's first command takes no shortcut.
            for kind in KINDS:
                for command in COMMANDS:
                    reply = line.ask(*command.format(kind.key).split())
                    case = at, kind.key, command, reply
                    if kind.is_written:
                        self.assertFalse(isinstance(reply, RefusedCommand), case)
                    else:
                        self.assertIn("is in the archive", str(reply), case)
                        self.assertEqual(line.ask("GET", kind.key), b"1", case)

    def test_http_writes(self) -> None:
        for at in PRIMARY, REPLICA, PROXY:
            for kind in KINDS:
                for method, body in (b"DELETE", None), (b"PUT", b"val=2"):
                    status = self.status(at, method, f"/kv-store/{kind.key}", body)
                    expected = (200, 201) if kind.is_written else (403,)
                    self.assertIn(status, expected, (at, kind.key, method))

    def test_bulk_loads(self) -> None:
        """A load writes the owner's keys only if the owner admits that."""
        for admits in False, True:
            self.patch(Archive, "admits_loads", admits)
            for at in PRIMARY, PROXY:
                for kind in KINDS:
                    body = text(put(kind.key, 2))
                    status = self.status(
                        at, b"POST", "/v1/bulk", body, content_type=TYPE
                    )
                    expected = 200 if kind.is_written or admits else 403
                    self.assertEqual(status, expected, (admits, at, kind.key))

    def test_flushes(self) -> None:
        spared = [kind.key for kind in KINDS if not kind.is_flushed]
        for at in PRIMARY, REPLICA, PROXY:
            self.store_keys()
            self.assertEqual(self.connect(at).ask("FLUSHALL"), "OK")
            self.assertEqual(self.left(), spared, at)

    def test_eviction(self) -> None:
        self.fill("page", 150)
        self.cluster.advance(2)
        spared = [kind.key for kind in KINDS if not kind.is_evicted]
        self.assertEqual(self.left(), spared)

    def test_a_restart_keeps_the_reservations(self) -> None:
        self.restart(REPLICA)
        self.assertEqual(
            self.status(REPLICA, b"PUT", "/kv-store/book:1", b"val=2"), 403
        )

    def test_a_reservation_ends_with_its_record(self) -> None:
        self.as_owner(Write(f"{Archive.records}3"), Write(Archive.version_key, b"0"))
        self.cluster.advance(2)
        self.assertEqual(self.ask("SET", "book:1", 2), "OK")

    def test_quota(self) -> None:
        """It limits its holdings, but not the owner's state."""
        quota = Quota("novels", 2500, (Holding("book:", ("book:",)),))
        errors = [
            self.as_owner(Write(key, VALUE.encode()), quota=quota)
            for key in ("book:2", "book:3", "book:4", "archive:index")
        ]
        self.assertEqual(errors, ["", "", "the shelf novels is full", ""])

    def test_room(self) -> None:
        """Reserved keys leave a tenth of the cap to clients."""
        half = b"v" * (CAP * 46 // 100)
        self.assertEqual(self.as_owner(Write("book:2", half), leaves_room=True), "")
        error = self.as_owner(Write("book:3", half), leaves_room=True)
        self.assertIn("archives leave a tenth of the cap", error)
        self.assertEqual(self.as_owner(Write("book:3", half)), "")
