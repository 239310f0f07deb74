"""The settings of the cap, and sizes with units."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.service.command_lines import parsed


class CapSettingTests(SynchronousTestCase):
    """``KVS_DATA_BYTES_MAX`` and ``KVS_EVICTION_POLICY``."""

    def refusal(self, **environ: str) -> str:
        """Return the line with which a node does not start."""
        return str(self.assertRaises(SystemExit, parsed, **environ))

    def test_units(self) -> None:
        """They mean what they do in Redis and Kubernetes, in every size setting."""
        for text, size in (
            *(("512mb", 2**29), ("2GiB", 2**31), ("1.5 Gi", 3 * 2**29)),
            *(("100M", 10**8), ("20000000", 2 * 10**7), ("0", None)),
            (".5gb", 2**29),
        ):
            settings = parsed(KVS_DATA_BYTES_MAX=text).settings
            self.assertEqual(settings.data_bytes_max, size, text)
        settings = parsed(KVS_VALUE_BYTES_MAX="2kb").settings
        self.assertEqual(settings.value_bytes_max, 2048)

    def test_fractions(self) -> None:
        """A number needs no digit before its point, or after it."""
        for text, seconds in (".5", 0.5), ("1.", 1.0):
            settings = parsed(KVS_SCRIPT_CPU_S=text).settings
            self.assertEqual(settings.script_cpu_s, seconds)
        self.assertIn("expected a number", self.refusal(KVS_SCRIPT_CPU_S="."))

    def test_no_size(self) -> None:
        """The message has examples."""
        for text in "-1", "1.5", "mb", "1e9", "80%", "2 gigs", "9999999tb":
            self.assertIn("64mb or 2GiB", self.refusal(KVS_DATA_BYTES_MAX=text))

    def test_unknown_policy(self) -> None:
        """The message lists the policies."""
        line = self.refusal(KVS_EVICTION_POLICY="allkeys-lfu")
        self.assertIn("expected one of noeviction, allkeys-lru", line)

    def test_cap_below_one_value(self) -> None:
        """Each group needs room for the largest value."""
        line = self.refusal(KVS_DATA_BYTES_MAX="512")
        self.assertIn("raise it, or lower KVS_VALUE_BYTES_MAX", line)
        line = self.refusal(
            KVS_DATA_BYTES_MAX="3mb", KVS_VALUE_BYTES_MAX="1mb", KVS_GROUPS="4"
        )
        self.assertIn("at least 4194304, the size of the largest value in each", line)

    def test_policy_without_cap(self) -> None:
        """The node starts, and warns."""
        [warning] = parsed(KVS_EVICTION_POLICY="allkeys-lru").warnings
        self.assertIn("no key is evicted until you set a cap", warning)
