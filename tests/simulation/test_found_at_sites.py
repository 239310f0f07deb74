"""Short histories for faults that ``kvs simulate --sites`` found, or seldom finds."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.histories import SETTINGS, run
from twisted_kvs.simulation.runner import Order
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites

LOCAL = "brisk and local"


class FoundTests(SynchronousTestCase):
    """Each history runs with a few seeds, since gossip can hide its fault."""

    def assert_passes(
        self,
        history: str,
        sites: Sites,
        *,
        k: int,
        settings: str = "ordinary",
        older: bool = False,
    ) -> None:
        """Run operations such as ``"slow 0 900; kill 0"``; a checker may raise."""
        for seed in range(4):
            simulation = Simulation(
                SETTINGS[settings],
                seed=seed,
                nodes=len(sites.letters),
                k=k,
                sites=sites,
                older=older,
            )
            for name, *numbers in map(str.split, history.split(";")):
                simulation.step((name, *map(int, numbers)))
            simulation.clients.finish()

    def test_bounded_staleness_with_a_far_proxy(self) -> None:
        """One round trip is enough to learn which writes a proxy has dropped."""
        run(Order(seed=0, runs=1, sites=True).plan(2261))

    def test_a_far_primary_that_keeps_refusing(self) -> None:
        """A plain write stops waiting early enough to run elsewhere in time."""
        run(Order(seed=0, runs=1, sites=True).plan(718300032))

    def test_a_slow_network_counts_as_distance(self) -> None:
        """Time limits follow the round trip, whatever makes it long."""
        run(Order(seed=0, runs=1, groups=True).plan(718200022))

    def test_count_of_subscribers(self) -> None:
        """PUBLISH counts no subscriber of another site, however fast that answers."""
        self.assert_passes("publish 72", Sites("aabb", 0), k=3)

    def test_far_condition_that_fails(self) -> None:
        """A far client that has just written gets 412 in time, and not 504."""
        history = (
            "put 0 1 0; advance 10; put 0 1 0; advance 10; get 0 1 0; put 1 0 0; "
            "compare_and_set 0 1 0"
        )
        self.assert_passes(history, Sites("ab", 300), k=2)

    def test_session_moves_to_a_far_proxy(self) -> None:
        """The proxy leaves its replica the time to fetch the session's writes."""
        history = "put 0 1 0; advance 10; put 0 1 0; advance 10; get 0 2 0"
        self.assert_passes(history, Sites("abab", 300), k=2)

    def test_plain_command_after_a_far_decision(self) -> None:
        """With ``KVS_REDIS_LOCAL``, a decision delays no plain command."""
        history = "; ".join(f"race {draw} 0 0" for draw in range(6))
        self.assert_passes(history, Sites("abbb", 250), k=1, settings=LOCAL)

    def test_round_trips_are_known_soon(self) -> None:
        """Seconds after its start, a far proxy sends no write a second time."""
        sites = Sites("aaabb", 300, named=False)
        self.assert_passes("reconnect_and_read 2 0", sites, k=1, settings=LOCAL)

    def test_restart_beside_a_stand_in(self) -> None:
        """A restarted replica finds a primary that stands in for a dead member."""
        self.assert_passes("kill 1; restart_site 3 497", Sites("aabb", 140), k=3)

    def test_order_through_restarts(self) -> None:
        """The primary of a site moves to another site and back, in one order."""
        self.assert_passes("restart_site 1 0", Sites("abbb", 20), k=1)

    def test_a_site_loses_its_disks(self) -> None:
        """Two empty replicas do not serve before the far one has answered."""
        history = "put 0 0 0; advance 1000; replace 0; replace 1; advance 2000"
        self.assert_passes(history, Sites("aab", 300), k=3)
        self.assert_passes(history, Sites("aab", 300, named=False), k=3)

    def test_one_order_during_an_update(self) -> None:
        """While a member runs the last release, all sites have the same primary."""
        history = "update 1; advance 6000; race 1 0 0"
        self.assert_passes(history, Sites("ab", 80), k=2, older=True)

    def test_far_write_at_one_node_of_a_site(self) -> None:
        """No client waits if only the primary has it, or only a demoted replica."""
        for seed in (1046, 481):
            run(Order(seed=0, runs=1, sites=True).plan(seed))

    def test_gossip_from_before_a_promotion(self) -> None:
        """A new replica does not take far gossip as proof that it has caught up."""
        run(Order(seed=0, runs=1, sites=True, groups=True).plan(44))
        run(Order(seed=0, runs=1, sites=True).plan(2161))

    def test_writes_of_two_far_nodes(self) -> None:
        """No client waits because a far write has overtaken the one before it."""
        history = (
            "put 0 0 0; advance 20; put 0 0 0; advance 10; put 0 1 1; advance 160; "
            "renew 1; renew 0"
        )
        self.assert_passes(history, Sites("aab", 300), k=3)

    def test_far_condition_at_a_new_twin(self) -> None:
        """The start of a twin, like any start, may cost a condition its second."""
        run(Order(seed=0, runs=1, sites=True).plan(719300031))

    def test_listing_meets_the_successor_of_a_lost_write(self) -> None:
        """A listing is stale if a key written meanwhile comes after a lost write."""
        run(Order(seed=0, runs=1, sites=True, groups=True).plan(913001374))

    def test_load_is_no_distance(self) -> None:
        """Writes still wait for a replica that slow scripts have kept busy for long."""
        run(Order(seed=0, runs=1).plan(921000151))

    def test_member_dies_before_it_announces_its_upgrade(self) -> None:
        """The others keep the protocol of 0.3.0, so ``PUBLISH`` counts at all sites."""
        run(Order(seed=0, runs=1, sites=True).plan(930000113))

    def test_command_in_the_instant_of_a_restart(self) -> None:
        """A primary that has just restarted has the time limit of a failover (R40)."""
        run(Order(seed=0, runs=1, sites=True).plan(930000523))

    def test_delta_asked_for_before_a_promotion(self) -> None:
        """A new replica does not catch up by a transfer that it began as a proxy."""
        Simulation(
            SETTINGS[LOCAL],
            seed=11684206,
            nodes=4,
            k=1,
            keys=3,
            older=True,
            sites=Sites("aabb", 250),
        ).run(
            [
                ("restart_site", 0, 684),
                ("change_crdts_at_all", 235),
                ("update", 3),
                ("change_crdts_at_all", 692),
                ("duplicate", 10),
                ("cut_site", 0, 200),
                ("renew", 0),
                ("advance", 2500),
                ("race_compare_and_set", 0, 0),
            ]
        )

    def test_write_given_up_during_a_command(self) -> None:
        """A command may wait for a lost write until that is given up (R28)."""
        run(Order(seed=0, runs=1, sites=True).plan(183918256))

    def test_stop_of_a_primary_with_a_slow_disk(self) -> None:
        """Its successor does not pop an element that it has popped (R38)."""
        run(Order(seed=0, runs=1, queues=True, sites=True).plan(620865440))

    def test_second_try_at_a_distant_primary(self) -> None:
        """A read gets no try whose silence would outlast its time limit (R40)."""
        run(Order(seed=0, runs=1, sites=True).plan(620865502))

    def test_one_pull_makes_a_read_fresh(self) -> None:
        """Also if the writes that an earlier probe named are still on the way (R25)."""
        run(Order(seed=0, runs=1, sites=True).plan(620865525))
