"""Ways to break the rules of lists and streams."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R42",
        "a push is placed by the clock alone",
        "max(distance + 1, int.from_bytes(tag[:STAMP_BYTES]))",
        "int.from_bytes(tag[:STAMP_BYTES])",
        History("advance milliseconds=2000; push_behind_clock draw=1"),
    ),
    Mutation(
        "R42",
        "a merge keeps both copies of a repeated push",
        "dropped += [(writer, place) for place in places]",
        "pass",
        History(
            "advance milliseconds=2000; crash_before_answer node=n1 draw=1",
            k=3,
            modes=("queues",),
        ),
    ),
    Mutation(
        "R43",
        "a far worker gets a job whose data its node cannot reach",
        "if await self._pop_barrier.wait(pop, past):",
        "if True:",
        History(
            "cut_off_worker node=n1; cut_off_worker node=n1 draw=1",
            nodes=3,
            k=3,
            sites=("aab", 80),
        ),
    ),
    Mutation(
        "R44",
        "the client that blocked last is served first",
        "return list(self._queues.get(key, ()))",
        "return list(self._queues.get(key, ()))[::-1]",
        "tests.slow.resp.test_queues.BlockingTests.test_order",
    ),
    Mutation(
        "R49",
        "a trim spares nothing",
        "kept_range.stop, late)",
        "kept_range.stop)",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "a trim spares no element in a row",
        "if track.name in spared:",
        "if False:",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "the client's node does not send its record",
        "if reads.is_used and one.uses_indexes()",
        "if False",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "the replica keeps no record",
        "self._node_reads.keep(self._running)",
        "pass",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "every unseen insertion is late",
        "context.has_seen(make_tag(first - 1, name))",
        "False",
        History(
            "edit_list node=n0; edit_list node=n1 draw=1; "
            "edit_list node=n2 draw=2; edit_list node=n3 draw=3; "
            "edit_list node=n4 draw=4; edit_list node=n5 draw=5"
        ),
    ),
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
)
