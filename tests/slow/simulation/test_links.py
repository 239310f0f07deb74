"""The mode ``links``: what it draws, and the histories that have shown a fault."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.command import ask
from tests.support.simulation.link_histories import play
from twisted_kvs.links.shop.link import Link
from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.link_drawing import draw_links
from twisted_kvs.simulation.modes import MODES
from twisted_kvs.simulation.notation import parse, spell
from twisted_kvs.simulation.runner import RunOptions, plan_of
from twisted_kvs.simulation.testbed import OPERATIONS

HEARD = "wait seconds=8"
"""Longer than a shop needs to hear of a change."""


class DrawTests(SynchronousTestCase):
    """What a seed decides."""

    def test_each_end_draws_the_other_modes(self) -> None:
        plans = [draw_links(seed) for seed in range(100)]
        for ends in plans, [shop for plan in plans for shop in plan.shops]:
            modes = {name for end in ends for name in end.modes}
            self.assertEqual(modes | {"links"}, MODES.keys() - {"groups"})
            self.assertTrue(any(end.knobs for end in ends))
            self.assertTrue(any(end.older for end in ends))
        self.assertEqual({len(plan.shops) for plan in plans}, {1, 2})

    def test_each_operation_is_drawn_and_can_be_pasted(self) -> None:
        names = set()
        for seed in range(600):
            history = draw_links(seed).history
            self.assertEqual(parse(spell(*history)), history)
            names |= {op[0] for op in history}
        of_links = {n for n, one in OPERATIONS.items() if ".links." in one.__module__}
        self.assertEqual(of_links - names, {"end_all_faults"})
        self.assertLess({"full", "stall", "cut_power", "wipe", "partition"}, names)

    def test_a_search_without_flags_has_links(self) -> None:
        plans = [
            plan_of(seed, RunOptions(seed=1, runs=None)) for seed in range(0, 800, 8)
        ]
        self.assertTrue(any(isinstance(one, Plan) and one.shops for one in plans))

    def test_flags_that_exclude_links(self) -> None:
        for other in "--groups", "--small", "--control":
            status, output = ask("--links", other)
            self.assertEqual(status, 2)
            self.assertIn("cannot be combined", output)


class ReplayTests(SynchronousTestCase):
    """A seed is a history, also on the line."""

    def test_the_same_trace(self) -> None:
        traces: list[list[str]] = [[], []]
        for trace in traces:
            run(draw_links(2), trace.append)
        self.assertEqual(*traces)
        self.assertTrue(any("head office: Report" in line for line in traces[0]))


class LineTests(SynchronousTestCase):
    """Slow lines and proxies."""

    def test_sales_on_a_slow_line(self) -> None:
        """A backlog arrives, although the line needs minutes for it."""
        # A single sale is read ahead as a live page, and waits behind 37 others.
        rounds = (
            f"add_to rule='sales' count={count} size=5000; wait seconds={seconds}"
            for count, seconds in ((1, 0.02), (1, 0.02), (37, 2.2), (1, 0.1), (25, 0))
        )
        play("; ".join(["slow_line kbit=64", *rounds]))

    def test_a_large_price_on_a_slow_line(self) -> None:
        """Head office waits for a shop that reads its stream slowly."""
        play("slow_line kbit=16; add_to rule='prices' count=1 size=150000")

    def test_a_large_job_between_cuts(self) -> None:
        """An element arrives, although it needs longer than the line stays up."""
        play("slow_line kbit=16; flap up_s=90; add_to rule='jobs' count=1 size=150000")

    def test_a_value_above_the_limit_of_a_proxy(self) -> None:
        play(
            "slow_line kbit=100000 proxy='strict'; "
            "add_to rule='sales' count=1 size=1200000"
        )

    def test_a_listing_of_binary_values(self) -> None:
        """The checker of sessions judges the keys that the clients of links write."""
        adds = (f"add_to rule='prices' count=9 size={n}" for n in (0, 50, 150_000))
        done = play("; ".join([*adds, "visit end='office'; list node=n0"]))
        self.assertEqual(done.events["listed"], 1)

    def test_a_link_that_is_stopped_while_it_starts(self) -> None:
        """It does not run beside the link of the next primary."""
        history = parse("fill node=n0; wait seconds=1; end_all_faults; wait seconds=10")
        shop = Plan(seed=1, nodes=3, k=3, commit_ms=5, history=())
        started: set[object] = set()
        report = Link._report

        async def note(link: Link, *args: Any) -> None:
            if link.world.now() > 12:
                started.add(link)
            await report(link, *args)

        self.patch(Link, "_report", note)
        run(Plan(seed=0, nodes=1, k=1, shops=(shop,), history=history))
        self.assertEqual(len(started), 1)

    def test_one_item_of_a_large_collection(self) -> None:
        play(
            "fill_collection rule='sales' kind='zset' items=1500; "
            "demand_cheap_edit rule='sales' how='set'"
        )


class RefusalTests(SynchronousTestCase):
    """A target at its cap, or at its limit for a value."""

    def test_a_refused_element_is_not_sent_again_and_again(self) -> None:
        play(
            "limit_end end='shop' cap_kb=0 value_kb=100; "
            "add_to rule='jobs' count=1 size=150000; demand_idle_line"
        )

    def test_refused_keys_leave_the_line_idle_and_room_for_clients(self) -> None:
        play(
            "limit_end end='office' cap_kb=300; "
            "add_to rule='sales' count=100 size=4000; "
            "demand_idle_line; write_key rule='prices' name='b' kind='text'"
        )

    def test_deletes_behind_refused_keys(self) -> None:
        """The deletes make room for the keys."""
        play(
            "limit_end end='office' cap_kb=300; "
            "add_to rule='sales' count=30 size=15000; "
            "wait seconds=3; add_to rule='sales' count=520"
        )


class ImportTests(SynchronousTestCase):
    """An import at head office while the link runs."""

    def test_orders_during_a_restore(self) -> None:
        """The backup's list does not replace the orders that arrive meanwhile."""
        play(
            "add_to rule='orders' count=50; wait seconds=3; export_end end='office'; "
            "lose_end end='office'; import_end end='office' keep=False line_ms=5000"
        )

    def test_keep_with_delivered_jobs(self) -> None:
        """The jobs in the backup do not arrive a second time."""
        play(
            "cut_line; add_to rule='jobs' count=50; export_end end='office'; "
            "heal_line; wait seconds=20; import_end end='office' keep=True"
        )

    def test_a_backup_before_the_first_job(self) -> None:
        """A choice that was counted without the backup's jobs does not repeat them."""
        play(
            """
            cut_line; add_to rule='jobs' count=2; export_end end='office'; heal_line;
            wait seconds=20; lose_end end='office'; add_to rule='jobs';
            wait seconds=30; import_end end='office'
            """
        )

    def test_the_record_of_a_dropped_push(self) -> None:
        """The import brings it back, and the rule still holds when it returns."""
        play(
            f"""
            add_rule rule='stock'; add_to rule='stock'; {HEARD};
            export_end end='office';
            drop_rule rule='stock'; {HEARD}; import_end end='office'; {HEARD};
            scribble rule='stock'; add_rule rule='stock'; wait seconds=20
            """
        )

    def test_a_backup_before_the_former_rule_has_moved(self) -> None:
        """The jobs in the backup's list arrive again only by a choice."""
        play(
            f"""
            add_rule rule='tasks'; {HEARD}; cut_line; add_to rule='tasks' count=2;
            export_end end='office'; heal_line; {HEARD};
            add_rule rule='tasks' renamed=True; {HEARD};
            import_end end='office'; wait seconds=20
            """
        )


class StatusTests(SynchronousTestCase):
    """Histories that have shown a wrong status."""

    def test_sales_during_a_cut(self) -> None:
        """The shop says that they wait."""
        play("cut_line; add_to rule='sales' count=30; wait seconds=30")

    def test_a_forgotten_delete_during_a_cut(self) -> None:
        """Head office does not claim that nothing waits."""
        play(
            """
            write_key rule='prices' name='a' kind='text'; wait seconds=10; cut_line;
            expire_key rule='prices' name='a'; forget_deletes rule='prices';
            wait seconds=30
            """
        )

    def test_a_killed_import(self) -> None:
        """An idle rule is not live in the shop while a deleted sale is back."""
        play(
            """
            write_keys rule='sales'; wait seconds=5; export_end end='office';
            expire_key rule='sales' name='a'; wait seconds=20;
            import_end end='office' keep=False line_ms=500 lines=-1; wait seconds=40
            """
        )

    def test_a_large_value_under_way(self) -> None:
        """A large value counts as waiting while its first part travels."""
        play(
            """
            cut_line; slow_line kbit=16; add_to rule='prices' count=1 size=150000;
            fill_collection rule='prices' kind='hash' items=1500
            """
        )

    def test_a_run_without_the_link(self) -> None:
        """The link is live again only when it has undone the shop's own price."""
        play("run_unlinked name='b'")

    def test_two_shops_with_one_file(self) -> None:
        """Head office names that cause."""
        play("twin_shop")


class MirrorTests(SynchronousTestCase):
    """Large values that change during their copy, and mirrors that come and go."""

    def test_a_delete_during_a_copy(self) -> None:
        """The link goes on if a large value is deleted between two of its parts."""
        rounds = [
            f"""
            delay_line milliseconds=50; write_key rule={rule!r} name='a' kind='list';
            await_copy rule={rule!r} elements={elements};
            expire_key rule={rule!r} name='a'; wait seconds=2
            """
            for rule in ("sales", "prices")
            for elements in (3, 6)
        ]
        self.assertEqual(play("; ".join(rounds), tiny=True).events["copy met"], 4)

    def test_a_delete_after_a_mixed_copy(self) -> None:
        """The next value of that key does not count as busy, and appears whole."""
        write = "write_key rule='sales' name='a' kind='list'"
        overtake = f"{write}; await_copy rule='sales' elements=3; {write}"
        history = f"""
            delay_line milliseconds=50; {overtake}; wait seconds=0.4;
            expire_key rule='sales' name='a'; wait seconds=2; {overtake}
        """
        self.assertEqual(play(history, tiny=True).events["copy met"], 2)

    def test_two_links_hear_one_change(self) -> None:
        """The slower link does not make the new mirror hold."""
        play(
            "second_link; add_to rule='offers'; wait seconds=1; "
            "add_rule rule='offers'; wait seconds=12",
            nodes=2,
        )

    def test_a_choice_from_before_the_drop(self) -> None:
        """It deletes no later key, although the shop has never heard of the drop."""
        play(
            f"""
            add_rule rule='stock'; {HEARD}; drop_rule rule='stock'; {HEARD};
            scribble rule='stock'; add_rule rule='stock'; {HEARD}; choose end='office';
            cut_line; drop_rule rule='stock'; wait seconds=2;
            scribble rule='stock' anew=True;
            add_rule rule='stock'; heal_line; wait seconds=20
            """
        )

    def test_a_choice_from_before_a_newer_file(self) -> None:
        """An old choice deletes no later key when a new file brings its rule back."""
        play(
            f"""
            scribble rule='stock'; new_file rules='stock'; {HEARD};
            cut_line silently=True; choose end='office'; new_file; heal_line; {HEARD};
            scribble rule='stock' anew=True;
            new_file rules='stock'; wait seconds=20
            """
        )

    def test_a_pull_that_a_newer_file_drops(self) -> None:
        """A dropped pull starts as a new mirror when a third file brings it back."""
        play(
            f"""
            new_file rules='offers'; add_to rule='offers'; {HEARD}; new_file; settle;
            scribble rule='offers'; new_file rules='offers'; {HEARD}
            """
        )

    def test_head_office_takes_back_its_prices(self) -> None:
        """The shop loses none of them."""
        simulation = play(
            f"write_keys rule='prices'; {HEARD}; "
            "restore_end end='office' choice='take-back'"
        )
        self.assertEqual(simulation.events["keys mirrored"], 6)

    def test_rules_that_the_file_does_not_allow(self) -> None:
        """No name leaves the shop, and no choice at head office deletes a key."""
        play(f"pry kind='pull'; pry kind='push'; pry kind='send'; {HEARD}")


class QueueTests(SynchronousTestCase):
    """Queues that are renamed or dropped."""

    def test_a_batch_that_outlasts_two_renames(self) -> None:
        """A late batch is refused if its elements have arrived under another name."""
        play(
            f"""
            add_rule rule='returns'; {HEARD}; lose_answer after_calls=0 late_s=20;
            add_to rule='returns'; wait seconds=0.03; cut_line;
            add_rule rule='returns' renamed=True; wait seconds=1; heal_line;
            wait seconds=6; add_rule rule='returns'; wait seconds=20
            """
        )

    def test_a_restore_from_before_a_rename(self) -> None:
        """The jobs that the former rule has delivered arrive again only by a choice."""
        play(
            f"""
            add_rule rule='tasks'; {HEARD}; cut_line; add_to rule='tasks' count=2;
            wait seconds=1; snapshot_end end='office'; heal_line; {HEARD};
            add_rule rule='tasks' renamed=True; {HEARD}; restore_end end='office';
            {HEARD}; keep_setup whose='shop'
            """
        )

    def test_two_links_start_with_a_newer_file(self) -> None:
        """Both know the former rule, although only one of them can store it."""
        history = f"""
            add_rule rule='tasks' renamed=True; {HEARD}; cut_line;
            add_to rule='tasks' count=5; snapshot_end end='office'; heal_line; {HEARD};
            second_link; restore_end end='office'; new_file rules='tasks';
            wait seconds=4
        """
        for seed in range(4):
            play(history, nodes=2, seed=seed)
