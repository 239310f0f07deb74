"""Ways to waste the links between sites (R41); no checker counts bytes, so tests do."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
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
