"""Long lists over HTTP, and the internal keys that no client sees (R42, R43)."""

from __future__ import annotations

import json
from urllib.parse import quote

from tests.support.resp.queues import internal_keys, jobs
from tests.support.web.backup_case import JSON, PROXY, REPLICA, KindCase, line
from tests.support.web.fakes import RawClient, match_of
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.core.keys.rows import RECEIPTS, ROWS
from twisted_kvs.limits.admission import PortState
from twisted_kvs.requests.queues.confirmations import Confirmations
from twisted_kvs.requests.queues.redelivery import RETRY_WINDOW_S
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient
from twisted_kvs.web.messages.names import cursor_of

JOBS = [job.decode() for job in jobs("j", 1200, 10)]


class LongListTests(KindCase):
    """A list with rows."""

    def setUp(self) -> None:
        super().setUp()
        self.ask = self.connect().ask
        self.ask("RPUSH", "q", *JOBS)

    def test_reads(self) -> None:
        """A GET is refused; listings, versions and the feed have only the length."""
        for at in (REPLICA, PROXY):
            for path in ("/kv-store/q", "/v1/raw/q"):
                refused = self.http(at, "GET", path)
                self.assertEqual(refused.status, 413)
                self.assertEqual(refused.headers["kvs-length"], "1200")
                self.assertIn(b"KVS.ELEMENTS KEY list 0", refused.body)
            for state in (
                self.get("/v1/keys", at)["keys"][0],
                self.get("/v1/versions/q", at)["versions"][0],
                self.exported(at, "all=false")["q"],
            ):
                self.assertEqual((state["length"], "value" in state), (1200, False))

    def test_the_longest_list_of_a_get(self) -> None:
        self.ask("LTRIM", "q", 0, 999)
        self.cluster.advance(0.1)
        self.assertEqual(self.get("/kv-store/q")["value"], JOBS[:1000])

    def test_concurrent_pushes(self) -> None:
        """The versions have their own lengths, and that of their merge."""
        self.apart("RPUSH q a", "RPUSH q b")
        found = self.get("/v1/versions/q")
        lengths = [one["length"] for one in (found["merged"], *found["versions"])]
        self.assertEqual(lengths, [1202, 1201, 1201])

    def test_a_batch(self) -> None:
        """A batch replaces lists along with other keys, and wakes a blocked client."""
        worker = self.connect(1)
        worker.send("BLPOP", "new", 0)
        self.cluster.advance(0.1)
        written = self.batch(
            {"key": "q", "kind": "list", "value": JOBS[:500], "ttl": 100},
            {"key": "new", "kind": "list", "value": ["job"], "if_none_match": "*"},
            {"key": "plain", "value": 1},
        )["writes"]
        self.assertEqual(worker.answer(limit_s=0.1), [b"new", b"job"])
        self.assertEqual([one["status"] for one in written], [200, 201, 201])
        etags = [one["etag"] for one in self.get("/v1/keys")["keys"]]
        self.assertEqual(etags, [written[2]["etag"], written[0]["etag"]])
        self.assertEqual(self.get("/kv-store/q")["value"], JOBS[:500])
        self.assertEqual(self.ask("TTL", "q"), 100)

    def test_a_put(self) -> None:
        """A plain value replaces the list, and no element returns."""
        self.http(PROXY, "PUT", "/v1/raw/q", b"plain")
        self.assertEqual(self.http(REPLICA, "GET", "/v1/raw/q").body, b"plain")
        self.http(REPLICA, "DELETE", "/kv-store/q")
        self.assertEqual(self.ask("RPUSH", "q", "x" * 3000), 1)

    def test_pops(self) -> None:
        """A blocking pop does not wait, and what was popped stays away."""
        commands = [["BLPOP", "none", 0], ["BLPOP", "q", 0], ["LPOP", "q"]]
        body = json.dumps({"commands": commands}).encode()
        ran = self.http(PROXY, "POST", "/v1/commands", body, content_type=JSON)
        self.assertEqual(ran.json["results"], [None, ["q", JOBS[0]], JOBS[1]])
        self.cluster.advance(12)
        self.assertEqual(self.ask("LLEN", "q"), 1198)

    def test_parts_of_a_stream_out_of_order(self) -> None:
        """A later line cannot bring older entries."""
        first = line("s", kind="stream", value=[["5-0", ["f", "v"]]])
        second = line("s", kind="stream", value=[["4-0", ["f", "v"]]], offset=1)
        for at in (REPLICA, PROXY):
            answer = self.load(at, first.strip() + b"\n" + second)
            self.assertEqual((answer["at"], answer["code"]), (2, "bad_request"))
            self.assertEqual(self.ask("XLEN", "s"), 1)

    def test_lists_that_have_lost(self) -> None:
        """
        Of the lists that a concurrent write has beaten, a backup restores a short one
        as hidden, and counts a long one as omitted.
        """
        self.apart("RPUSH s a b", "SET s won", f"RPUSH l {'x' * 3000}", "SET l won")
        self.assertEqual(self.exported(PROXY)["l"]["omitted"], 1)
        saved = self.export(PROXY, "all=true&prefix=s")
        self.begin()
        self.load(PROXY, saved)
        state = self.exported(PROXY)["s"]
        self.assertEqual(
            (state["value"], state["hidden"][0]["value"]), ("won", ["a", "b"])
        )

    def test_internal_keys(self) -> None:
        """Rows and receipts are in no listing or count, and no name reaches them."""
        self.patch(Confirmations, "confirm", lambda *_: None)
        self.pause("redelivery")
        since = json.loads(self.export(PROXY).splitlines()[-1])["checkpoint"]
        self.ask("LPOP", "q", 200)
        self.cluster.advance(0.1)
        *_, row, receipt = internal_keys(self.node(REPLICA))
        self.assertEqual((row[0], receipt[0]), (ROWS, RECEIPTS))
        for query in ("all=true", f"all=true&since={quote(since)}", "db=0"):
            self.assertEqual(list(self.exported(PROXY, query)), ["q"])
        self.assertEqual(self.ask("KEYS", "*"), [b"q"])
        self.assertEqual(self.ask("RANDOMKEY"), b"q")
        self.assertEqual(self.ask("DBSIZE"), 1)
        self.assertRegex(str(self.ask("INFO", "keyspace")), r"db0:keys=1,[^:]*$")
        for key in (row, receipt):
            self.assertEqual(self.ask("DEL", key), 0)
            self.assertEqual(self.ask("KEYS", key[0] + "*"), [])
            self.assertEqual(self.get(f"/v1/raw/{quote(key)}")["code"], "bad_request")
            self.assertEqual(
                self.get(f"/v1/versions/{quote(key)}?db=0")["versions"], []
            )
            page = self.get(f"/v1/keys?db=0&after={cursor_of(key[0])}")
            self.assertEqual([one["key"] for one in page["keys"]], ["q"])
        for command in ("KVS.CONFIRM", "KVS.RESTORE"):
            self.assert_refused(self.ask(command, receipt), "unknown command")


class LostAnswerTests(KindCase):
    """A pop whose client leaves before the answer loses nothing."""

    POP = b'{"commands": [["LPOP", "q"]]}'

    def pop_and_leave(self, at: int, **headers: str) -> None:
        """Send a pop, and close the connection at once."""
        clock = self.cluster.clock
        client = RawClient(match_of(self.node(at), clock=clock), clock)
        client.send(b"POST", b"/v1/commands", self.POP, content_type=JSON, **headers)
        client.hang_up()
        self.cluster.advance(0.1)

    def pop(self, at: int, key: str) -> bytes:
        """Return the element that a pop with an Idempotency-Key gets."""
        headers = {"content_type": JSON, "idempotency_key": key}
        ran = self.http(at, "POST", "/v1/commands", self.POP, **headers)
        return str(ran.json["results"][0]).encode()

    def test_the_element_returns(self) -> None:
        """
        A popped element returns within seconds if its client has left, at a replica and
        at a proxy.
        """
        ask = self.connect().ask
        ask("RPUSH", "q", "a", "b")
        for at in (REPLICA, PROXY):
            self.pop_and_leave(at)
            self.assertEqual(ask("LLEN", "q"), 1)
            self.cluster.advance(3)
            self.assertEqual(ask("LRANGE", "q", 0, -1), [b"a", b"b"])

    def test_an_idempotency_key(self) -> None:
        """Only a retry gets the element; it returns when the key is forgotten."""
        ask, pushed = self.connect().ask, jobs("j", 3, 1000)
        ask("RPUSH", "q", *pushed)
        self.pop_and_leave(PROXY, idempotency_key="retried")
        self.pop_and_leave(PROXY, idempotency_key="left")
        self.cluster.advance(RETRY_WINDOW_S - 10)
        self.assertEqual(ask("LLEN", "q"), 1)
        self.assertEqual([self.pop(at, "retried") for at in range(4)], pushed[:1] * 4)
        self.cluster.advance(13)
        self.assertEqual(ask("LRANGE", "q", 0, -1), pushed[1:])
        self.assertEqual(self.pop(PROXY, "left"), pushed[1])
        self.assertEqual(ask("LLEN", "q"), 1)


class MetricsTests(MetricsCase):
    """What operators see of queues."""

    def test_waiting_and_restored(self) -> None:
        """A blocked client counts while it waits, and a pop if it is undone."""
        self.open(1, k=1)
        node = self.node(0)
        port = RedisPort(node, state=PortState(node.settings, node.runtime.clock))
        SimulatedRedisClient(self.cluster, port).send("BLPOP", "q", 0)
        self.cluster.advance(1)
        self.assertEqual(self.samples("kvs_blocked_clients"), {(): 1})
        self.patch(Confirmations, "confirm", lambda *_: None)
        SimulatedRedisClient(self.cluster, port).ask("RPUSH", "q", "job")
        self.cluster.advance(5)
        self.assertEqual(self.samples("kvs_blocked_clients"), {(): 0})
        self.assertEqual(self.samples("kvs_restored_elements_total"), {(): 1})
