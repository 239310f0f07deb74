"""Ways to break the rules for a node's second try of a write, R22 and R42."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_second_tries."
_PUSHES = "tests.protocol.test_pushes.RepeatedPushTests."
_CRASH = "advance milliseconds=2000; crash_before_answer node=n1 draw=1"
_SPARES = "if not (lacks_first and leq(version.past, replica.applied_vv))"


def _replaced(draw: int, before: str = "") -> History:
    scenario = f"replace_first_try node=n0 key=0 draw={draw}"
    return History(f"{before}advance milliseconds=12000; {scenario}", k=3)


MUTATIONS = (
    Mutation(
        "R13",
        "a replica takes the write of a frozen machine",
        "if forward.late_after_ms and late_ms > 0 and late_ms > _travel_ms(forward):",
        "if False:",
        "tests.protocol.test_freezes.FreezeTests.test_put",
    ),
    Mutation(
        "R13",
        "a frozen machine keeps the connections of its clients",
        "self.settings, self.freezes = settings, freezes or Freezes(clock.seconds)",
        "self.settings, self.freezes = settings, Freezes(clock.seconds)",
        "tests.protocol.test_freezes.FreezeTests.test_redis_write",
    ),
    Mutation(
        "R22",
        "a second try adds a removed member again",
        "        drop_repeated(joined, states)",
        "        pass",
        "tests.protocol.test_repeated_puts.RepeatedPutTests.test_member",
    ),
    Mutation(
        "R22",
        "tries that add other members count as copies",
        "mark = record.process, record.number, step, checksum",
        "mark = record.process, record.number, step",
        "tests.protocol.test_repeated_puts.RepeatedPutTests.test_script",
    ),
    Mutation(
        "R22",
        "a page that is split forgets the records of requests",
        "part.history.pushes = old.pushes",
        "pass",
        "tests.protocol.test_repeated_puts.RepeatedPutTests.test_move_into_pages",
    ),
    Mutation(
        "R22",
        "a try is dated back although the primary knows that none has run",
        "return request.with_attempt(repeat=None)",
        "return request",
        "tests.resp.test_forwarded_sets.ForwardedSetTests.test_locked_after_a_lost_try",
    ),
    Mutation(
        "R22",
        "a second try has the time of its execution",
        "editor.dated(dating.ts), min(dating.ts, ts)",
        "editor.dated(dating.ts), ts",
        _replaced(0),
    ),
    Mutation(
        "R22",
        "a second try is dated by the forwarder's clock alone",
        "min(behind, default=own_us)",
        "own_us",
        _replaced(0, "skew node=n3 seconds=3600; "),
    ),
    Mutation(
        "R22",
        "a second try replaces a version whose past its node lacks",
        _SPARES,
        "if not lacks_first",
        _TESTS + "HttpTests.test_replaced_at_a_node_that_lacks_the_first_try",
    ),
    Mutation(
        "R22",
        "a second try replaces all that its forwarder has",
        "*pasts_without(versions, spared))",
        "*pasts_without(versions, ()))",
        _TESTS + "PlainWriteTests.test_replaced_at_the_forwarder",
    ),
    Mutation(
        "R22",
        "a second try trusts the ids after a restart",
        _SPARES,
        "if not leq(version.past, replica.applied_vv)",
        _TESTS + "RedisTests.test_ids_that_were_lost_in_a_restart",
    ),
    Mutation(
        "R22",
        "a second try replaces a later version below the floor",
        "return not self.remembers(self._first_sent_at(request)) and any(",
        "return False and any(",
        _TESTS + "RedisTests.test_ids_that_were_lost_and_a_past_that_was_forgotten",
    ),
    Mutation(
        "R22",
        "a second try spares each version with a later timestamp",
        _SPARES,
        "if True",
        _TESTS + "PlainWriteTests.test_a_second_try_replaces_a_value_from_a_fast_clock",
    ),
    Mutation(
        "R22",
        "a second try replaces a later write of the new primary",
        "or self._is_later(version, request)",
        "or False",
        _TESTS + "RedisTests.test_a_write_of_the_new_primary_is_not_lost",
    ),
    Mutation(
        "R22",
        "a conditional second try is dated before what it has read",
        "state = _dating_after_reads(state, batch)",
        "pass",
        _TESTS + "RedisTests.test_a_second_try_that_copies_such_a_write",
    ),
    Mutation(
        "R22",
        "a second try changes a CRDT with the present time",
        "if self._dated_us is None:",
        "if True:",
        _TESTS + "RedisTests.test_field_of_a_hash_with_ttls",
    ),
    Mutation(
        "R22",
        "the id of a client is not stored",
        "requests=self.executed.to_store(),",
        "requests=None,",
        "tests.protocol.test_stored_ids.StoredIdTests.test_restarts",
    ),
    Mutation(
        "R42",
        "a merge keeps both copies of a repeated push",
        "dropped += [(writer, place) for place in places]",
        "pass",
        History(_CRASH, k=3, modes=("queues",)),
    ),
    Mutation(
        "R42",
        "a repeated push survives the removal of its first copy",
        "elements.lacking(marks.get(mark, []))",
        "elements.lacking([])",
        _PUSHES + "test_popped_at_the_old_primary",
    ),
    Mutation(
        "R42",
        "a merge keeps the first copy of a repeated push",
        "for record in reversed(tries):",
        "for record in tries:",
        _PUSHES + "test_stream_keeps_the_id_that_the_client_got",
    ),
    Mutation(
        "R42",
        "a repeated push of other elements counts as a copy",
        "mark = self.first_step + step, checksum",
        "mark = self.first_step + step, 0",
        _PUSHES + "test_a_second_run_that_moves_another_job_loses_neither",
    ),
    Mutation(
        "R42",
        "the record of a push is dropped before a repeated push is ruled out",
        "number < unfinished[-1] and number not in unfinished",
        "number < unfinished[-1]",
        _PUSHES + "test_a_later_request_of_the_same_node",
    ),
    Mutation(
        "R42",
        "the record of a repeated push is dropped when its request ends",
        "return is_over and not record.earlier_tries",
        "return is_over",
        _PUSHES + "test_pushes_before_the_first_try_returns",
    ),
    Mutation(
        "R42",
        "a repeated push runs beside its first copy",
        "if is_twin and mark in _places(one):",
        "if False:",
        _PUSHES + "test_first_try_with_an_early_date_and_without_its_id",
    ),
    Mutation(
        "R42",
        "a record is swept while a repeated push may still come",
        "self._forgettable.passed_us - _REPEATS_US",
        "self._forgettable.passed_us",
        _PUSHES + "test_first_try_with_an_early_date_and_without_its_id",
    ),
)
