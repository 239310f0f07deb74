"""Ways to break the rules for consumer groups (R50)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _simulated(says: str, old: str, new: str) -> Mutation:
    return Mutation("R50", says, ((old, new),), queues=True)


def _tested(says: str, old: str, new: str, test: str) -> Mutation:
    name = f"tests.resp.test_consumer_groups.{test}"
    return Mutation("R50", says, ((old, new),), test=name)


CONSUMER_GROUPS = (
    _simulated("a delivery does not move the cursor", "group.advance(new)", "pass"),
    _simulated(
        "a group goes by the last delivered id",
        "rest.walk(after(id_at(floor)) if floor else None)",
        "rest.walk(after(id_at(self.cursor.last)))",
    ),
    _simulated(
        "a claim forgets the pending entry",
        "group.put_pending(entry_id, Pending(self.consumer, self.delivered_ms, count))",
        "group.drop_pending(entry_id)",
    ),
    _simulated("XACK leaves the item", "self._changing.draft.remove([item])", "pass"),
    _tested(
        "a lost delivery is not undone",
        "returned = list(islice(group.returned(), count))",
        "returned = []",
        "BlockingTests.test_a_lost_reply",
    ),
    _tested(
        "the ids of entries have no offset",
        "(offset := keyspace.rows.store_view.node.entry_offset())",
        "(offset := None)",
        "SiteTests.test_ids_differ",
    ),
    _tested(
        "the copies of a cursor are not joined",
        "if len(copies) == 1:\n        return copies[0]\n    epoch",
        "if copies:\n        return copies[0]\n    epoch",
        "SiteTests.test_a_partition",
    ),
    _tested(
        "the cursors of earlier epochs count",
        "[one for one in copies if one.epoch == epoch]",
        "list(copies)",
        "SiteTests.test_setid_wins",
    ),
    _tested(
        "a group has only one of its incarnations",
        "sorted({found for one in copies for found in one.incarnations})",
        "copies[0].incarnations",
        "RowTests.test_both_sides_create_the_group",
    ),
    _tested(
        "a new cursor passes entries whose rows are on their way",
        "if may_come and last < last_id(stream):",
        "if False:",
        "OvertakenWriteTests.test_a_new_group",
    ),
    _tested(
        "a delivery passes entries whose rows are on their way",
        "not rest.lacks_rows or has_all()",
        "True",
        "OvertakenWriteTests.test_a_delivery",
    ),
    _tested(
        "a pending entry is dropped if its row has overtaken the head",
        "(view.lacks_rows or self.is_in_row(entry_id))",
        "view.lacks_rows",
        "OvertakenWriteTests.test_a_claim",
    ),
    _tested(
        "an entry that is on its way is shown as deleted",
        "if not group.may_come(entry_id):",
        "if True:",
        "OvertakenWriteTests.test_a_claim",
    ),
)
