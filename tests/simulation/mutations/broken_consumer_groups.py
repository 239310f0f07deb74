"""Ways to break the rules for consumer groups (R50)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R50",
        "a delivery does not move the cursor",
        "group.advance(new)",
        "pass",
        History(
            "work_stream node=n0 draw=1; advance milliseconds=2500; "
            "work_stream node=n1 draw=2; work_stream_apart node=n0 draw=3"
        ),
    ),
    Mutation(
        "R50",
        "a group goes by the last delivered id",
        "unread.walk(after(id_at(future_id)) if future_id else None)",
        "unread.walk(after(id_at(self.cursor.last)))",
        History(
            "work_stream_apart node=n0; advance milliseconds=2500; "
            "work_stream_apart node=n1 draw=1; advance milliseconds=2500; "
            "work_stream_apart node=n2 draw=2; advance milliseconds=2500; "
            "work_stream_apart node=n3 draw=3; advance milliseconds=2500; "
            "work_stream_apart node=n4 draw=4; advance milliseconds=2500; "
            "work_stream_apart node=n5 draw=5"
        ),
    ),
    Mutation(
        "R50",
        "a claim forgets the pending entry",
        "group.put_pending(entry_id, Pending(self.consumer, self.delivered_ms, count))",
        "group.drop_pending(entry_id)",
        History(
            "work_stream node=n0 draw=1; advance milliseconds=2500; "
            "work_stream node=n1 draw=2; work_stream_apart node=n0 draw=3"
        ),
    ),
    Mutation(
        "R50",
        "XACK leaves the item",
        "self._editable.draft.remove([item])",
        "pass",
        History(
            "work_stream node=n0 draw=1; advance milliseconds=2500; "
            "work_stream node=n1 draw=2; work_stream_apart node=n0 draw=3"
        ),
    ),
    Mutation(
        "R50",
        "a lost delivery is not undone",
        "put_back = list(islice(group.returned(), count))",
        "put_back = []",
        "tests.resp.test_consumer_groups.BlockingTests.test_a_lost_reply",
    ),
    Mutation(
        "R50",
        "the ids of entries have no offset",
        "(offset := keyspace.rows.context.node.entry_offset())",
        "(offset := None)",
        "tests.resp.test_consumer_groups.SiteTests.test_ids_differ",
    ),
    Mutation(
        "R50",
        "the copies of a cursor are not joined",
        "if len(copies) == 1:\n        return copies[0]\n    epoch",
        "if copies:\n        return copies[0]\n    epoch",
        "tests.resp.test_consumer_groups.SiteTests.test_a_partition",
    ),
    Mutation(
        "R50",
        "the cursors of earlier epochs count",
        "[one for one in copies if one.epoch == epoch]",
        "list(copies)",
        "tests.resp.test_consumer_groups.SiteTests.test_setid_wins",
    ),
    Mutation(
        "R50",
        "a group has only one of its incarnations",
        "sorted({creation_id for one in copies for creation_id in one.creation_ids})",
        "copies[0].creation_ids",
        "tests.resp.test_consumer_groups.RowTests.test_both_sides_create_the_group",
    ),
    Mutation(
        "R50",
        "a new cursor passes entries whose rows are on their way",
        "if may_come and last < last_id(stream):",
        "if False:",
        "tests.resp.test_consumer_groups.OvertakenWriteTests.test_a_new_group",
    ),
    Mutation(
        "R50",
        "a delivery passes entries whose rows are on their way",
        "not unread.lacks_rows or has_all()",
        "True",
        "tests.resp.test_consumer_groups.OvertakenWriteTests.test_a_delivery",
    ),
    Mutation(
        "R50",
        "an entry that is on its way is shown as deleted",
        "if not group.may_come(entry_id):",
        "if True:",
        "tests.resp.test_consumer_groups.OvertakenWriteTests.test_a_claim",
    ),
    Mutation(
        "R50",
        "a node that has removed all others gives the ids of a stream no offset",
        "if len(view.entries) > 1 else None",
        "if self._members.peers else None",
        "tests.protocol.test_stream_ids.RemovalTests.test_two_nodes_remove_each_other",
    ),
)
