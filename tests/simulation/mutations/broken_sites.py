"""Ways to break the rules for sites, distance and the lines between sites."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_ORDER_OF = "def of(self, site: str) -> PrimaryOrder:\n"
_TAKEOVER_OF = "def of(self, site: str) -> Takeover:\n"

MUTATIONS = (
    Mutation(
        "R15",
        "a delta that was asked for before a promotion ends the catching up",
        "elif asked_at < self._lagging_since:",
        "elif False:",
        "tests.resp.test_catching_up.CatchingUpTests."
        "test_delta_asked_for_before_a_promotion",
    ),
    Mutation(
        "R15",
        "a delta that this node has not asked for ends the catching up",
        "request.vectors, asked_at=None)",
        "request.vectors, asked_at=float('inf'))",
        "tests.resp.test_catching_up.CatchingUpTests.test_late_delta",
    ),
    Mutation(
        "R39",
        "a site gets no replica of its own",
        "if site and at >= k and",
        "if False and",
        History("put node=n0", sites=("aabb", 80)),
    ),
    Mutation(
        "R39",
        "the queue of a site does not begin with its replicas",
        "sites.of(name) != self.site",
        "0",
        "tests.resp.test_sites.OrderTests.test_the_master",
    ),
    Mutation(
        "R39",
        "each replica of a site runs commands by itself",
        "ordered = not (reads_locally or sites.is_solitary)",
        "ordered = not (reads_locally or sites.is_solitary or sites.own)",
        History("race apart=False; race draw=1 apart=False", k=4, sites=("aabb", 80)),
    ),
    Mutation(
        "R39",
        "each site decides the conditions of HTTP clients",
        _ORDER_OF,
        f"{_ORDER_OF}        site = site or self._members.sites.own\n",
        History(
            "put node=n0; advance milliseconds=700; race_compare_and_set; "
            "advance milliseconds=700",
            sites=("aabb", 80),
        ),
        also=(
            (
                _TAKEOVER_OF,
                f"{_TAKEOVER_OF}        site = site or self.members.sites.own\n",
            ),
        ),
    ),
    Mutation(
        "R39",
        "each site runs its scripts in spite of KVS_REDIS_LOCAL",
        "WHOLE_CLUSTER if runtime.settings.redis_local else runtime.key_rules.home",
        "runtime.key_rules.home",
        "tests.resp.test_sites.LatencyTests.test_redis_local",
    ),
    Mutation(
        "R39",
        "the primary of a site takes over without asking",
        "        if self._is_within_site():\n",
        "        if self.primary_order.site:\n            names = []\n",
        "tests.protocol.test_primary.FarRestartTests.test_return_beside_a_stand_in",
    ),
    Mutation(
        "R39",
        "the first command of a connection pulls from all sites",
        "self._members.peers - self._remote_members(request)",
        "self._members.peers",
        "tests.resp.test_sites.LatencyTests.test_redis_local",
    ),
    Mutation(
        "R39",
        "PUBLISH waits for other sites",
        "filter(members.sites.is_local, queues)",
        "queues",
        History("publish; publish draw=1", sites=("aabb", 80)),
    ),
    Mutation(
        "R39",
        "a push from another site is shown before the writes that it comes after",
        "replica.holds_all and self.members.sites.is_remote(peer)",
        "False",
        "tests.protocol.test_sites.LocalReplyTests.test_writes_of_two_far_nodes",
    ),
    Mutation(
        "R39",
        "a far decision is answered before its writes are at the site",
        "await self._barriers.bring_to_site(result.payload)",
        "pass",
        "tests.protocol.test_sites.LocalReplyTests."
        "test_plain_command_after_a_far_decision",
    ),
    Mutation(
        "R40",
        "time limits ignore the round trip",
        "min(self.round_trip_s(peer), ROUND_TRIP_MAX_S)",
        "0.0",
        "tests.protocol.test_time_limits.RefusalTests."
        "test_second_try_at_a_distant_primary",
    ),
    Mutation(
        "R40",
        "a busy peer counts as far",
        " + peer_lag_s",
        "",
        "tests.protocol.test_time_limits.LoadTests.test_a_busy_peer",
    ),
    Mutation(
        "R40",
        "the search for an ETag outlasts its request",
        " or (delay_s and not request.options.attempt.tried)",
        "",
        "tests.protocol.test_time_limits.RoundTripTests.test_far_condition_that_fails",
    ),
    Mutation(
        "R40",
        "empty replicas serve before another site can answer",
        "name in members.alive() and peer.failed_since is None",
        "False",
        "tests.protocol.test_catching_up.FarCatchUpTests.test_a_site_loses_its_disks",
    ),
    Mutation(
        "R39",
        "a step leaves for the cluster's primary without the barrier of its site",
        "payload = await self._barriers.barrier(payload) or payload",
        "pass",
        "tests.resp.test_sites.OrderTests.test_a_condition_sees_its_site",
    ),
    Mutation(
        "R15",
        "a node that catches up waits for an undiallable member",
        " and not peer.undiallable) or (",
        ") or (",
        "tests.protocol.test_undiallable.UndiallableTests."
        "test_a_restart_beside_writes_that_cannot_come",
    ),
    Mutation(
        "R23",
        "a primary that another cannot dial keeps its role",
        "(is_failback or order.undiallable_by())",
        "is_failback",
        "tests.protocol.test_undiallable.UndiallableTests.test_the_primary_gives_way",
    ),
    Mutation(
        "R23",
        "clients wait for an undiallable member",
        "return peer.undiallable or peer.skip_until",
        "return peer.skip_until",
        "tests.protocol.test_undiallable.UndiallableTests.test_no_client_waits",
    ),
    Mutation(
        "R53",
        "the primary hands over to a node that can dial no majority",
        "() if self._members.is_outvoted else tuple(",
        "tuple(",
        "tests.protocol.test_undiallable.UndiallableTests."
        "test_the_majority_keeps_its_primary",
    ),
    Mutation(
        "R23",
        "an undiallable member does not poll",
        "if answer.poll_me:",
        "if False:",
        "tests.protocol.test_undiallable.BacklogTests.test_it_arrives",
    ),
    Mutation(
        "R39",
        "the primary does not return to the first site",
        "(is_failback or order.undiallable_by())",
        "order.undiallable_by()",
        "tests.protocol.test_first_site.FirstSiteTests.test_the_return_is_in_order",
    ),
    Mutation(
        "R39",
        "the primary leaves the first site in a rolling restart",
        "        self.move(self._due_priority())\n",
        "",
        "tests.protocol.test_first_site.FirstSiteTests.test_a_rolling_restart",
    ),
    Mutation(
        "R39",
        "the primary flaps with a node that keeps crashing",
        "max(RETURN_S, 2 * wait_s)",
        "RETURN_S",
        "tests.protocol.test_first_site.FirstSiteTests.test_a_node_that_keeps_crashing",
    ),
    Mutation(
        "R39",
        "a replica with a stalled disk counts as healthy",
        "or is_stalled or",
        "or",
        "tests.protocol.test_first_site.FirstSiteTests."
        "test_a_stalled_replica_is_no_successor",
    ),
    Mutation(
        "R39",
        "a session fetches far writes from a far node although its site has them",
        "origins |= {name for name in peers if self._replica_set.of(name).holds_all}",
        "pass",
        "tests.protocol.test_sites.NearFetchTests.test_only_a_demoted_replica_has_it",
    ),
    Mutation(
        "R41",
        "all nodes of a site fetch a large delta at once",
        "may_object and self.site_lock.objects(peer)",
        "False",
        "tests.replication.test_site_links.CatchUpTests.test_once",
    ),
    Mutation(
        "R41",
        "gossip carries large deltas between sites",
        "delta if is_small(delta) else None",
        "delta",
        "tests.replication.test_site_links.CatchUpTests.test_once",
    ),
    Mutation(
        "R41",
        "idle sites gossip as busy ones do",
        "self.idle_peers.thin_out(targets)",
        "targets",
        "tests.replication.test_site_links.IdleTests.test_traffic",
    ),
    Mutation(
        "R41",
        "signs of life take a detour at the usual pace",
        " + detours(members)",
        "",
        "tests.replication.test_site_links.IdleTests.test_one_link",
    ),
)
