"""``kvs demo`` as a process: orders, its page, and requests through it."""

from __future__ import annotations

import json
import signal
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path

import trustme

from tests.process.asking import HTTPS, TIMEOUT_S, ask, get, put, status
from tests.process.commands import CommandCase
from tests.process.demo import PORTS, DemoProcess, free_port
from tests.process.harness import MIB, STOP_S, is_free, wait_until
from tests.support.certificates import write_certificate


class DemoTests(CommandCase):
    """A demo whose nodes use TLS."""

    def setUp(self) -> None:
        """Start it."""
        super().setUp()
        files = write_certificate(self.directory, trustme.CA())
        self.demo = DemoProcess(self.directory, free_port(PORTS), **files)
        self.addCleanup(self.demo.discard)
        self.demo.ready()
        self.environ = {"KVS_CA": files["KVS_TLS_CA"], "KVS_NODE": self.demo.names[3]}

    def values(self, key: str) -> list[object]:
        """Read a key at each node."""
        answers = [get(HTTPS + name, key) for name in self.demo.names]
        return [answer.fields.get("value") for answer in answers]

    def test_partition(self) -> None:
        """Both sides of a cut accept writes; later all show the same value."""
        self.demo.type_in("cut 0")
        wait_until("the cut", lambda: "network is cut" in self.demo.printed)

        def alone() -> bool:
            alive: list[str] = status(HTTPS + self.demo.names[0])["alive"]
            return alive == self.demo.names[:1]

        wait_until("node 0 believes the others are dead", alone)
        for number, value in enumerate(("red", "blue")):
            self.assertEqual(
                put(HTTPS + self.demo.names[number], "k", value).status, 201
            )
        self.assertEqual(self.values("k"), ["red", "blue", "blue", "blue"])
        self.heal_and_ask_why()

    def heal_and_ask_why(self) -> None:
        """Heal the network; blue must win, and the list of conflicts must say so."""
        self.assertEqual(self.demo.order("heal").status, 200)
        wait_until("all agree", lambda: self.values("k") == ["blue"] * 4)
        # Until then, kvs says that its list may be incomplete.
        proxy = HTTPS + self.demo.names[3]
        wait_until("the proxy reaches all", lambda: len(status(proxy)["alive"]) == 4)
        reason = b'"blue" won over "red"'
        # Later than that, since node 0 may learn first.
        wait_until("all know why", lambda: reason in self.kvs("why", "k"))

    def test_a_value_that_a_node_could_not_show_is_kept(self) -> None:
        """A client finds no value at a proxy that is cut off, and writes one."""
        proxy = HTTPS + self.demo.names[3]
        put(HTTPS + self.demo.names[0], "k", "red")
        wait_until("the proxy has heard of that", lambda: status(proxy)["clock"])
        self.assertEqual(self.demo.order("cut 3").status, 200)
        wait_until("it finds no value", lambda: get(proxy, "k").status == 404)
        self.assertEqual(put(proxy, "k", "blue").status, 201)
        self.heal_and_ask_why()

    def test_kill_and_start(self) -> None:
        """A node that is killed has its data when it is started again."""
        put(HTTPS + self.demo.names[0], "k", "v")
        killed = self.demo.order("kill 0")
        self.assertIn("start 0", killed.fields["msg"])
        state = ask(self.demo.page, "GET", "/order").fields
        self.assertEqual(state, {"cut": [], "running": [1, 2, 3]})
        gone = ask(self.demo.page, "GET", "/nodes/0/kv-store/k")
        self.assertEqual((gone.status, gone.fields["result"]), (502, "error"))
        self.assertEqual(self.demo.order("kill 0").status, 400)
        self.assertEqual(self.demo.order("start 0").status, 200)

        def answers() -> bool:
            found = ask(self.demo.page, "GET", "/nodes/0/kv-store/k")
            return found.fields.get("value") == "v"

        wait_until("node 0 answers", answers)

    def test_requests_are_passed_on(self) -> None:
        """The port passes on method, path, query, headers and body, and streams."""
        page = self.demo.page
        form = {"Content-Type": "application/x-www-form-urlencoded", "KVS-TTL": "60"}
        path = "/nodes/1/kv-store/a%2Fb%20c"
        written = ask(page, "PUT", path, body=b"val=1%2B1", headers=form)
        self.assertEqual((written.status, written.fields["node_id"]), (201, 1))
        session = {"KVS-Causal-Payload": written.fields["causal_payload"]}
        listed = ask(page, "GET", "/nodes/2/v1/keys?prefix=a%2F", headers=session)
        [found] = listed.fields["keys"]
        self.assertEqual((found["key"], found["value"]), ("a/b c", "1+1"))
        self.assertIn("expires", found)

        # The node refuses this before it has all of it.
        refused = ask(page, "POST", "/nodes/1/v1/bulk", body=bytes(4 * MIB))
        self.assertEqual(refused.status, 415)

        connection = HTTPConnection(page, timeout=TIMEOUT_S)
        self.addCleanup(connection.close)
        connection.request("GET", "/nodes/1/v1/watch?prefix=a")
        feed = connection.getresponse()
        for kind in ("reset", "key", "checkpoint"):
            self.assertEqual(json.loads(feed.readline())["type"], kind)
        self.demo.order("kill 1")
        with self.assertRaises(IncompleteRead):
            feed.read()

    def test_signals(self) -> None:
        """A demo stops when its terminal is closed; more signals change nothing."""
        process = self.demo.process
        process.send_signal(signal.SIGHUP)
        wait_until("it stops", lambda: "stopping" in self.demo.printed)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            process.send_signal(number)
        self.assertEqual(process.wait(STOP_S), 0)
        self.assertNotIn("Traceback", self.demo.printed)

    def test_killed(self) -> None:
        """No node outlives a demo that was killed."""
        self.demo.process.kill()
        wait_until("all nodes end", lambda: all(map(is_free, self.demo.names)))
        [*logs] = Path(self.demo.data).glob("*.log")
        wait_until(
            "they end in order",
            lambda: all("loop terminated" in log.read_text() for log in logs),
        )
