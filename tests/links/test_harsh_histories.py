"""Histories of a link on real lines, at caps, in imports and after mistakes."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow

from .histories import harsh_strategies as drawn
from .histories.harsh_play import HarshPlay


class HarshCase(SynchronousTestCase):
    """Tests that play histories with ``HarshPlay``."""

    def play(
        self, history: str, shops: int = 1, offices: int = 1, seed: int = 0
    ) -> None:
        """Run a history with so many nodes at each end, and settle."""
        with TemporaryDirectory() as directory:
            HarshPlay(shops, offices, seed, Path(directory)).run(history)
        self.assertEqual(self.flushLoggedErrors(), [])


@slow
class LineTests(HarshCase):
    """Histories that have shown a fault on a slow line, or behind a proxy."""

    def test_sales_on_a_slow_line(self) -> None:
        """A backlog arrives, although the line needs minutes for it."""
        self.play("line kbit=64; flood end=shop keys=100 kb=5")

    def test_a_large_price_on_a_slow_line(self) -> None:
        """Head office waits for a shop that reads its stream slowly."""
        self.play("line kbit=16; flood end=office keys=1 kb=150")

    def test_a_large_job_between_cuts(self) -> None:
        """An element arrives, although it needs longer than the line stays up."""
        self.play("line kbit=16; flap up_s=90; push_large end=office kb=150")

    def test_a_value_above_the_limit_of_a_proxy(self) -> None:
        """A value that the proxy would refuse as a whole arrives in pieces."""
        self.play("line kbit=100000 proxy=strict; flood end=shop keys=1 kb=1200")

    def test_one_item_of_a_large_collection(self) -> None:
        """A change of one item costs about as many bytes as that item has."""
        self.play(
            "fill end=shop key=h kind=zset items=1500; "
            "cheap_edit end=shop key=h how=set"
        )


@slow
class RefusalTests(HarshCase):
    """Histories that have shown a fault at a cap, or at the limit for a value."""

    def test_a_refused_element(self) -> None:
        """The link does not send a refused element again and again."""
        self.play("limit end=shop kb=100; push_large end=office kb=150; quiet")

    def test_refused_keys(self) -> None:
        """The link does not send refused keys again and again."""
        self.play("cap end=office kb=300; flood end=shop keys=100 kb=4; quiet")

    def test_a_flood_of_one_shop(self) -> None:
        """Head office still takes the writes of its clients."""
        self.play(
            """
            cap end=office kb=300;
            flood end=shop keys=100 kb=4;
            write end=office key=b kind=text
            """
        )

    def test_deletes_behind_refused_keys(self) -> None:
        """The deletes make room for the keys."""
        self.play(
            """
            cap end=office kb=300;
            flood end=shop keys=30 kb=15;
            wait seconds=3;
            flood end=shop keys=520 kb=0.01
            """
        )


@slow
class ImportTests(HarshCase):
    """Histories that have shown a fault in an import."""

    def test_orders_during_a_restore(self) -> None:
        """The backup's list does not replace the orders that arrive meanwhile."""
        self.play(
            """
            push end=shop elements=50;
            wait seconds=3;
            wipe end=office;
            load end=office how=plain line_s=5
            """
        )

    def test_keep_with_delivered_jobs(self) -> None:
        """The jobs in the backup do not arrive a second time."""
        self.play(
            """
            push end=office elements=50;
            backup end=office;
            wait seconds=20;
            load end=office how=keep
            """
        )

    def test_a_backup_before_the_first_job(self) -> None:
        """A choice that was counted without the backup's jobs does not repeat them."""
        self.play(
            """
            cut_line;
            push end=office elements=2;
            backup end=office;
            heal_line;
            wait seconds=20;
            wipe end=office;
            push end=office elements=1;
            wait seconds=30;
            load end=office how=plain
            """
        )


@slow
class StatusTests(HarshCase):
    """Histories that have shown a wrong status."""

    def test_sales_during_a_cut(self) -> None:
        """The shop says that they wait."""
        self.play("cut_line; flood end=shop keys=30 kb=0.1; wait seconds=30")

    def test_a_forgotten_delete_during_a_cut(self) -> None:
        """Head office does not claim that nothing waits."""
        self.play(
            """
            write end=office key=a kind=text;
            wait seconds=10;
            cut_line;
            delete end=office key=a;
            forget_deletes end=office;
            wait seconds=30
            """
        )

    def test_a_killed_import(self) -> None:
        """An idle rule is not live in the shop while a deleted sale is back."""
        self.play(
            """
            write_all end=shop;
            wait seconds=5;
            backup end=office;
            delete end=shop key=a;
            wait seconds=20;
            load end=office how=plain line_s=0.5 lines=-1;
            wait seconds=40
            """
        )

    def test_a_large_value_under_way(self) -> None:
        """A large value counts as waiting while its first part travels."""
        self.play(
            """
            cut_line;
            line kbit=16;
            flood end=office keys=1 kb=150;
            fill end=office key=g kind=hash items=1500
            """
        )

    def test_a_run_without_the_link(self) -> None:
        """The link is live again only when it has undone the shop's own price."""
        self.play("unlinked key=b how=set")

    def test_two_shops_with_one_file(self) -> None:
        """Head office names that cause."""
        self.play("twin")


NODES, SEEDS = st.sampled_from([1, 1, 2]), st.integers(0, 99)
few = settings(max_examples=max(settings().max_examples // 30, 2))
"""A history may last many simulated minutes, and takes a few seconds."""


@slow
class DrawnTests(HarshCase):
    """Data arrives in time and once, little else travels, and statuses are true."""

    @few
    @given(drawn.LINES, NODES, NODES, SEEDS)
    def test_lines(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Lines are slow, are cut again and again, and have proxies."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.CAPS, NODES, NODES, SEEDS)
    def test_caps(self, history: str, shops: int, offices: int, seed: int) -> None:
        """One end sends what the other refuses."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.COLLECTIONS, NODES, NODES, SEEDS)
    def test_pages(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Large collections change item by item, or are replaced."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.REPLICAS, SEEDS)
    def test_replicas(self, history: str, seed: int) -> None:
        """Large collections change during failovers, partitions and restores."""
        self.play(history, 2, 2, seed)

    @few
    @given(drawn.IMPORTS, NODES, NODES, SEEDS)
    def test_imports(self, history: str, shops: int, offices: int, seed: int) -> None:
        """An operator imports a backup while the link runs."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.MISTAKES, NODES, NODES, SEEDS)
    def test_mistakes(self, history: str, shops: int, offices: int, seed: int) -> None:
        """A shop runs without its link, with a wrong clock, or twice."""
        self.play(history, shops, offices, seed)

    @few
    @given(drawn.EVERYTHING, NODES, NODES, SEEDS)
    def test_all(self, history: str, shops: int, offices: int, seed: int) -> None:
        """All of this happens together."""
        self.play(history, shops, offices, seed)
