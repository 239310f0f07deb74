"""Hashes, sets and sorted sets in pages over HTTP (R47)."""

from __future__ import annotations

import json
from urllib.parse import quote

from twisted.internet.defer import ensureDeferred

from tests.support.web.backup_case import PROXY, REPLICA, KindCase, line
from twisted_kvs.commands import collection_chunks
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.steps import plan
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.requests.steps.sending import Routing

MEMBERS = sorted(f"m{n}" for n in range(400))
PARTS = b"\n".join(
    line("k", kind="set", value=MEMBERS[at : at + 200], offset=at).strip()
    for at in (0, 200)
)


class PagedTests(KindCase):
    """A set in pages."""

    def setUp(self) -> None:
        super().setUp()
        self.ask = self.connect().ask
        self.ask("SADD", "k", *MEMBERS)
        self.cluster.advance(0.1)

    def test_shown_whole(self) -> None:
        """Up to the limit, no read tells it from a value without pages."""
        [head] = self.node(REPLICA).replica.antichains.durable("k")
        self.assertTrue(is_paged(head.value))
        for at in (REPLICA, PROXY):
            for state in (
                self.get("/kv-store/k", at),
                self.get("/v1/keys", at)["keys"][0],
                self.get("/v1/versions/k", at)["versions"][0],
                self.exported(at)["k"],
            ):
                self.assertEqual((state["value"], state.get("length")), (MEMBERS, None))

    def test_never_shown_in_part(self) -> None:
        """Above it, a GET is refused, and other reads have a length but no value."""
        self.patch(collection_chunks, "ITEMS_MAX", 300)
        for at in (REPLICA, PROXY):
            for path in ("/kv-store/k", "/v1/raw/k"):
                refused = self.http(at, "GET", path)
                self.assertEqual(refused.status, 413)
                self.assertEqual(refused.headers["kvs-length"], "400")
            [state] = self.get("/v1/keys", at)["keys"]
            self.assertEqual((state["length"], "value" in state), (400, False))
        write = {name: state[name] for name in ("key", "kind", "length")}
        self.assertIn("0 of 400 fields", self.batch(write)["msg"])
        self.assertIn("1 of 400 fields", self.batch(write | {"value": ["a"]})["msg"])

    def test_concurrent_additions(self) -> None:
        """The versions have only their lengths; their merge has the members."""
        self.apart("SADD k a", "SADD k b")
        found = self.get("/v1/versions/k")
        self.assertEqual([one["length"] for one in found["versions"]], [401, 401])
        self.assertEqual(found["merged"]["value"], ["a", "b", *MEMBERS])

    def test_pages_after_their_head(self) -> None:
        """The feed shows a value again when a page of an earlier write arrives."""
        injector, late = self.simulation.injector, 2
        injector.cut(0, late)
        injector.cut(late, 1, both=False)
        self.patch(self.node(1).replication.pushes, "speculate", lambda _: None)
        self.ask("SADD", "k", "a")
        self.cluster.advance(0.05)
        call = RedisCall(KEY_COMMANDS[b"SADD"], [b"k", b"b"], 100, database=0)
        adding = plan([call], {}, None)
        here = Routing(needs=adding.needs, ordered=False)
        ensureDeferred(
            self.node(1).step_requests.request([adding], here, EMPTY_PAYLOAD)
        )
        self.cluster.advance(0.05)
        *_, state, end = map(json.loads, self.export(late).splitlines())
        self.assertEqual(state["value"], ["b", *MEMBERS])
        injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        since = f"all=true&since={quote(end['checkpoint'])}"
        self.assertEqual(self.exported(late, since)["k"]["value"], ["a", "b", *MEMBERS])
