"""Ways to break the rule for majority keys (R53), and those for a heal."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R53",
        "any side serves majority keys",
        "return votes > len(order)",
        "return votes > 0",
        "tests.resp.test_majority_keys.PartitionTests.test_minority_waits",
    ),
    Mutation(
        "R53",
        "both halves serve majority keys",
        "(order[0] in names)\n        return votes > len(order)",
        "0\n        return votes >= len(order)",
        "tests.resp.test_majority_keys.PartitionTests.test_first_member_breaks_a_tie",
    ),
    Mutation(
        "R53",
        "a member votes for a primary that lacks its watermark",
        "if mark.boot_id != boot_id and not leq(mark.vv, request.base):",
        "if False:",
        "tests.resp.test_majority_keys.PartitionTests.test_replica_that_was_away",
    ),
    Mutation(
        "R53",
        "a watermark is lost by a restart",
        "            watermark=self.watermark,\n",
        "",
        "tests.resp.test_majority_keys.PartitionTests.test_replica_that_was_away",
    ),
    Mutation(
        "R53",
        "a member votes for two primaries at once",
        "if self._voted_for != (name, boot_id) and not self._is_vote_free():",
        "if False:",
        "tests.resp.test_majority_keys.PrimaryTests.test_vote_is_kept",
    ),
    Mutation(
        "R53",
        "a result needs no round",
        "if await self.confirm(decision, request):",
        "if True:",
        "tests.resp.test_majority_keys.PrimaryTests.test_unconfirmed_write",
    ),
    Mutation(
        "R53",
        "an idle primary writes without a round",
        "return self.has_lease and self.runtime.now() < self._ended + recent_s",
        "return self.has_lease",
        "tests.resp.test_majority_keys.PrimaryTests.test_no_write_in_a_new_partition",
    ),
    Mutation(
        "R53",
        "a blocked client gets an unconfirmed pop",
        "if served and request.options.placement.majority:",
        "if False:",
        "tests.resp.test_majority_keys.CommandTests.test_blocked_client",
    ),
    Mutation(
        "R53",
        "a script uses a majority key that it has not declared",
        "if rule.needs_majority and self._context.lacks_votes:",
        "if False:",
        "tests.resp.test_majority_keys.CommandTests.test_all_ways",
    ),
    Mutation(
        "R53",
        "a vote names the writes of other keys",
        "return writes.visible(stored)",
        "return stored.vv",
        "tests.resp.test_majority_keys.OtherKeysTests.test_they_are_not_needed",
    ),
    Mutation(
        "R53",
        "a client that waits for a majority key is passed over",
        "if room.park(key):",
        "if False:",
        "tests.resp.test_majority_keys.CommandTests.test_waiters_keep_their_place",
    ),
    Mutation(
        "R38",
        "a side yields before the other has its writes",
        "if held_back and not held_back.isdisjoint(queue):",
        "if False:",
        "tests.resp.test_heals.HealTests.test_backlog",
    ),
    Mutation(
        "R45",
        "a read in a partition renews nothing",
        "await self.renew(batch)",
        "del batch",
        "tests.eviction.test_sessions.SessionTests.test_in_use",
    ),
    Mutation(
        "R45",
        "a replica evicts before it has the reads of the other side",
        " or self._read_sharing.awaits_reads()",
        "",
        "tests.eviction.test_sessions.SessionTests.test_writes_at_the_heal",
    ),
    Mutation(
        "R53",
        "a primary that receives no answers asks replicas as witnesses",
        "[name for name in names if peer(name).failed_since is None]",
        "names",
        "tests.protocol.test_one_sick_node.WitnessTests.test_deaf_primary",
    ),
    Mutation(
        "R53",
        "a primary that receives no answers asks proxies as witnesses",
        "if any(peer(name).failed_since is not None for name in names):",
        "if False:",
        "tests.protocol.test_one_sick_node.WitnessTests.test_deaf_primary",
    ),
)
