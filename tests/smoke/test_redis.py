"""Programs that use Redis, on real nodes that are killed."""

from __future__ import annotations

import time

import trustme

from tests.process.asking import get, put
from tests.process.harness import ProcessCase, free_names, start_all, wait_serving
from tests.support.certificates import write_certificate

KILLS = 3
BETWEEN_S = 1.0


class RedisCase(ProcessCase):
    """Three replicas with ports for Redis clients."""

    def setUp(self) -> None:
        super().setUp()
        self.names = free_names(3)
        self.ports = []
        for name in self.names:
            host, port = name.split(":")
            self.ports.append((host, int(port) + 50))
            self.node(
                name,
                K="3",
                VIEW=",".join(self.names),
                KVS_REDIS_LISTEN=f"tcp:{int(port) + 50}:interface={host}",
            )
        start_all(self.nodes)
        for name in self.names:
            wait_serving(name)

    def test_killed_nodes(self) -> None:
        """Clients read their last own write, with one error at most for each kill."""
        from tests.process import redis_programs as programs

        running = [
            program(self.ports)
            for program in (
                programs.PlainCounting,
                programs.CachedCounting,
                programs.SessionCounting,
            )
        ]
        for program in running:
            program.start()
        for turn in range(KILLS):
            time.sleep(BETWEEN_S)
            # The first one that lives serves all of them.
            node = self.nodes[turn % 2]
            node.kill()
            time.sleep(BETWEEN_S)
            node.start()
            node.ready()
            wait_serving(node.name)
        for program in running:
            program.end()
            self.assertEqual(program.lost, [])
            self.assertLessEqual(len(program.errors), KILLS, program.errors)
            self.assertGreater(program.value, 10 * KILLS)

    def test_tls(self) -> None:
        """The port speaks TLS with the node's certificate, or plain text if allowed."""
        from tests.process import redis_programs as programs

        host, port = self.ports[0]
        files = write_certificate(self.directory, trustme.CA(), host)
        # A node of its own, at the place of another.
        self.nodes[0].stop()
        self.nodes[0].settings |= {**files, "KVS_TLS": "allow"}
        self.nodes[0].start()
        self.nodes[0].ready()
        self.assertTrue(programs.ping(host, port, ca=files["KVS_TLS_CA"]))
        self.assertTrue(programs.ping(host, port, ca=None))

    def test_both_ports(self) -> None:
        """Redis clients and HTTP clients see the same keys."""
        from tests.process import redis_programs as programs

        put(self.names[0], "colour", "green")
        changed = programs.change_together(self.ports[0])
        self.assertEqual(changed, [b"green", True, b"red"])
        self.assertEqual(get(self.names[0], "colour").fields["value"], "red")
