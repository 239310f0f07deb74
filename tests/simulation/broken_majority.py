"""Ways to break the rule for majority keys (R53), and those for a heal."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    named = test and f"tests.resp.test_majority_keys.{test}"
    return Mutation("R53", says, ((old, new),), test=named, majority=True)


MAJORITY = (
    _broken(
        "any side serves majority keys",
        "return votes > len(order)",
        "return votes > 0",
    ),
    _broken(
        "both halves serve majority keys",
        "(order[0] in names)\n        return votes > len(order)",
        "0\n        return votes >= len(order)",
        "PartitionTests.test_first_member_breaks_a_tie",
    ),
    _broken(
        "a member votes for a primary that lacks its watermark",
        "if mark.boot_id != boot_id and not leq(mark.vv, asked.base):",
        "if False:",
        "PartitionTests.test_replica_that_was_away",
    ),
    _broken(
        "a watermark is lost by a restart",
        "            watermark=self.watermark,\n",
        "",
        "PartitionTests.test_replica_that_was_away",
    ),
    _broken(
        "a member votes for two primaries at once",
        "if self._holder != (name, boot_id) and not self._is_free():",
        "if False:",
        "PrimaryTests.test_vote_is_kept",
    ),
    _broken(
        "a result needs no round",
        "if await self.confirm(decision, request):",
        "if True:",
        "PrimaryTests.test_unconfirmed_write",
    ),
    _broken(
        "an idle primary writes without a round",
        "return self.has_lease and self.runtime.now() < self._ended + recent_s",
        "return self.has_lease",
        "PrimaryTests.test_no_write_in_a_new_partition",
    ),
    _broken(
        "a blocked client gets an unconfirmed pop",
        "if served and request.options.majority:",
        "if False:",
        "CommandTests.test_blocked_client",
    ),
    _broken(
        "a script uses a majority key that it has not declared",
        "if majority is not None and key in majority:",
        "if False:",
        "CommandTests.test_all_ways",
    ),
    _broken(
        "a vote names the writes of other keys",
        "return writes.visible(stored)",
        "return stored.vv",
        "OtherKeysTests.test_they_are_not_needed",
    ),
    _broken(
        "a vote omits the majority keys of a stage",
        "chain(changes.inserted, self._minted, staged)",
        "chain(changes.inserted, self._minted)",
        "OtherKeysTests.test_with_a_majority_key",
    ),
    _broken(
        "a vote omits a write that its own commit has replaced",
        "chain(changes.inserted, self._minted, staged)",
        "chain(changes.inserted, staged)",
        "OtherKeysTests.test_replaced_in_its_commit",
    ),
    _broken(
        "a client that waits for a majority key is passed over",
        "if room.park(key):",
        "if False:",
        "CommandTests.test_waiters_keep_their_place",
    ),
    Mutation(
        "R38",
        "a side yields before the other has its writes",
        (("if held and not held.isdisjoint(queue):", "if False:"),),
        test="tests.resp.test_heals.HealTests.test_backlog",
    ),
    Mutation(
        "R45",
        "a read in a partition renews nothing",
        (("await self.renew(due)", "del due"),),
        test="tests.eviction.test_sessions.SessionTests.test_in_use",
    ),
    Mutation(
        "R45",
        "a replica evicts before it has the reads of the other side",
        ((" or self._sharing.awaits_reads()", ""),),
        test="tests.eviction.test_sessions.SessionTests.test_writes_at_the_heal",
    ),
)
