"""The shell script and the settings with which ``compose.yaml`` starts a node."""

from __future__ import annotations

import os
import subprocess

from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT


def announce(given: str) -> subprocess.CompletedProcess[str]:
    """Run the script with a ``KVS_ANNOUNCE``; it prints what the node would get."""
    text = (PROJECT / "compose.yaml").read_text("utf-8").replace("$$", "$")
    script = text.partition("    - |\n")[2].partition("exec twistd")[0]
    environ = {
        "PATH": os.defpath,
        "ANNOUNCED_HOST": given,
        "PUBLISHED_HOST": "0.0.0.0",
        "PUBLISHED_PORT": "6381",
    }
    command = "/bin/sh", "-c", script + 'printf %s "$KVS_REDIS_ANNOUNCE"'
    return subprocess.run(
        command, env=environ, capture_output=True, text=True, check=False
    )


class SettingsTests(SynchronousTestCase):
    """A node gets only the variables that the file lists."""

    def test_those_that_a_refusal_of_a_client_names(self) -> None:
        lines = (PROJECT / "compose.yaml").read_text("utf-8").splitlines()
        for name in "KVS_ALLOWED_HOSTS", "KVS_CORS_ORIGINS":
            self.assertIn(f"  {name}:", lines)


class AnnounceTests(SynchronousTestCase):
    """``KVS_ANNOUNCE`` names a host."""

    def test_hosts(self) -> None:
        """The host gets the published port; "none" is no host, in any case."""
        for given, wanted in (
            ("", "127.0.0.1:6381"),
            ("db.example", "db.example:6381"),
            ("fd00::1", "[fd00::1]:6381"),
            ("none", ""),
            ("None", ""),
        ):
            result = announce(given)
            self.assertEqual((result.returncode, result.stdout), (0, wanted))

    def test_switch(self) -> None:
        """A word for yes or no is refused, and not named to clients as a host."""
        for given in "off", "False", "no", "0", "true":
            result = announce(given)
            self.assertEqual(result.returncode, 2)
            self.assertIn("expected a host, or none", result.stderr)
