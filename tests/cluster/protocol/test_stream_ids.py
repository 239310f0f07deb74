"""R50: no two entries of a stream get the same id."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase


class RemovalTests(RedisCase):
    """Each side of a partition takes itself for the whole cluster."""

    def test_two_nodes_remove_each_other(self) -> None:
        """Their ids differ, also within one millisecond."""
        self.start(2, k=2).injector.partition(0b01)
        for at in range(2):
            self.change_view(at, "remove", self.names[1 - at])
        self.cluster.advance(5)
        lines = [self.connect(at) for at in range(2)]
        for line in lines:
            line.send("XADD", "stream", "*", "field", "value")
        one, other = [line.answer() for line in lines]
        assert isinstance(one, bytes) and isinstance(other, bytes)
        self.assertEqual(one.split(b"-")[0], other.split(b"-")[0])
        self.assertNotEqual(one, other)
