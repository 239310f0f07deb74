"""A simulated cluster whose replicas change CRDTs independently."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase


class MergingCase(RedisCase):
    """Three replicas, each of which runs the commands of its own clients."""

    def setUp(self, **tuned: object) -> None:
        self.injector = self.start(3, k=3, redis_local=True, **tuned).injector
        self.cluster.advance(1)

    def ask(self, at: int, command: str) -> object:
        """Send a command on a new connection."""
        line = self.connect(at)
        reply = line.ask(*command.split())
        line.hang_up()
        return reply

    def cut_off(self) -> None:
        """Let the last node reach no other one."""
        self.cluster.advance(0.1)
        self.injector.partition(0b100)
        self.cluster.advance(4)

    def remove(self) -> None:
        self.change_view(0, "remove", self.names[2])

    def take_back(self) -> None:
        """End the partition, and make the last node a member again."""
        self.injector.heal()
        self.injector.readd_removed()
        self.cluster.advance(10)

    def restart_and_count(self, times: int) -> None:
        """Let so many processes of the first node increment."""
        for _ in range(times):
            self.injector.restart(0)
            self.cluster.advance(1)
            self.assertIsInstance(self.ask(0, "INCR k"), int)

    def let_fold(self) -> None:
        """Increment twice, after the time that it takes to retire processes."""
        for _ in range(2):
            self.cluster.advance(15)
            self.ask(0, "INCR k")

    def assert_everywhere(self, command: str, expected: object) -> None:
        """Check what each node has itself."""
        for at in range(3):
            line = self.connect(at)
            line.ask("READONLY")
            self.assertEqual(line.ask(*command.split()), expected, at)
