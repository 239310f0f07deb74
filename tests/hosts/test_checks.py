"""The checkers of recorded histories: they see what is wrong, and nothing else."""

from __future__ import annotations

from pathlib import Path

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from .checks import SETTLES_S, check_file
from .history import Answered, Began, History, read_history
from .written_history import FIRST, NODES, NOTHING, SECOND, WrittenHistory


class CheckCase(SynchronousTestCase):
    """A test with a history that is made up."""

    def setUp(self) -> None:
        """Begin one."""
        self.written = WrittenHistory()

    def assert_broken(self, *promises: str) -> None:
        """Just these promises were broken."""
        self.assertEqual(self.written.broken(), [*promises])


class SessionTests(CheckCase):
    """What a client has a right to."""

    def test_a_good_history_breaks_nothing(self) -> None:
        """The checkers accept correct reads, overwrites and concurrent writes."""
        written = self.written
        one = written.put(FIRST, 1, "one")
        read = written.get(one, at=1)
        two = written.put(SECOND, 1, "two", given=read)
        written.get(two, given=one)
        three = written.put(FIRST, 2, "three", past={FIRST: 1})
        later = written.put(SECOND, 2, "four", given=two)
        # A read names both siblings, and shows the later.
        written.settle(written.get(later, given=three))
        self.assert_broken()

    def test_a_payload_names_only_writes_of_its_batch(self) -> None:
        """A later write of the same key is none of these."""
        self.written.put(FIRST, 1, "one", last=2)
        self.assert_broken()
        self.written.put(FIRST, 2, "two", past={FIRST: 1})
        self.assert_broken("identity")

    def test_a_read_of_what_was_replaced_is_seen(self) -> None:
        """A client that knows a write is shown the one that it has replaced."""
        old = self.written.put(FIRST, 1, "old")
        new = self.written.put(FIRST, 2, "new", given=old)
        self.written.get(old, given=new)
        self.assert_broken("sessions")

    def test_a_read_of_what_was_beaten_is_seen(self) -> None:
        """A client that knows the later of two concurrent writes gets the earlier."""
        lower = self.written.put(FIRST, 1, "lower")
        higher = self.written.put(SECOND, 1, "higher")
        self.written.get(higher, given=lower)
        self.assert_broken()
        self.written.get(lower, given=higher)
        self.assert_broken("sessions")

    def test_a_missing_write_of_its_own_is_seen(self) -> None:
        """A client that has written is shown no value."""
        wrote = self.written.put(FIRST, 1, "value")
        self.written.get(NOTHING, given=wrote)
        self.assert_broken("sessions")

    def test_a_marked_answer_may_be_old(self) -> None:
        """
        A stale answer is a violation only once the cluster has had time to settle.
        """
        wrote = self.written.put(FIRST, 1, "value")
        self.written.get(NOTHING, given=wrote, stale=True)
        self.assert_broken()
        self.written.phase = "quiet"
        self.written.done("heal")
        self.written.get(NOTHING, given=wrote, stale=True)
        self.assert_broken()
        self.written.pass_by(SETTLES_S)
        self.written.get(NOTHING, given=wrote, stale=True)
        self.assert_broken("staleness")

    def test_a_write_that_does_not_follow_what_was_read_is_seen(self) -> None:
        """The checker reports a write whose past lacks a write that its client knew."""
        wrote = self.written.put(FIRST, 1, "one")
        self.written.put(SECOND, 1, "two", given=wrote, past={})
        self.assert_broken("sessions")

    def test_what_was_not_answered_may_be_there_or_not(self) -> None:
        """
        A read may show an unanswered write or not, but it must not show it to a client
        that knows a later write.
        """
        old = self.written.put(FIRST, 1, "old")
        self.written.done("kill", NODES[0])
        self.written.lose("perhaps", given=old)
        self.written.done("ready", NODES[0])
        self.written.pass_by(1)
        self.written.get(old, given=old)
        perhaps = self.written.loose("perhaps", FIRST, 2)
        self.written.get(perhaps, given=old)
        self.assert_broken()
        new = self.written.put(SECOND, 1, "new", past={FIRST: 2})
        self.written.get(perhaps, given=new)
        self.assert_broken("sessions")


class IdentityTests(CheckCase):
    """Writes are what they are called."""

    def test_a_dot_that_is_used_twice_is_seen(self) -> None:
        """Two writes have one name."""
        self.written.put(FIRST, 1, "one")
        self.written.put(FIRST, 1, "two")
        self.assert_broken("identity")

    def test_a_past_that_is_not_closed_is_seen(self) -> None:
        """A write comes after another, and not after what that comes after."""
        self.written.put(FIRST, 1, "one")
        self.written.put(SECOND, 1, "two", past={FIRST: 1})
        self.written.put(FIRST, 2, "three", past={SECOND: 1})
        self.assert_broken()
        self.written.put(SECOND, 2, "four", past={})
        self.assert_broken("identity")

    def test_a_value_that_was_never_written_is_seen(self) -> None:
        self.written.get(self.written.loose("made up", FIRST, 1))
        self.assert_broken("identity")

    def test_a_version_with_another_time_is_seen(self) -> None:
        """
        The checker reports an acknowledged write that is read with another timestamp.
        """
        self.written.put(FIRST, 1, "value")
        self.written.pass_by(5)
        self.written.get(self.written.loose("value", FIRST, 1))
        self.assert_broken("identity")


class DeleteTests(CheckCase):
    """Keys that are deleted."""

    def test_what_is_deleted_is_gone(self) -> None:
        """Clients that know of the delete see no value, not even an older one."""
        old = self.written.put(FIRST, 1, "old")
        gone = self.written.delete(SECOND, 1, given=old)
        self.written.get(NOTHING, given=gone)
        self.written.settle(self.written.get(NOTHING, given=gone))
        self.assert_broken()
        self.written.get(old, given=gone)
        self.assert_broken("sessions")

    def test_what_is_deleted_may_be_written_again(self) -> None:
        """A write that comes after is shown."""
        old = self.written.put(FIRST, 1, "old")
        gone = self.written.delete(SECOND, 1, given=old)
        new = self.written.put(FIRST, 2, "new", given=gone)
        self.written.settle(self.written.get(new, given=gone))
        self.assert_broken()


class RetiredTests(CheckCase):
    """Tokens in which a marker stands for actors that write no more."""

    def test_a_marker_counts_for_the_actors_that_it_names(self) -> None:
        """A write comes after what its client knows, whichever way tokens say it."""
        old = self.written.put(FIRST, 1, "old")
        self.written.retire(FIRST, 1)
        new = self.written.put(SECOND, 1, "new", given=old)
        self.written.get(new, given=old)
        self.written.tell_retired()
        self.assert_broken()
        self.written.get(old, given=new)
        self.assert_broken("sessions")

    def test_an_unreadable_marker_is_seen(self) -> None:
        """No node has stored whom it names."""
        old = self.written.put(FIRST, 1, "old")
        self.written.retire(FIRST, 1)
        self.written.get(old)
        self.assertIn("identity", self.written.broken())


class AnswerTests(CheckCase):
    """Every node that can be reached answers within a second."""

    def test_a_late_answer_is_seen(self) -> None:
        """One and a half seconds are too long."""
        self.written.get(NOTHING, seconds=1.5)
        self.assert_broken("answers")

    def test_a_paused_node_need_not_answer(self) -> None:
        """
        Other nodes must answer in time, and so must the paused node once it resumes.
        """
        self.written.done("pause", NODES[0])
        self.written.get(NOTHING, seconds=1.5)
        self.assert_broken()
        self.written.get(NOTHING, at=1, seconds=1.5)
        self.assert_broken("answers")
        self.written.pass_by(2)
        self.written.done("resume", NODES[0])
        self.written.get(NOTHING, seconds=1.5)
        self.assert_broken("answers", "answers")

    def test_a_long_pause_excuses_the_writes_before_its_end(self) -> None:
        """A short pause excuses no refusal, and no pause excuses one after its end."""
        for seconds, broken in (4, ()), (1, ("answers",)):
            self.written.done("pause", NODES[0])
            self.written.refuse("before", "this node was suspended")
            self.written.pass_by(seconds)
            self.written.done("resume", NODES[0])
            self.assert_broken(*broken)
        self.written.refuse("after", "this node was suspended")
        self.assert_broken("answers", "answers")

    def test_what_the_machine_is_late_is_taken_off(self) -> None:
        """An answer may be as much later as the test machine was, and no more."""
        self.written.late(2)
        self.written.get(NOTHING, seconds=1.5)
        self.assert_broken()
        self.written.get(NOTHING, seconds=2.5)
        self.assert_broken("answers")

    def test_no_answer_is_seen(self) -> None:
        """A node that can be reached has to answer."""
        self.written.lose("value")
        self.assert_broken("answers")


class AgreementTests(CheckCase):
    """After all faults all nodes show what they should."""

    def test_a_lost_write_is_seen(self) -> None:
        """
        The checker reports an acknowledged write that is neither kept nor replaced.
        """
        old = self.written.put(FIRST, 1, "old")
        self.written.put(SECOND, 1, "lost")
        self.written.settle(self.written.get(old))
        self.assert_broken("durability", "durability")

    def test_what_was_only_on_a_lost_disk_may_be_gone(self) -> None:
        """
        A lost disk excuses missing writes only until all nodes were seen to agree.
        """
        old = self.written.put(FIRST, 1, "old")
        self.written.put(SECOND, 1, "lost")
        self.written.pass_by(1)
        self.written.done("wipe", NODES[1])
        self.written.settle(self.written.get(old))
        self.assert_broken()
        self.written.put(SECOND, 2, "lost, too")
        self.written.settle(self.written.get(old))
        self.assertIn("durability", self.written.broken())

    def test_nodes_that_differ_are_seen(self) -> None:
        """
        The checker reports two nodes that know both writes but show different ones.
        """
        lower = self.written.put(FIRST, 1, "lower")
        higher = self.written.put(SECOND, 1, "higher")
        self.written.settle(
            self.written.get(higher, given=lower), self.written.get(lower, given=higher)
        )
        self.assertEqual(
            self.written.broken(), ["sessions", "convergence", "convergence"]
        )

    def test_the_wrong_winner_is_seen(self) -> None:
        """All show the same, but not the later of two unrelated writes."""
        lower = self.written.put(FIRST, 1, "lower")
        higher = self.written.put(SECOND, 1, "higher")
        wrong = self.written.get(lower, given=higher, stale=True)
        self.written.settle(wrong)
        self.assert_broken("convergence", "convergence")

    def test_late_agreement_is_seen(self) -> None:
        """The checker reports nodes that need more than ten seconds to agree."""
        wrote = self.written.put(FIRST, 1, "value")
        self.written.done("calm")
        self.written.pass_by(11)
        self.written.settle(wrote)
        self.assertIn("convergence", self.written.broken())


class FileTests(SynchronousTestCase):
    """A history in a file."""

    def test_a_file_is_checked_again(self) -> None:
        """A violation is shown with its lines, and a truncated last line is ignored."""
        written = WrittenHistory()
        old = written.put(FIRST, 1, "old")
        written.get(old, given=written.put(FIRST, 2, "new", given=old))
        history = History(Path(self.mktemp()))
        for record in written.records:
            history.add(record)
        history.close()
        with history.path.open("ab") as file:
            file.write(b'{"type": "ask')
        figures, [text] = check_file(history.path)
        self.assertEqual((figures.requests, figures.writes), (3, 2))
        self.assertIn("sessions: ", text)
        last = written.records[-1]
        assert isinstance(last, Answered)
        self.assertIn(f"7: {msgspec.json.encode(last).decode()}", text)

    def test_records_are_read_as_they_were_written(self) -> None:
        """Each kind of line gives the record that it was made of."""
        written = WrittenHistory()
        written.put(FIRST, 1, "old")
        written.lose("new")
        written.late(1)
        written.settle(NOTHING)
        lines = [msgspec.json.encode(record) + b"\n" for record in written.records]
        self.assertEqual(read_history(lines), written.records)
        self.assertIsInstance(written.records[0], Began)
