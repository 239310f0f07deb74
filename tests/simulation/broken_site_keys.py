"""Ways to break the rules for ordered keys, ids and late elements (R48, R49)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_KEYS, _LATE = "tests.resp.test_site_keys", "tests.resp.test_late_elements"


def _ids(says: str, old: str, new: str) -> Mutation:
    return Mutation("R48", says, ((old, new),), merging=True)


def _ordered(says: str, *patches: tuple[str, str]) -> Mutation:
    return Mutation("R48", says, patches, merging=True, sites=True)


def _trims(says: str, old: str, new: str) -> Mutation:
    return Mutation("R49", says, ((old, new),), queues=True)


def _tested(rule: str, says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation(rule, says, ((old, new),), test=test)


SITE_KEYS = (
    _ids("all members share an offset", "members.view.id_offset(members.me)", "0"),
    _ids(
        "a node without its data increments",
        "if has_data and leq(durable.dropped, durable.vv):",
        "if True:",
    ),
    _tested(
        "R48",
        "the offset of a member is its number",
        "offsets[name] = _free_offset(name, taken)",
        "offsets[name] = self.numbers[name]",
        f"{_KEYS}.IdTests.test_offsets",
    ),
    _tested(
        "R48",
        "ordered keys stay at their site",
        "self._ordered = compiled(settings.ordered_keys)",
        "self._ordered = None",
        f"{_KEYS}.OrderedTests.test_scripts_and_transactions",
    ),
    _ordered(
        "the fast path ignores ordered keys",
        ("self.site_rules.ordered_keys or ()", "()"),
    ),
    _ordered(
        "all keys leave their site if some are ordered",
        ("any(map(keys.__contains__, plan.declared_keys()))", "True"),
    ),
    _tested(
        "R48",
        "a script uses an ordered key at its site, if it has not declared it",
        "if ordered is not None and key in ordered:",
        "if False:",
        f"{_KEYS}.OrderedTests.test_scripts_and_transactions",
    ),
    _tested(
        "R48",
        "other keys of a pipeline go along with an ordered one",
        "rules.is_ordered(step) != rules.is_ordered(first)",
        "False",
        f"{_KEYS}.OrderedTests.test_a_pipeline_is_divided",
    ),
    _tested(
        "R44",
        "XREAD waits at the primary of the cluster",
        'site = "" if leaves else node.members.sites.own',
        'site = ""',
        f"{_KEYS}.BlockedReadTests.test_own_entries",
    ),
    _trims("a trim spares nothing", "kept.stop, late)", "kept.stop)"),
    _trims(
        "a trim spares no element in a row", "if track.name in spared:", "if False:"
    ),
    _trims(
        "the client's node does not send its record",
        "if reads.is_used and one.uses_indexes()",
        "if False",
    ),
    _trims("the replica keeps no record", "self._kept.keep(self._running)", "pass"),
    _trims(
        "a replica trims although it lacks what was read",
        "is_behind = _is_behind(reads, history, record)",
        "is_behind = False",
    ),
    _tested(
        "R49",
        "the read of another client replaces the record",
        "carrying(record, united(late))",
        "carrying(record, {})",
        f"{_LATE}.TrimTests.test_another_reader",
    ),
    _trims(
        "every unseen insertion is late",
        "context.has_seen(make_tag(first - 1, name))",
        "False",
    ),
    _tested(
        "R49",
        "no insertion is late",
        "context.has_seen(make_tag(first - 1, name))",
        "True",
        "tests.resp.test_late_elements.TrimTests.test_insertions",
    ),
    _tested(
        "R49",
        "a push is late for elements that were removed before it",
        "reach = outermost(ends)",
        "pass",
        f"{_LATE}.OneWriterTests.test_a_slow_clock",
    ),
    _tested(
        "R49",
        "a replica is behind if it has compacted what was read",
        " or reads.has_received(record.dots)",
        "",
        f"{_LATE}.OneWriterTests.test_a_compacted_list",
    ),
    _tested(
        "R49",
        "writes that were given up count as received",
        "covers(vv, dot) and not cuts.above(dot) for dot in dots",
        "covers(vv, dot) for dot in dots",
        f"{_LATE}.LaggingTests.test_a_lost_disk",
    ),
    _tested(
        "R49",
        "XTRIM MINID removes entries behind the last delivered id",
        "if minid <= id_at(cursor.last) + 1",
        "if False",
        f"{_LATE}.StreamTests.test_a_trim_by_id",
    ),
    _tested(
        "R49",
        "after XSETID, a lower id counts as a late entry",
        "group.move(delivered, group.cursor.read)",
        "pass",
        f"{_LATE}.StreamTests.test_a_lowered_id",
    ),
    _tested(
        "R49",
        "LSET counts late elements",
        "sequence.without(late).at(index) or sequence.at(index)",
        "sequence.at(index)",
        f"{_LATE}.TrimTests.test_lset",
    ),
)
