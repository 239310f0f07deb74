"""A cluster of the last release is updated node by node, under load (R29)."""

from __future__ import annotations

import shutil

from tests.process.asking import status
from tests.process.harness import NodeProcess, wait_until
from tests.process.updating import UpdateCase
from twisted_kvs.core.formats.protocol import (
    LAST_RELEASE,
    PROTOCOL_MIN,
    PROTOCOL_VERSION,
)
from twisted_kvs.core.release import RELEASE


class RollingUpdateTests(UpdateCase):
    """No request fails, no answer is stale, and nothing is lost."""

    def test_from_the_last_release(self) -> None:
        """A node can be put back until all are updated; then the old one is refused."""
        self.begin(self.start_released)
        first, second, *_, last = self.nodes
        with self.load.running():
            for node in self.nodes[:-1]:
                self.replace(node, self.start_current)
            self.replace(second, self.start_released)
            self.replace(last, self.start_current)
            held = status(first.name)["protocol"]
            self.assertEqual(held["version"], PROTOCOL_MIN)
            self.assertEqual(held["held_back_by"], [second.name])
            wait_until("each release is known", lambda: self.knows_releases(second))
            self.replace(second, self.start_current)
            wait_until("all are updated", lambda: self.uses(PROTOCOL_VERSION))
        self.assert_all_well()
        second.stop()
        self.assert_release_refuses(second)
        kept = second.data.rename(second.data.with_name("kept"))
        self.start_released(second)
        refusal = f"{second.name} speaks protocol version {PROTOCOL_MIN}, but"
        wait_until("the old program is refused", lambda: refusal in first.log_text)
        wait_until(
            "it does not count as alive",
            lambda: not status(first.name)["peers"][second.name]["alive"],
        )
        second.stop()
        shutil.rmtree(second.data)
        kept.rename(second.data)
        self.start_current(second)
        wait_until(
            "it is back", lambda: self.uses(PROTOCOL_VERSION) and self.are_ready()
        )
        self.assert_all_well()

    def knows_releases(self, old: NodeProcess) -> bool:
        """Return whether the first node shows the last release for one peer only."""
        peers = status(self.names[0])["peers"]
        shown = {name: peer["release"] for name, peer in peers.items()}
        expected = dict.fromkeys(self.names[1:], RELEASE) | {old.name: LAST_RELEASE}
        return shown == expected
