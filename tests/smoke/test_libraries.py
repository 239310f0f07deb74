"""Running nodes answer clients through Klein, and gossip through treq."""

from __future__ import annotations

from tests.process.asking import ask, get, put
from tests.process.harness import (
    TWISTD,
    NodeProcess,
    ProcessCase,
    free_names,
    patiently,
    start_all,
    wait_serving,
    wait_until,
)
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.peers.envelope import peer_path

NOTING_CALLS = ("-m", "tests.process.programs.noting_calls", *TWISTD[2:])


def wait_for_calls(node: NodeProcess, *calls: str, since: int = 0) -> None:
    """Wait until a node has logged each call, after the first ``since`` characters."""
    wait_until(
        f"{node.name} calls {', '.join(calls)}",
        lambda: all(call in node.log_text[since:] for call in calls),
    )


class LibraryTests(ProcessCase):
    """Two replicas that log their calls of the libraries."""

    def setUp(self) -> None:
        super().setUp()
        names = free_names(2)
        start_all(
            self.node(name, command=NOTING_CALLS, K="2", VIEW=",".join(names))
            for name in names
        )
        for name in names:
            wait_serving(name)

    def test_klein_answers_clients(self) -> None:
        """Klein executes each PUT and GET, and its resource renders other routes."""
        for number in range(10):
            writer, reader = self.nodes[number % 2], self.nodes[1 - number % 2]
            key = f"key{number}"
            written = patiently(put, writer.name, key, "value")
            read = patiently(get, reader.name, key, written.payload)
            self.assertEqual(read.fields["value"], "value")
            wait_for_calls(writer, f"Klein.execute_endpoint(PUT /kv-store/{key})")
            wait_for_calls(reader, f"Klein.execute_endpoint(GET /kv-store/{key})")
        node = self.nodes[0]
        for path in "/kvs/status", "/kv-store/get_all_replicas":
            self.assertEqual(patiently(ask, node.name, "GET", path).status, 200)
            wait_for_calls(node, f"KleinResource.render(GET {path})")

    def test_treq_carries_gossip(self) -> None:
        """An idle node keeps asking its peer, and Twisted delivers the answers."""
        path = peer_path(PROTOCOL_VERSION)
        for node, peer in [self.nodes, self.nodes[::-1]] * 2:
            wait_for_calls(
                node,
                f"HTTPClient.request(POST http://{peer.name}{path})",
                f"Agent.request(http://{peer.name}{path})",
                f"HTTP11ClientProtocol.request({path})",
                "Response.deliverBody()",
                since=len(node.log_text),
            )
