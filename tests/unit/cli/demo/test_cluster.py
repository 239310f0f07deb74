"""The demo and its orders, with fake processes."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import cast

from click.testing import CliRunner
from twisted.internet.defer import Deferred, ensureDeferred, fail, succeed
from twisted.internet.error import ProcessDone, ProcessTerminated
from twisted.internet.interfaces import IProcessTransport
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.demo.children import NodePlan
from twisted_kvs.cli.demo.cluster import STOP_S, Demo, run_demo
from twisted_kvs.cli.demo.plan import (
    SHOPS,
    DemoPlan,
    find_ports,
    is_default_cluster,
    node_plans,
    used_port,
)
from twisted_kvs.cli.demo.welcome import things_to_try, welcome
from twisted_kvs.cli.main import main
from twisted_kvs.client import NoNodeReached
from twisted_kvs.core.errors import (
    BadConfiguration,
    BadRequest,
)


class FakeProcess:
    """A fake process that records its input and its signals."""

    def __init__(self, protocol: ProcessProtocol, pid: int) -> None:
        self.protocol = protocol
        self.pid: int | None = pid
        self.signals: list[str] = []
        self.input: list[bytes] = []
        self.obeys = True
        self.dies = True

    def writeToChild(self, fd: int, line: bytes) -> None:
        self.input.append(line)

    def signalProcess(self, name: str) -> None:
        self.signals.append(name)
        if self.dies and (self.obeys or name == "KILL"):
            self.end(2)

    def end(self, signal: int | None = None, status: int = 0) -> None:
        """End the process."""
        self.pid = None
        reason = (
            ProcessTerminated(exitCode=status, signal=signal, status=None)
            if signal or status
            else ProcessDone(None)
        )
        self.protocol.processEnded(Failure(reason))


class DemoTests(SynchronousTestCase):
    """Starting, controlling and stopping a demo."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.said: list[str] = []
        self.processes: list[FakeProcess] = []
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.plan = DemoPlan(nodes=3, replicas=2, port=8081, directory=self.directory)
        found = find_ports(self.plan, is_free=lambda _: True)
        self.plans = node_plans(found, self.directory)

    def begin(self, *, up: bool = True) -> tuple[Demo, Deferred[int]]:
        """Start a demo; its nodes answer at once if they are ``up``."""

        def spawn(protocol: ProcessProtocol, node: NodePlan) -> IProcessTransport:
            process = FakeProcess(protocol, 100 + len(self.processes))
            self.processes.append(process)
            return cast(IProcessTransport, process)

        def ask(name: str) -> Deferred[object]:
            return succeed({}) if up else fail(NoNodeReached("nothing listens"))

        demo = Demo(
            self.plans,
            reactor=self.clock,
            spawn=spawn,
            ask=ask,
            echo=self.said.append,
            welcome=welcome(
                self.plans, 2, page_port=self.plan.page_port, to_try="to try"
            ),
        )
        return demo, ensureDeferred(demo.run())

    def test_shops(self) -> None:
        """Each node is a cluster of its own, and a shop's name cuts it off."""
        plan = find_ports(replace(self.plan, shops=SHOPS), is_free=lambda _: True)
        self.plans = node_plans(plan, self.directory)
        for node in self.plans:
            self.assertEqual(node.settings["VIEW"], node.name)
        demo, _ = self.begin()
        self.successResultOf(demo.order("cut shop2"))
        self.assertEqual((demo.state["cut"], demo.state["shops"]), ([2], [1, 2]))
        for other in "--sites", "--nodes=5", "--replicas=1":
            result = CliRunner().invoke(main, ["demo", "--shops", other])
            self.assertIn("--shops does not go with", result.output)

    def test_sites(self) -> None:
        """Each site has a replica, and its name cuts it off."""
        plan = find_ports(replace(self.plan, has_sites=True), is_free=lambda _: True)
        self.plans = node_plans(plan, self.directory)
        demo, _ = self.begin()
        self.assertIn("8083  replica  Redis port 8087  boston\n", self.said[0])
        self.assertEqual(self.plans[2].settings["KVS_LOCAL_KEYS"], "london:*,boston:*")
        self.assertIn("-p 8087 -r 20 incr boston:", things_to_try(self.plans, "kvs"))
        self.successResultOf(demo.order("cut london"))
        self.assertEqual(demo.state["cut"], [0, 1])

    def test_welcome(self) -> None:
        """When all nodes answer, the demo prints their addresses and what to try."""
        _, ended = self.begin()
        self.assertNoResult(ended)
        [text] = self.said
        self.assertIn("node 1  127.0.0.1:8082  replica  Redis port 8086\n", text)
        self.assertIn("node 2  127.0.0.1:8083  proxy    Redis port 8087\n", text)
        self.assertIn("http://127.0.0.1:8084/\n", text)
        self.assertIn("\nto try\n", text)

    def test_a_death_is_reported_and_the_others_go_on(self) -> None:
        """The report has the order that starts the node again."""
        demo, ended = self.begin()
        self.processes[1].end(signal=9)
        report = "node 1 is gone: killed by signal 9; start it again with: start 1"
        self.assertEqual(self.said[1:], [report])
        for number in (0, 2):
            self.processes[number].end(status=1)
        self.assertNoResult(ended)
        self.successResultOf(demo.order("start 1"))
        self.assertEqual(demo.state, {"cut": [], "running": [1]})

    def test_cut(self) -> None:
        """Each node learns which ones it cannot reach; a new cut replaces the last."""
        demo, _ = self.begin()
        self.successResultOf(demo.order("cut 2"))
        self.successResultOf(demo.order("cut 2 0"))
        self.assertEqual(demo.state, {"cut": [0, 2], "running": [0, 1, 2]})
        self.successResultOf(demo.order("heal"))
        one, two, three = (plan.name.encode() for plan in self.plans)
        told = [process.input for process in self.processes]
        self.assertEqual(told[0], [b"\n", three + b"\n", two + b"\n", b"\n"])
        self.assertEqual(told[1][1:3], [three + b"\n", one + b" " + three + b"\n"])
        self.assertEqual(told[2][1:3], [one + b" " + two + b"\n", two + b"\n"])

    def test_kill_and_start(self) -> None:
        """A node that is killed and started again is still cut off."""
        demo, ended = self.begin()
        self.successResultOf(demo.order("cut 1"))
        killed = self.successResultOf(demo.order("kill 1"))
        self.assertEqual(self.processes[1].signals, ["KILL"])
        self.assertEqual(demo.state, {"cut": [1], "running": [0, 2]})
        self.successResultOf(demo.order("start 1"))
        self.assertEqual(demo.state, {"cut": [1], "running": [0, 1, 2]})
        self.assertEqual(self.processes[3].input, [b"127.0.0.1:8081 127.0.0.1:8083\n"])
        self.assertEqual(self.said.count(killed), 1)
        self.successResultOf(demo.stop())
        self.assertEqual(self.successResultOf(ended), 0)

    def test_orders_wait_for_those_before(self) -> None:
        """Orders that are pasted together are carried out one after the other."""
        demo, _ = self.begin()
        self.processes[0].dies = False
        demo.order_typed("kill 0")
        demo.order_typed("start 0")
        self.assertEqual(len(self.processes), 3)
        self.processes[0].end(signal=9)
        self.assertEqual(self.said[-1], "node 0 is starting")

    def test_wrong_orders(self) -> None:
        """A wrong order gets one line that says what is expected, and does nothing."""
        demo, _ = self.begin()
        self.processes[0].end(signal=9)
        wrong = (
            "cut",
            "cut x",
            "cut 3",
            "cut 0 1 2",
            "heal 1",
            "kill",
            "-1",
        )
        for text in wrong:
            self.failureResultOf(demo.order(text), BadRequest)
            demo.order_typed(text)
            self.assertIn(f"got {text!r}, expected: cut N", self.said[-1])
            self.assertNotIn("\n", self.said[-1])
        for text, reason in (("kill 0", "0 is not running"), ("start 1", "1 is runn")):
            demo.order_typed(text)
            self.assertIn(reason, self.said[-1])
        self.assertEqual(demo.state, {"cut": [], "running": [1, 2]})
        self.assertEqual(len(self.said), 4 + len(wrong))

    def test_stop(self) -> None:
        """Ctrl-C ends all nodes, and then the demo, with status 0."""
        demo, ended = self.begin()
        self.successResultOf(demo.stop())
        self.assertEqual(self.successResultOf(ended), 0)
        self.assertEqual([p.signals for p in self.processes], [["TERM"]] * 3)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertNotIn("is gone", "\n".join(self.said))

    def test_a_node_that_does_not_stop_is_killed(self) -> None:
        """The demo ends within 5 s and leaves no process."""
        demo, ended = self.begin()
        self.processes[0].obeys = False
        stopped = demo.stop()
        self.clock.pump([0.1] * 10)
        self.assertNoResult(stopped)
        self.clock.advance(STOP_S)
        self.successResultOf(stopped)
        self.assertEqual(self.processes[0].signals, ["TERM", "KILL"])
        self.assertEqual(self.processes[1].signals, ["TERM"])
        self.assertEqual(self.successResultOf(ended), 0)

    def test_a_node_that_does_not_start(self) -> None:
        """The demo shows the end of the node's log, and ends with status 1."""
        _, ended = self.begin(up=False)
        self.assertNoResult(ended)
        self.plans[2].log.write_text("starting\nkvs: K: got 'x'\n")
        self.processes[2].end(status=1)
        self.clock.pump([0.1] * 3)
        self.assertEqual(self.successResultOf(ended), 1)
        self.assertIn("kvs: K: got 'x'", "\n".join(self.said))
        self.assertEqual(self.processes[0].signals, ["TERM"])

    def test_nodes_that_never_answer(self) -> None:
        """The demo gives up after a minute."""
        _, ended = self.begin(up=False)
        self.clock.pump([0.1] * 610)
        self.assertEqual(self.successResultOf(ended), 1)
        self.assertIn("no answer from 127.0.0.1:8081", "\n".join(self.said))

    def test_stopped_while_starting(self) -> None:
        """Ctrl-C also ends a demo whose nodes do not answer yet."""
        demo, ended = self.begin(up=False)
        self.successResultOf(demo.stop())
        self.clock.pump([0.1] * 3)
        self.assertEqual(self.successResultOf(ended), 1)

    def test_plans(self) -> None:
        """Every node gets its own port, data and log, and the view of all."""
        self.assertEqual(
            self.plans[1].settings,
            {
                "K": "2",
                "VIEW": "127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083",
                "IPPORT": "127.0.0.1:8082",
                "KVS_REDIS_LISTEN": "tcp:8086:interface=127.0.0.1",
                "KVS_DATA_DIR": str(self.directory / "8082"),
                "KVS_DRAIN_S": "0",
            },
        )

    def test_things_to_try(self) -> None:
        """The examples fit the number of nodes, and TLS."""
        self.assertEqual(things_to_try(self.plans[:1], "kvs").count(":8081"), 5)
        secured = things_to_try(self.plans, "kvs", "my ca.crt")
        self.assertEqual(secured.count("KVS_CA='my ca.crt' kvs "), 4)
        self.assertIn("curl --cacert 'my ca.crt' https:", secured)
        self.assertIn("redis-cli --tls --cacert 'my ca.crt' -p 8085", secured)
        text = welcome(self.plans[:1], 3, page_port=8082, to_try="")
        self.assertIn("1 nodes are up, 1 of them", text)

    def test_a_taken_port(self) -> None:
        """A port that is in use is found before anything is started."""
        self.assertIsNone(used_port(self.plan, is_free=lambda _: True))
        for port in (8082, 8084):
            taken = used_port(self.plan, is_free=lambda each: each != port)  # noqa: B023 # called at once
            self.assertEqual(taken, port)
        with self.assertRaisesRegex(BadConfiguration, "127.0.0.1:8081; choose"):
            run_demo(
                self.plan,
                echo=self.said.append,
                is_free=lambda _: False,
            )
        self.assertEqual(self.said, [])

    def test_other_ports(self) -> None:
        """If it may move, the demo takes the next free ports, all in a row."""
        plan = replace(self.plan, may_move=True)
        in_use = {8080, 8082, 8090}

        def is_free(port: int) -> bool:
            return port not in in_use

        self.assertEqual(find_ports(plan, is_free=is_free).port, 8083)
        in_use.add(8085)
        self.assertEqual(find_ports(plan, is_free=is_free).port, 8086)
        with self.assertRaises(BadConfiguration):
            find_ports(plan, is_free=lambda _: False)

    def test_only_redis_ports_move(self) -> None:
        """The nodes keep their addresses if a port for Redis clients is in use."""
        for may_move in (False, True):
            plan = replace(self.plan, may_move=may_move)
            found = find_ports(plan, is_free=lambda port: port != 8086)
            self.assertEqual(found, replace(plan, redis_ports=(8085, 8087, 8088)))
        last = find_ports(replace(self.plan, port=65531), is_free=lambda _: True)
        self.assertEqual(last.redis_ports, (65535, 65530, 65529))
        with self.assertRaisesRegex(BadConfiguration, "free for Redis clients"):
            find_ports(self.plan, is_free=range(8081, 8087).__contains__)

    def test_what_kvs_needs(self) -> None:
        """The demo says how kvs finds it, if kvs would ask no node or another one."""
        for port, in_use, wanted in (
            (8081, (), True),
            (8081, (8080,), False),
            (8084, (8082,), False),
            (9001, (), False),
        ):
            plan = replace(self.plan, port=port)
            free = set(range(10_000)).difference(in_use)
            self.assertIs(is_default_cluster(plan, is_free=free.__contains__), wanted)
            text = welcome(self.plans, 2, page_port=8084, to_try="", is_default=wanted)
            line = "  export KVS_NODE=127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083\n"
            self.assertIs(line in text, not wanted)

    def test_ports_that_do_not_exist(self) -> None:
        """A demo that would need ports above 65535 is refused."""
        result = CliRunner().invoke(main, ["demo", "--port=65533"])
        self.assertNotEqual(result.exit_code, 0)
        self.assertIn("no room", result.stderr)
