"""Ways to break the rules of sites and majority keys."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R39",
        "a site gets no replica of its own",
        "if site and at >= k and",
        "if False and",
        History("put node=n0", sites=("aabb", 80)),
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
        "def of(self, site: str) -> PrimaryOrder:\n",
        "def of(self, site: str) -> PrimaryOrder:\n"
        "        site = site or self._members.sites.own\n",
        History(
            "put node=n0; advance milliseconds=700; race_compare_and_set; "
            "advance milliseconds=700",
            sites=("aabb", 80),
        ),
        also=(
            (
                "def of(self, site: str) -> Takeover:\n",
                "def of(self, site: str) -> Takeover:\n"
                "        site = site or self.members.sites.own\n",
            ),
        ),
    ),
    Mutation(
        "R39",
        "PUBLISH waits for other sites",
        "filter(members.sites.is_local, queues)",
        "queues",
        History("publish; publish draw=1", sites=("aabb", 80)),
    ),
    Mutation(
        "R40",
        "time limits ignore the round trip",
        "min(self.round_trip_s(peer), ROUND_TRIP_MAX_S)",
        "0.0",
        "tests.slow.protocol.test_time_limits.RefusalTests."
        "test_second_try_at_a_distant_primary",
    ),
    Mutation(
        "R48",
        "a key that is not listed stays at its site",
        "patterns, local = self._patterns, self._patterns.local_keys",
        'patterns, local = self._patterns, ("*",)',
        History(
            "race draw=2 apart=False; race draw=1 apart=False",
            nodes=2,
            sites=("ab", 80, True),
            local_keys=(),
        ),
    ),
    Mutation(
        "R48",
        "all members share an offset",
        "members.view.id_offset(members.me)",
        "0",
        History("take_ids_apart node=n0 loses_disk=False"),
    ),
    Mutation(
        "R53",
        "any side serves majority keys",
        "return votes > len(order)",
        "return votes > 0",
        "tests.slow.resp.test_majority_keys.PartitionTests.test_minority_waits",
    ),
)
