"""The declaration of the status, and how its JSON is read."""

from __future__ import annotations

from typing import Annotated

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.support.statuses import PEER, STATUS, status_with
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.status import (
    BadStatus,
    Section,
    SilentGroup,
    Status,
    merged,
    parse_status,
    rules_of,
)


class RuleTests(SynchronousTestCase):
    """The rules for merging groups."""

    def test_every_field_has_a_rule(self) -> None:
        sections = [
            one for one in Section.__subclasses__() if one.__module__ != __name__
        ]
        self.assertIn(Status, sections)
        for section in sections:
            self.assertTrue(all(map(callable, rules_of(section).values())), section)

    def test_a_field_without_a_rule_is_an_error(self) -> None:
        class Counts(Section, frozen=True):
            reads: Annotated[int, sum]
            writes: int

        error = self.assertRaises(TypeError, merged, [Counts(1, 2), Counts(3, 4)])
        self.assertIn("Counts.writes has no rule", str(error))

    def test_the_worst_standing_sorts_first(self) -> None:
        """The rule for standings compares their names."""
        self.assertEqual(sorted(Standing, key=lambda one: one.name), sorted(Standing))


class ReadingTests(SynchronousTestCase):
    """``parse_status``."""

    def test_the_json_keeps_its_fields_and_nulls(self) -> None:
        """A node without groups has neither ``group`` nor ``groups``."""
        sent = msgspec.to_builtins(parse_status(STATUS))
        self.assertEqual(sent, STATUS)

    def test_later_releases_may_add_fields_and_states(self) -> None:
        more = {"since": "tomorrow"}
        later = status_with(**more, disk=more, peers={PEER: more})
        self.assertEqual(later, parse_status(STATUS))
        self.assertEqual(status_with(standing="resting").standing, "resting")

    def test_groups(self) -> None:
        """A machine has the status or the error of each group."""
        groups = [STATUS | {"group": 0}, {"group": 1, "error": "silent"}]
        self.assertEqual(
            status_with(groups=groups).groups,
            (status_with(group=0), SilentGroup(1, "silent")),
        )

    def test_other_answers_are_refused(self) -> None:
        groups: tuple[object, ...] = None, 2, [2], [{}], [{"error": 1}]
        for fields in (
            {},
            {name: STATUS[name] for name in STATUS if name != "view"},
            STATUS | {"versions": "many"},
            STATUS | {"key_patterns": []},
            *(STATUS | {"groups": one} for one in groups),
        ):
            self.assertRaises(BadStatus, parse_status, fields)
