"""A node says at its start which settings have no effect, and why."""

from __future__ import annotations

from pathlib import Path
from typing import cast

from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.startup import configured
from twisted_kvs.service.configuration.variables import NAMES
from twisted_kvs.tap import INodeReactor, node_service

OTHERS = "127.0.0.1:8081,127.0.0.1:8082"
CLUSTER, JOINING = {"VIEW": f"127.0.0.1:8080,{OTHERS}"}, {"KVS_JOIN": OTHERS}
EARLY, REDIS = {"KVS_REDIS_COMMIT_MS": "50"}, {"KVS_REDIS_LISTEN": "tcp:6379"}
LOCAL, ORDERED = {"KVS_REDIS_LOCAL": "1"}, {"KVS_ORDERED_KEYS": "jobs:*"}
COPIES, SPREAD = {"KVS_WRITE_COPIES": "2"}, {"KVS_SPREAD": "1"}
CPU = {"KVS_SCRIPT_CPU_S": "5"}
UNUSED: tuple[tuple[dict[str, str], str, str], ...] = (
    ({"K": "3"}, "K", "above 1, the number of members"),
    (CLUSTER | {"K": "5"}, "K", "above 3"),
    (JOINING | {"K": "5"}, "K", "takes K from the cluster"),
    (JOINING | {"VIEW": OTHERS}, "VIEW", "does not name this node"),
    (COPIES, "KVS_WRITE_COPIES", "on one node only"),
    (CLUSTER | COPIES | {"K": "1"}, "KVS_WRITE_COPIES", "only one replica"),
    (SPREAD, "KVS_SPREAD", "only one replica"),
    ({"KVS_DEAD_AFTER_S": "3"}, "KVS_DEAD_AFTER_S", "the only member"),
    (LOCAL, "KVS_REDIS_LOCAL", "the only member"),
    (CLUSTER | ORDERED, "KVS_ORDERED_KEYS", "without KVS_SITE"),
    (CLUSTER | ORDERED | {"KVS_SITE": "a"}, "KVS_ORDERED_KEYS", "and KVS_LOCAL_KEYS"),
    (CLUSTER | {"KVS_LOCAL_KEYS": "*"}, "KVS_LOCAL_KEYS", "without KVS_SITE"),
    (EARLY, "KVS_REDIS_COMMIT_MS", "see KVS_REDIS_LISTEN"),
    (CLUSTER | EARLY | REDIS | LOCAL, "KVS_REDIS_COMMIT_MS", "not the primary"),
    (CPU | {"KVS_REDIS_SCRIPTS": "0"}, "KVS_SCRIPT_CPU_S", "turns scripts off"),
    ({"KVS_LINK_PROXY": "proxy.example:3128"}, "KVS_LINK_PROXY", "without KVS_LINK"),
    (
        {"KVS_LOG_REQUESTS": "1", "KVS_LOG_LEVEL": "warn"},
        "KVS_LOG_REQUESTS",
        "lower KVS_LOG_LEVEL",
    ),
)
"""The settings of a node, the one without effect, and words of the reason."""
TESTED_ELSEWHERE = {
    *("KVS_EVICTION_POLICY", "KVS_OLD_SITE", "KVS_JOIN"),  # A warning.
    "KVS_ALLOWED_HOSTS",
    # The node does not start if it cannot use these.
    *("KVS_TLS", "KVS_TLS_CERT", "KVS_TLS_KEY", "KVS_TLS_CA", "KVS_LINK"),
    *("KVS_REDIS_ANNOUNCE", "KVS_CONNECTIONS_MAX", "KVS_SECRET", "KVS_SECRET_FILE"),
}
ALWAYS_IN_EFFECT = {
    *("IPPORT", "KVS_LISTEN", "KVS_REDIS_LISTEN", "KVS_DATA_DIR", "KVS_GROUPS"),
    *("KVS_SITE", "KVS_AUTH_FILE", "KVS_CORS_ORIGINS", "KVS_DRAIN_S"),
    *("KVS_ID_KEYS", "KVS_MAJORITY_KEYS", "KVS_REDIS_SCRIPTS", "KVS_GOSSIP_INTERVAL_S"),
    *("KVS_DATA_BYTES_MAX", "KVS_VALUE_BYTES_MAX", "KVS_BODY_BYTES_IN_FLIGHT_MAX"),
    *("KVS_REQUESTS_IN_FLIGHT_MAX", "KVS_STREAMS_MAX", "KVS_LOG_FORMAT"),
    *("KVS_LOG_LEVEL", "KVS_EXEMPT_KEYS"),
}


def lines_of(*argv: str, **settings: str) -> list[str]:
    """Start and stop a node; return its lines about settings without effect."""
    reactor = MemoryReactorClock()
    configuration = configured(
        *argv, KVS_DATA_DIR="", KVS_LISTEN="tcp:8080", **settings
    )
    service = node_service(configuration, cast(INodeReactor, reactor))
    with capturedLogs() as events:
        service.privilegedStartService()
        service.startService()
    service.stopService()
    reactor.pump([0.1] * 50)
    lines = [str(event.get("line")) for event in events]
    return [line for line in lines if "has no effect" in line]


class UnusedSettingTests(SynchronousTestCase):
    """Whole nodes on a reactor in memory."""

    def test_the_log_says_why(self) -> None:
        """One line names the setting, and gives the reason."""
        for settings, name, words in UNUSED:
            [line] = lines_of(**settings)
            self.assertTrue(line.startswith(f"{name} has no effect"), line)
            self.assertIn(words, line)

    def test_names_at_a_node_with_tokens(self) -> None:
        (auth := Path(self.mktemp())).write_text("a" * 40)
        [line] = lines_of(KVS_ALLOWED_HOSTS="a.org", KVS_AUTH_FILE=str(auth))
        self.assertIn("KVS_ALLOWED_HOSTS has no effect", line)

    def test_options_count_like_variables(self) -> None:
        """A setting also counts as given if it is on the command line."""
        self.assertEqual(len(lines_of("--spread", "--write-copies", "2")), 2)

    def test_settings_in_effect(self) -> None:
        """The log is silent about them, and about defaults."""
        for settings in (
            {},
            {"K": "1", "KVS_SPREAD": "0", "KVS_REDIS_COMMIT_MS": "0"},
            EARLY | REDIS | CPU | {"KVS_LOG_REQUESTS": "1"},
            CLUSTER | COPIES | SPREAD | {"K": "3", "KVS_DEAD_AFTER_S": "3"},
            CLUSTER | ORDERED | LOCAL,
            CLUSTER | EARLY | REDIS | {"KVS_SITE": "berlin"},
            CLUSTER | ORDERED | {"KVS_SITE": "berlin", "KVS_LOCAL_KEYS": "*"},
            JOINING | COPIES | SPREAD | LOCAL,
            JOINING | CLUSTER | {"K": "3"},
        ):
            self.assertEqual(lines_of(**settings), [], settings)

    def test_each_setting_is_judged(self) -> None:
        """The author of a new setting decides whether it can be without effect."""
        judged = {name for _, name, _ in UNUSED} | TESTED_ELSEWHERE | ALWAYS_IN_EFFECT
        self.assertEqual(judged, set(NAMES))
