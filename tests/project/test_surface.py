"""A program that follows the last release's manual works, or has an upgrade step."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.releases.surface import describe, find_breaks, read, unannounced
from tests.support.sources import PROJECT

PROMISED = {
    "kvs get",
    "kvs get --json optional",
    "kvs get 1:key required",
    "metric kvs_keys gauge",
}
ADVICE = """
Programs that follow the manual of the last release would break.  Bring this back.  Or,
if users gain by the break, name it in a step under "Upgrade" in CHANGELOG.md.
"""


class SurfaceTests(SynchronousTestCase):
    """Users change nothing of their own that the changelog does not name."""

    def test_each_break_has_an_upgrade_step(self) -> None:
        newest = (PROJECT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
        steps = newest.partition("\n### Upgrade\n")[2].partition("\n### ")[0]
        if broken := unannounced(find_breaks(read(), describe()), steps):
            self.fail("\n".join(["", *broken, ADVICE]))

    def test_a_step_covers_only_what_it_names(self) -> None:
        whole = ["kvs why", "kvs why --json optional", "kvs why 1:key required"]
        whole += ["metric kvs_keys gauge", "metric kvs_keys{db}"]
        others = ["kvs get --json optional", "metric kvs_keys_total counter"]
        steps = "- `kvs why` and `kvs_keys` are gone; use `kvs get`, without --json."
        self.assertEqual(unannounced(whole + others, steps), others)

    def test_growth(self) -> None:
        """New things, new options and inputs that become optional break nothing."""
        grown = PROMISED - {"kvs get 1:key required"} | {
            "kvs get 1:key optional",
            "kvs get --raw optional",
            "kvs ls",
            "kvs ls 1:prefix required",
        }
        self.assertEqual(find_breaks(PROMISED, grown), [])

    def test_breaks(self) -> None:
        """Each thing that is lost or newly required is named."""
        changed = PROMISED - {"metric kvs_keys gauge", "kvs get --json optional"}
        needs = {"kvs get --json required", "kvs get 2:version required"}
        self.assertEqual(
            find_breaks(PROMISED, changed | needs),
            [
                "kvs get --json optional",
                "kvs get --json required",
                "kvs get 2:version required",
                "metric kvs_keys gauge",
            ],
        )
