"""The image itself."""

from __future__ import annotations

import contextlib
import re
import signal
import time
from functools import partial
from pathlib import Path

import trustme

from tests.process.asking import HTTPS, put
from tests.process.balancing import is_ready
from tests.process.harness import START_S, STOP_S, wait_until
from tests.support.certificates import write_certificate
from twisted_kvs.service.pid1 import EXIT_STATUS

from .docker import DockerFailed, docker
from .harness import PORT, Container, ContainerCase


class ImageTests(ContainerCase):
    """What the image is, and what it needs."""

    def test_hardened(self) -> None:
        """The image runs without capabilities, and writes only to its volume."""
        [ip] = self.ips[:1]
        node = self.container(
            "--read-only",
            "--cap-drop=ALL",
            "--security-opt=no-new-privileges",
            "--health-interval=1s",
            ip=ip,
            IPPORT=f"{ip}:{PORT}",
        )
        node.run()
        node.ready()
        self.assertEqual(put(node.name, "key", "value").status, 201)
        self.assertEqual(node.within("id", "-u"), "10001")
        self.assertNotIn("plugin cache", node.log_text)
        wait_until(
            "it is healthy",
            lambda: node.inspect("{{.State.Health.Status}}") == "healthy",
        )

    def test_no_directory_on_a_read_only_root(self) -> None:
        """Without a data directory it needs no /tmp, no /dev/shm and no volume."""
        node = self.container(
            "--read-only",
            "--cap-drop=ALL",
            "--ipc=none",
            f"--volume={self.volume('data')}:/data:ro",
            ip=self.ips[0],
            KVS_DATA_DIR="",
        )
        node.run()
        node.ready()
        self.assertEqual(put(node.name, "key", "value").status, 201)

    def test_groups(self) -> None:
        """A hardened container splits its data, and ends in order or as a whole."""
        [ip] = self.ips[:1]
        node = self.container(
            "--read-only",
            "--cap-drop=ALL",
            "--security-opt=no-new-privileges",
            "--health-interval=2s",
            f"--volume={self.volume('data')}:/data",
            ip=ip,
            IPPORT=f"{ip}:{PORT}",
        )
        node.run()
        node.ready()
        keys = [f"key{n}" for n in range(8)]
        for key in keys:
            self.assertEqual(put(node.name, key, key).status, 201)
        node.stop()
        node.discard()
        node.arguments.append("--env=KVS_GROUPS=2")
        node.run()
        node.ready()
        self.wait_agree([node], {key: key for key in keys})
        wait_until(
            "it is healthy",
            lambda: node.inspect("{{.State.Health.Status}}") == "healthy",
        )
        node.stop()
        node.start()
        node.ready()
        child = node.within("cat", "/proc/1/task/1/children").split()[0]
        # The end of the container may come before that of the command.
        with contextlib.suppress(DockerFailed):
            node.within("sh", "-c", f"kill -9 {child}")
        self.assertEqual(docker("wait", node.id), "1")
        self.assertIn("group 0 has ended by signal 9", node.log_text)
        self.assertNotIn("Traceback", node.log_text)
        # That line is critical, which would fail the test.
        node.discard()

    def test_groups_as_another_user(self) -> None:
        """With ``twistd --uid`` a daemon says what that user lacks, or runs as it."""
        node = self.container(ip=self.ips[0], IPPORT=f"{self.ips[0]}:{PORT}")
        node.run()
        name = f"{node.ip}:9000"
        as_root = partial(docker, "exec", "--user=0", node.id, "sh", "-c")
        as_root(f"umask 077; echo {'a' * 32} > /tmp/auth")
        start = (
            f"IPPORT={name} KVS_GROUPS=2 KVS_AUTH_FILE=/tmp/auth KVS_DATA_DIR=/data/2 "
            "twistd --uid=10001 --gid=10001 --pidfile= --logfile=/tmp/log kvs"
        )
        refused = self.assertRaises(DockerFailed, as_root, start)
        self.assertIn("KVS_AUTH_FILE", str(refused))
        as_root(f"test ! -e /data/2 && chown 10001 /tmp/auth && {start}")
        wait_until("it is ready", partial(is_ready, name), START_S)
        self.assertEqual(node.within("find", "/data/2", "!", "-user", "10001"), "")

    def test_without_settings(self) -> None:
        """A node without settings answers from outside its container."""
        node = self.container(ip=self.ips[0])
        node.run()
        node.ready()
        self.assertEqual(put(node.name, "key", "value").status, 201)

    def test_healthy_with_tls(self) -> None:
        """The image's health check passes at a node that requires TLS."""
        [ip] = self.ips[:1]
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        files = write_certificate(directory, trustme.CA(), ip)
        node = self.container(
            f"--volume={directory}:/run/tls:ro",
            "--health-interval=1s",
            ip=ip,
            IPPORT=f"{ip}:{PORT}",
            **{name: f"/run/tls/{Path(path).name}" for name, path in files.items()},
        )
        node.run()
        wait_until(
            "it is healthy",
            lambda: node.inspect("{{.State.Health.Status}}") == "healthy",
        )
        self.assertEqual(put(HTTPS + node.name, "key", "value").status, 201)
        self.assertNotIn("refused a connection", node.log_text)

    def test_no_tools(self) -> None:
        """Whatever installs or compiles stayed behind in the stage that built it."""
        node = self.container(ip=self.ips[0], IPPORT=f"{self.ips[0]}:{PORT}")
        node.run()
        found = node.within(
            "sh", "-c", "command -v gcc cc make git || true; ls /opt /opt/kvs/bin"
        ).split()
        self.assertIn("twistd", found)
        self.assertEqual([name for name in found if name.startswith("pip")], [])
        self.assertNotIn("build", found)
        self.assertEqual([name for name in found if name.startswith("/usr")], [])
        for module in ("pip", "ensurepip", "setuptools"):
            with self.assertRaises(DockerFailed, msg=module):
                node.within("python3", "-c", f"import {module}")
            with self.assertRaises(DockerFailed, msg=module):
                node.within("/usr/bin/env", "-i", "python3", "-c", f"import {module}")

    def test_process_1(self) -> None:
        """The node itself gets the engine's signals."""
        node = self.container(ip=self.ips[0], IPPORT=f"{self.ips[0]}:{PORT}")
        node.run()
        command = node.within("cat", "/proc/1/cmdline").split("\0")
        self.assertEqual(command[2:], ["--nodaemon", "--pidfile=", "kvs", ""])

    def test_told_to_stop_while_it_starts(self) -> None:
        """Process 1 has no default action for a signal: it must not be lost."""
        node = self.container(ip=self.ips[0], IPPORT=f"{self.ips[0]}:{PORT}")
        node.run()
        for looks in (0, 2, 5, 9, 17):
            # Nothing can help before Python itself can take signals.
            wait_until("it takes signals", partial(takes_signals, node))
            # Each look takes some hundredths of a second.
            for _ in range(looks):
                self.assertEqual(node.inspect("{{.State.Running}}"), "true")
            began = time.monotonic()
            docker("stop", node.id)
            took = time.monotonic() - began
            self.assertLess(took, STOP_S, f"told to stop after {looks} looks")
            status = node.inspect("{{.State.ExitCode}}")
            self.assertIn(status, ("0", str(EXIT_STATUS)), node.tail())
            node.start()

    def test_bad_configuration(self) -> None:
        """The container exits with one line that names the wrong variable."""
        node = self.container(ip=self.ips[0], K="0", VIEW="a:1", IPPORT="a:1")
        node.run()
        self.assertEqual(docker("wait", node.id), "1")
        self.assertRegex(node.log_text, r"\Akvs: K [^\n]*'0'[^\n]*\Z")


def takes_signals(node: Container) -> bool:
    """Return whether process 1 of a container handles SIGTERM."""
    status = Path("/proc", node.inspect("{{.State.Pid}}"), "status").read_text()
    handled = re.search(r"^SigCgt:\s*(\w+)$", status, re.MULTILINE)
    assert handled is not None
    return bool(int(handled[1], 16) >> (signal.SIGTERM - 1) & 1)
