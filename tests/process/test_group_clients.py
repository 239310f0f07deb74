"""The three clients on real machines with groups."""

from __future__ import annotations

from functools import partial
from itertools import count

from tests.support.client.promises import Kind
from tests.support.groups.machines import key_in

from . import clients
from .harness import wait_until
from .machines import RealMachinesCase, own_port

AVOIDED_S = 70.0
"""On a busy machine a probe may be late, and the next one waits for half a minute."""


class GroupClientTests(RealMachinesCase):
    """Two machines with two groups."""

    def test_directly_and_after_a_kill(self) -> None:
        """Each client reaches every process, and goes on at the other machine."""
        with_asyncio, with_twisted = clients.WithAsyncio(), clients.WithTwisted()
        self.addCleanup(with_asyncio.loop.close)
        self.addCleanup(with_twisted.reactor.fireSystemEvent, "shutdown")
        kinds: list[Kind] = [clients.Blocking(), with_asyncio, with_twisted]
        machines = self.machines(2, 2, 2)
        names = [machine.name for machine in machines]
        sessions = {kind: kind.connect(names, timeout_s=20) for kind in kinds}
        keys = {
            kind: [key_in(n, 2, type(kind).__name__) for n in (0, 1)] for kind in kinds
        }
        values = count()
        for kvs in sessions.values():
            self.addCleanup(kvs.close)

        def goes_directly(kind: Kind, *, among: list[str]) -> bool:
            kvs = sessions[kind]
            for key in keys[kind]:
                value = next(values)
                kind.wait(kvs.put(key, value, acks=2))
                self.assertEqual(kind.wait(kvs.get(key)), value)
            name = kvs.node.removeprefix("http://")
            own = {f"http://{own_port(name, group)}" for group in (0, 1)}
            ports = kvs._session.nodes.group_ports[kvs.node]
            idle = [node for node, some in kvs._pool._idle.items() if some]
            used = {node.url for node in idle if ports.is_reached(node.port)}
            return name in among and own <= used

        for kind in kinds:
            look = partial(goes_directly, kind, among=names)
            wait_until("the client goes directly", look, AVOIDED_S)
        machines[0].kill()
        for kind in kinds:
            look = partial(goes_directly, kind, among=names[1:])
            wait_until("the client goes to the other machine", look, AVOIDED_S)
