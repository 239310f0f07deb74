"""Long steps share memory, and long replies need room; here with tiny limits."""

from __future__ import annotations

from tests.support.memory_limits import patch_limits
from tests.support.resp.long_steps import LongStepCase, outcome, send_together
from twisted_kvs.core.reply_room import LONG_REPLY_BYTES

LONG = b"x" * (LONG_REPLY_BYTES + 1)


class SharedMemoryTests(LongStepCase):
    """All long steps of a node have one budget."""

    def test_step_that_does_not_fit_waits_for_the_older_one(self) -> None:
        patch_limits(self, long_steps_bytes=100)
        self.start_long("SET k new", "SLEEP 4")
        send_together(self.lines[1], "INCR other", "SLEEP 1")
        self.cluster.advance(3)
        self.assertIsNone(outcome(self.lines[1]))
        self.cluster.advance(4)
        self.assertEqual(outcome(self.long), ["OK", None])
        self.assertEqual(outcome(self.lines[1]), [1, None])


class ReplyRoomTests(LongStepCase):
    """A key and a list have long values; the last node is a proxy."""

    def setUp(self) -> None:
        super().setUp()
        self.lines[0].ask("SET", "k", LONG)
        self.lines[0].ask("RPUSH", "jobs", LONG)

    def fill(self, at: int, size: int) -> None:
        self.node(at).runtime.reply_room.hold(size)

    def test_without_room_a_command_writes_nothing(self) -> None:
        size = self.node(0).settings.memory.replies_bytes
        self.fill(0, size)
        for line in self.lines[0], self.lines[3]:
            self.assert_refused(line.ask("GETDEL", "k"), "bytes for long replies")
            self.assertEqual(line.ask("STRLEN", "k"), len(LONG))
        self.node(0).runtime.reply_room.release(size)
        self.assertEqual(self.lines[3].ask("GETDEL", "k"), LONG)
        rooms = [self.node(at).runtime.reply_room for at in range(4)]
        self.assertEqual([room.used_bytes for room in rooms], [0] * 4)

    def test_full_proxy_says_whether_the_command_was_executed(self) -> None:
        self.fill(3, 2**40)
        self.assert_refused(self.lines[3].ask("MGET", "k"), "TRYAGAIN")
        self.assert_refused(self.lines[3].ask("GETDEL", "k"), "UNKNOWN")
        self.assertEqual(self.lines[0].ask("EXISTS", "k"), 0)

    def test_full_proxy_loses_no_popped_element(self) -> None:
        self.fill(3, 2**40)
        self.lines[3].send("LPOP", "jobs")
        self.cluster.advance(1)
        self.assertEqual((self.lines[3].received(), self.lines[3].closed), ([], True))
        self.lines[3].hang_up()
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].ask("LLEN", "jobs"), 1)
