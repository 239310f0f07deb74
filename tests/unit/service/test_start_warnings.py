"""A node warns at its start of settings under which a guarantee does not hold."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.service.command_lines import parsed
from twisted_kvs.service.start_warnings import start_warnings

MEMORY, EARLY = {"KVS_DATA_DIR": ""}, {"KVS_REDIS_COMMIT_MS": "50"}
MAJORITY, IDS = {"KVS_MAJORITY_KEYS": "lock:*"}, {"KVS_ID_KEYS": "id:*"}
CAP = {"KVS_DATA_BYTES_MAX": "1GiB"}
ALLKEYS = CAP | {"KVS_EVICTION_POLICY": "allkeys-lru"}
VOLATILE = CAP | {"KVS_EVICTION_POLICY": "volatile-lru"}


def warnings_of(settings: dict[str, str]) -> list[str]:
    """Return the warnings of a node with these variables."""
    return start_warnings(parsed(KVS_SECRET="s" * 32, **settings), "tcp:8080", None)


class GuaranteeTests(SynchronousTestCase):
    """The settings of a node that has a secret of its own."""

    def test_harmless_settings(self) -> None:
        """The defaults give no warning, nor does what the guarantees allow for."""
        for settings in (
            {},
            MAJORITY | IDS | EARLY | CAP,
            MEMORY | ALLKEYS | {"KVS_WRITE_COPIES": "1", "KVS_DRAIN_S": "0"},
            VOLATILE | IDS,
            ALLKEYS | MAJORITY,
            {"KVS_DEAD_AFTER_S": "3", "KVS_GOSSIP_INTERVAL_S": "0.1"},
        ):
            self.assertEqual(warnings_of(settings), [], settings)

    def test_weakening_settings(self) -> None:
        """One warning names the settings, and what can happen."""
        for settings, words in (
            (MEMORY | MAJORITY, "forgets its votes"),
            (MEMORY | IDS, "an id again"),
            (MEMORY | EARLY, "for good"),
            (ALLKEYS | IDS, "ids again"),
            ({"KVS_REDIS_LOCAL": "1"}, "no single order"),
            ({"KVS_DEAD_AFTER_S": "1"}, "granted twice"),
            ({"KVS_DEAD_AFTER_S": "10"}, "fail for longer"),
            ({"KVS_GOSSIP_INTERVAL_S": "1"}, "longer to agree"),
        ):
            [warning] = warnings_of(settings)
            for part in (words, *settings.keys() - CAP.keys()):
                self.assertIn(part, warning)
