"""The processes of a machine stop together (G3)."""

from __future__ import annotations

from itertools import count

from tests.support.groups.machines import PORT, MachinesCase
from twisted_kvs.slots import SlotRange


class StopTests(MachinesCase):
    """A machine with two groups whose drain is over."""

    def test_a_last_request(self) -> None:
        """A group without clients waits for the requests that a sibling has begun."""
        machine = self.machine(2)
        key = next(key for n in count() if SlotRange(1, 2).has(key := f"key{n}"))
        client = machine.connect(PORT)
        head = f"PUT /kv-store/{key} HTTP/1.0\r\nContent-Length: 5\r\n"
        kind = "Content-Type: application/x-www-form-urlencoded\r\n"
        client.transport.write(f"{head}{kind}\r\nval".encode())
        self.network.flush()
        stopped = [service.stopService() for service in machine.services]
        machine.services = []
        self.network.advance(0.3)
        client.transport.write(b"=v")
        self.network.advance(0.3)
        self.assertEqual(client.reply.status, 201, client.data)
        for one in stopped:
            self.successResultOf(one)
