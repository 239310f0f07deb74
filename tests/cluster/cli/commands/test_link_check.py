"""``kvs link check``, and what ``kvs`` says about checks and shared files."""

from __future__ import annotations

import time
from typing import Any

from msgspec.structs import replace

from tests.support.cli.machines import CommandsCase
from tests.support.links.shops import (
    NOW,
    content,
    pass_wall_time,
    report,
    send,
    status_report,
)
from tests.support.links.status_cases import new_report


class OfficeTests(CommandsCase):
    """The commands run at a head office, whose shop only reports."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        self.office = self.machine(1)
        self.network.advance(1)

    def printed(self, line: str, status: int = 0) -> str:
        return self.kvs(self.office, *line.split(), status=status).output

    def report(self, check: str = "", **pull: Any) -> str:
        """Let the shop report; return the check that head office wants."""
        return str(content(send(self.office, new_report(check, **pull)).reply)["check"])

    def test_it_says_what_was_repaired(self) -> None:
        """Earlier repairs do not count."""
        first = self.report(repaired=1)
        self.report(first, repaired=1)

        def check(seconds: float) -> None:
            self.report(self.report(first, repaired=1), repaired=4, checked_at=NOW)

        self.patch(time, "sleep", check)
        self.assertEqual(self.printed("link check shop7"), "shop7: repaired 3 keys\n")

    def test_it_waits_with_a_limit(self) -> None:
        """The command fails when the time is up, unless it was told not to wait."""
        self.report(self.report())
        self.assertIn("still checking", self.printed("link check --all --wait 5", 1))
        self.assertIn("still checking", self.printed("link check --all --no-wait"))
        self.assertIn("the link compares the keys", self.printed("status"))

    def test_links_that_cannot_check(self) -> None:
        """The command does not wait for them."""
        report(self.office, "away", every_s=1)
        self.network.advance(3)
        self.assertEqual(
            self.printed("link check --all", 1).splitlines(),
            [
                "away: checks when it is no longer cut: the shop does not report",
            ],
        )

    def test_a_link_with_an_outdated_node_does_not_pass_for_checked(self) -> None:
        send(self.office, replace(status_report(), ca_id=None))
        self.assertIn("update all nodes", self.printed("link check shop7 --wait 5", 1))

    def test_paused_link(self) -> None:
        """The command does not wait for it, and says why."""
        self.report(self.report())
        self.printed("link set shop7 --pause")
        self.assertEqual(
            self.printed("link check shop7 --wait 5", 1),
            "shop7: checks when it is no longer paused\n",
        )

    def test_bad_input(self) -> None:
        """The error says what the command expects."""
        self.assertIn("no links", self.printed("link check", 2))
        self.report()
        self.assertIn("expected the NAME", self.printed("link check", 2))
        self.assertIn("no link 'x'", self.printed("link check x", 2))
        self.assertIn("one of them", self.printed("link check shop7 --all", 2))

    def test_a_shared_file(self) -> None:
        """No command advises a choice, and none is taken."""
        held = status_report(held=True)
        for cluster in "bab":
            send(self.office, replace(held, cluster=cluster))
        self.assertNotIn("kvs link resume", self.printed("status"))
        for line, status in ("", 0), ("shop7 --continue", 1), ("--all --continue", 0):
            text = self.printed(f"link resume {line}", status)
            self.assertIn("two machines run this link", text)
            self.assertNotIn("--continue", text)
        answer = content(send(self.office, replace(held, cluster="b")).reply)
        self.assertNotIn("choices", answer)
