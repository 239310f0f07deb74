"""Histories in which head office changes the rules and addresses of a running shop."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow

from .histories import fleet_strategies as drawn
from .histories.fleet_play import FleetPlay, HarshFleetPlay
from .history_cases import HistoryCase

HEARD = "wait seconds=8"
"""Longer than a shop needs to hear of a change."""
NODES, SEEDS = st.sampled_from([1, 2]), st.integers(0, 99)
few = settings(max_examples=max(settings().max_examples // 20, 2))


class FleetCase(HistoryCase):
    """Tests that play histories with ``FleetPlay``, with small limits."""

    def play(
        self, history: str, shops: int = 1, offices: int = 1, seed: int = 0, **more: str
    ) -> None:
        FleetPlay(shops, offices, seed).run(history)
        self.assertEqual(self.flushLoggedErrors(), [])


class HarshFleetCase(SynchronousTestCase):
    """Tests that play histories with ``HarshFleetPlay``."""

    def play(
        self, history: str, shops: int = 1, offices: int = 1, seed: int = 0
    ) -> None:
        """Run a history with so many nodes at each end, and settle."""
        with TemporaryDirectory() as directory:
            HarshFleetPlay(shops, offices, seed, Path(directory)).run(history)
        self.assertEqual(self.flushLoggedErrors(), [])


@slow
class MirrorTests(FleetCase):
    """Histories that have shown a fault of a mirror that comes and goes."""

    def test_two_links_hear_one_change(self) -> None:
        """The slower link does not make the new mirror hold."""
        self.play(
            "second_link; feed kind=pull; wait seconds=1; add kind=pull; "
            "wait seconds=12",
            shops=2,
        )

    def test_a_choice_from_before_the_drop(self) -> None:
        """
        A choice made before a rule was dropped deletes no key written after that,
        although the shop has never heard of the drop.
        """
        self.play(
            f"""
            add kind=push; {HEARD}; drop kind=push; {HEARD}; scribble kind=push;
            add kind=push; {HEARD}; choose end=office; cut_line;
            drop kind=push; wait seconds=2; scribble kind=push; add kind=push;
            heal_line; wait seconds=20
            """
        )

    def test_a_choice_from_before_a_newer_file(self) -> None:
        """An old choice deletes no later key when a new file brings its rule back."""
        self.play(
            f"""
            scribble kind=push; new_file kinds=push; {HEARD}; choose end=office;
            cut_line; drop kind=push; wait seconds=2; scribble kind=push;
            new_file kinds=push; heal_line; {HEARD}
            """
        )

    def test_a_pull_that_a_newer_file_drops(self) -> None:
        """A dropped pull starts as a new mirror when a third file brings it back."""
        self.play(
            f"""
            new_file kinds=pull; feed kind=pull; {HEARD};
            new_file kinds=none; {HEARD}; scribble kind=pull;
            new_file kinds=pull; {HEARD}
            """
        )

    def test_rules_that_the_file_does_not_allow(self) -> None:
        """No name leaves the shop, and no choice at head office deletes a key."""
        self.play(f"pry kind=pull; pry kind=push; pry kind=send; {HEARD}")


@slow
class QueueTests(FleetCase):
    """Histories that have shown a fault of a queue that is renamed or dropped."""

    def test_a_batch_that_outlasts_two_renames(self) -> None:
        """A late batch is refused if its elements have arrived under another name."""
        self.play(
            f"""
            add kind=send; {HEARD}; lose_answer after_calls=0 late_s=20;
            feed kind=send; wait seconds=0.03; cut_line; add kind=send name=own;
            wait seconds=1; heal_line; wait seconds=6; add kind=send; wait seconds=20
            """
        )

    def test_a_restore_from_before_a_rename(self) -> None:
        """The jobs that the former rule has delivered arrive again only by a choice."""
        self.play(
            f"""
            add kind=receive; {HEARD}; cut_line; feed kind=receive count=2;
            wait seconds=1; snapshot end=office; heal_line; {HEARD};
            add kind=receive name=own; {HEARD};
            restore end=office what=snapshot choice=continue; {HEARD}; keep whose=shop
            """
        )

    def test_two_links_start_with_a_newer_file(self) -> None:
        """Both know the former rule, although only one of them can store it."""
        self.play(
            f"""
            add kind=receive name=own; {HEARD}; feed kind=receive count=5;
            snapshot end=office; wait seconds=2; second_link;
            restore end=office what=snapshot choice=continue;
            new_file kinds=receive; wait seconds=4
            """,
            shops=2,
            seed=96,
        )


@slow
class ImportTests(HarshFleetCase):
    """Histories that have shown a fault in an import."""

    def test_the_record_of_a_dropped_push(self) -> None:
        """The import brings it back, and the rule still holds when it returns."""
        self.play(
            f"""
            add kind=push; feed kind=push; {HEARD}; backup end=office;
            drop kind=push; {HEARD}; load end=office how=plain; {HEARD};
            scribble kind=push; add kind=push; wait seconds=20
            """
        )

    def test_a_backup_before_the_former_rule_has_moved(self) -> None:
        """The jobs in the backup's list arrive again only by a choice."""
        self.play(
            f"""
            add kind=receive; {HEARD}; cut_line; feed kind=receive count=2;
            backup end=office; heal_line; {HEARD}; add kind=receive name=own; {HEARD};
            load end=office how=plain; wait seconds=20
            """
        )


@slow
class DrawnTests(FleetCase):
    """Rules come and go at any moment, and no element or key suffers from that."""

    @few
    @given(drawn.CHANGES, NODES, NODES, SEEDS)
    def test_faults(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Changes meet cuts, late requests and crashes."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.REPLICAS, SEEDS)
    def test_replicas(self, history: str, seed: int) -> None:
        """Changes meet failovers, partitions and a second link."""
        self.play(history, 2, 2, seed)

    @few
    @given(drawn.RESTORES, NODES, NODES, SEEDS)
    def test_restores(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Head office gets an older setup back, and an operator keeps one."""
        self.play(history, shops, offices, seed)


@slow
class HarshDrawnTests(HarshFleetCase):
    """Drawn histories also pass with the real dialler and the real limits."""

    @few
    @given(drawn.SLOW_LINES | drawn.IMPORTS, NODES, NODES, SEEDS)
    def test_lines(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Changes and quotas meet uploads, downloads and imports."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.ROUTES, NODES, NODES, SEEDS)
    def test_routes(self, history: str, shops: int, offices: int, seed: int) -> None:
        """New addresses are right, dead, or lead to a copy of head office."""
        self.play(history, shops, offices, seed)
