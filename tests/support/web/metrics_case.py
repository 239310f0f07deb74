"""Reads the metrics of a simulated node."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.task import Clock

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import RawClient, Received
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.metrics import Traffic
from twisted_kvs.peers.envelope import Signer
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.peers.sockets.certificates import Certificates
from twisted_kvs.service.auth_file import AuthFile
from twisted_kvs.service.group_counts import GroupCounts, PublicPorts
from twisted_kvs.service.turns import TurnProbe
from twisted_kvs.slots import WHOLE
from twisted_kvs.web.operators.activity_api import ActivityApi
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.root import make_port


class MetricsCase(ClusterCase):
    """A cluster, the port of one of its nodes, and the metrics of that node."""

    maxDiff = None
    certificates: Certificates | None = None
    auth_file: AuthFile | None = None

    def open(self, nodes: int = 3, at: int = 0, **tuned: int) -> None:
        """Start a cluster and open a port at one of its nodes."""
        self.start(nodes, **tuned)
        self.port = self.port_of(at)
        self.client_of_port = RawClient.of(self.port)

    def port_of(self, at: int) -> HttpPort:
        """Open a port."""
        self.own_clock = Clock()
        # The CPU time advances with the clock, so the reactor is busy all the time.
        clock = self.own_clock
        node, self.turns = self.node(at), TurnProbe(clock, cpu_s=clock.seconds)
        gate = PeerGate(
            signer=Signer(me=node.me, boot_id=1, keys=[b"key"]),
            codec=Codec(),
            clock=self.cluster.clock,
        )
        self.traffic, self.activity = Traffic(), ActivityApi(node)
        return make_port(
            node,
            gate=gate,
            traffic=(self.traffic, gate.traffic),
            turns=self.turns,
            activity=self.activity,
            counts=GroupCounts(WHOLE, clock, PublicPorts(clock, None).ask),
            certificates=self.certificates,
            auth_file=self.auth_file,
        )

    def ask(
        self,
        method: bytes,
        path: bytes,
        body: bytes | None = None,
        **headers: str | bytes,
    ) -> Received:
        """Ask the port, and let time pass until it has answered."""
        self.client_of_port.send(method, path, body, **headers)
        while (received := self.client_of_port.received()) is None:
            self.cluster.advance(0.001)
        return received

    def samples(self, name: str) -> dict[tuple[str, ...], float]:
        """Read the values of one metric by the values of their labels."""
        answer = self.ask(b"GET", b"/metrics")
        assert answer.status == 200, answer
        families = text_string_to_metric_families(answer.body.decode())
        return {
            tuple(sample.labels.values()): sample.value
            for family in families
            for sample in family.samples
            if sample.name == name
        }

    def value(self, name: str, *labels: str) -> float:
        """Read one value."""
        return self.samples(name)[labels]
