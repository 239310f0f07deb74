"""The launcher and the processes of its groups: start, signals, logs and end (G3)."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from itertools import count
from pathlib import Path

import trustme

from tests.process.asking import HTTPS, ask, get, put
from tests.process.balancing import is_ready
from tests.process.harness import (
    RUN_TWISTD,
    SERVE,
    START_S,
    STOP_S,
    TWIST,
    TWISTD,
    NodeProcess,
    clean_environment,
    free_names,
    patiently,
    wait_until,
)
from tests.process.machines import (
    RealMachinesCase,
    children,
    own_port,
    redis_port,
    wait_ready,
)
from tests.process.pids import end, is_gone
from tests.support.certificates import write_certificate
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.groups.connections import LATE_S
from twisted_kvs.slots import SlotRange

KEYS = [next(k for n in count() if x.has(k := f"key{n}")) for x in SlotRange.all_of(2)]
"""One of each group."""
AS_A_JOB = (
    "import os, signal; os.setpgid(0, 0);"
    "signal.signal(signal.SIGINT, signal.default_int_handler);"
)
"""As a shell starts a command; what runs in its background ignores SIGINT."""


def has_left(name: str) -> bool:
    """Return whether a process answers that it is not ready."""
    return ask(name, "GET", "/health/ready").status == 503


class LauncherCase(RealMachinesCase):
    """A test with one machine of two groups."""

    def setUp(self) -> None:
        super().setUp()
        [self.name] = free_names(1)

    def start(self, command: Sequence[str] = TWISTD, **settings: str) -> NodeProcess:
        """Start the machine; return as soon as its children exist."""
        machine = self.machine(self.name, 2, **settings)
        machine.command = command
        machine.start()
        self.find_children(machine)
        return machine

    def find_children(self, machine: NodeProcess) -> None:
        wait_until("two children", lambda: len(children(machine)) == 2, START_S)
        self.children = children(machine)
        for pid in self.children:
            self.addCleanup(end, pid)
        # It runs first: a launcher would log the end of a child as a fault.
        self.addCleanup(machine.discard)

    def started(self, command: Sequence[str] = TWISTD, **settings: str) -> NodeProcess:
        machine = self.start(command, **settings)
        wait_ready(machine)
        return machine

    def wait_for_line(self, machine: NodeProcess, text: str, times: int = 1) -> None:
        wait_until(text, lambda: machine.log_text.count(text) >= times)

    def assert_all_gone(self) -> None:
        self.assertEqual([pid for pid in self.children if not is_gone(pid)], [])

    def take_problems(self, machine: NodeProcess) -> list[str]:
        """Return the messages above level info, except that about the secret."""
        found = re.findall(r" (?:warn|error|critical) +\S+ (.*)", machine.log_text)
        self.assertNotIn("Traceback", machine.log_text)
        machine.log.unlink()
        return [line for line in found if "default secret" not in line]


class StopTests(LauncherCase):
    """How a machine ends."""

    def test_lives_and_dies_as_a_whole(self) -> None:
        """Whichever process is killed, none stays; the next start has all data."""
        machine = self.started(SERVE, KVS_DRAIN_S="300")
        for key in KEYS:
            self.assertIn(patiently(put, self.name, key, key).status, (200, 201))
        machine.kill()
        wait_until("no child is left", lambda: all(map(is_gone, self.children)))
        machine.start()
        self.find_children(machine)
        wait_ready(machine)
        for key in KEYS:
            self.assertEqual(patiently(get, self.name, key).fields["value"], key)
        os.kill(self.children[1], signal.SIGKILL)
        self.assertEqual(machine.ended(STOP_S), 1)
        self.assert_all_gone()
        self.assertNotIn("second signal", machine.log_text)
        cause = "the process of group 1 has ended by signal 9"
        self.assertEqual(
            [line for line in self.take_problems(machine) if "this node ends" in line],
            [f"{cause}, so this node ends; start it again"],
        )

    def test_drain(self) -> None:
        """A machine that drains is not ready, but answers until the drain is over."""
        machine = self.started(KVS_DRAIN_S="3")
        machine.signal(signal.SIGTERM)
        wait_until("it leaves", partial(has_left, self.name))
        for key in KEYS:
            self.assertEqual(put(self.name, key, "value").status, 201)
        self.assertIn(machine.ended(3 + STOP_S), (0, -signal.SIGTERM))
        self.assert_all_gone()
        self.assertEqual(self.take_problems(machine), [])

    def test_signals_to_all_count_once(self) -> None:
        """Ctrl-C, or SIGTERM to all processes, begins a drain; a second one ends it."""
        command = ("-c", AS_A_JOB + RUN_TWISTD, *TWISTD[2:])
        for number in (signal.SIGINT, signal.SIGTERM):
            machine = self.started(command, KVS_DRAIN_S="300")
            os.killpg(machine.pid, number)
            for group, key in enumerate(KEYS):
                at = own_port(self.name, group)
                wait_until("it leaves", partial(has_left, at))
                self.assertIn(patiently(put, at, key, "value").status, (200, 201))
            self.assertNotIn("second signal", machine.log_text)
            os.killpg(machine.pid, number)
            self.assertIn(machine.ended(STOP_S), (0, -number))
            self.assert_all_gone()
            self.assertEqual(machine.log_text.count("second signal"), 1)
            self.assertEqual(self.take_problems(machine), [])

    def test_told_to_stop_while_it_starts(self) -> None:
        """Children that are still loading end without a drain or a complaint."""
        command = ("-c", AS_A_JOB + RUN_TWISTD, *TWISTD[2:])
        for send, number in (
            (os.kill, signal.SIGTERM),
            (os.killpg, signal.SIGTERM),
            (os.killpg, signal.SIGINT),
        ):
            machine = self.start(command)
            send(machine.pid, number)
            self.assertIn(machine.ended(STOP_S), (0, -number))
            self.assert_all_gone()
            self.assertEqual(self.take_problems(machine), [])

    def test_a_child_that_stands_still(self) -> None:
        """
        A write to a suspended group fails and is not made later.  The machine is not
        ready meanwhile, and can still be stopped.
        """
        machine = self.started(KVS_DRAIN_S="300")
        # The kernel gives connections to the public port also to a stopped process.
        other = own_port(self.name, 0)
        os.kill(self.children[1], signal.SIGSTOP)
        refused = put(other, KEYS[1], "late")
        self.assertEqual(refused.status, 504)
        self.assertGreater(refused.seconds, LATE_S)
        self.assertIn(patiently(put, other, KEYS[0], "value").status, (200, 201))
        # Every second probe reaches the stopped process, and times out.
        wait_until("the other process says so", lambda: self.probe() == 504, 90)
        os.kill(self.children[1], signal.SIGCONT)
        wait_ready(machine)
        self.assertEqual(patiently(get, other, KEYS[1]).status, 404)
        os.kill(self.children[1], signal.SIGSTOP)
        machine.signal(signal.SIGTERM)
        wait_until("it leaves", partial(has_left, other))
        machine.stop()
        self.assert_all_gone()
        self.assertIn(
            "the process of group 1 did not stop in time, killing it",
            self.take_problems(machine),
        )

    def probe(self) -> int:
        """Return the status of a readiness probe, or raise ``TimeoutError``."""
        host, port = self.name.split(":")
        with socket.create_connection((host, int(port)), 4.0) as line:
            line.sendall(b"GET /health/ready HTTP/1.0\r\n\r\n")
            answered = int(line.recv(64).split()[1])
        self.assertNotEqual(answered, 200)
        return answered


class LogTests(LauncherCase):
    """One log for all processes."""

    def test_json_under_twist(self) -> None:
        """Lines name their group; what concerns the machine is said once."""
        machine = self.started(
            TWIST, KVS_LOG_FORMAT="json", KVS_LOG_REQUESTS="1", KVS_GROUP="2"
        )
        patiently(put, own_port(self.name, 1), KEYS[1], "value")
        machine.stop()
        lines = [json.loads(line) for line in machine.log_text.splitlines()]

        def groups(text: str) -> list[int | None]:
            found = (line for line in lines if text in line["message"])
            return [line.get("fields", {}).get("group") for line in found]

        for text in ("default secret", "/ui in a browser", "variable KVS_GROUP:"):
            self.assertEqual(groups(text), [None], text)
        self.assertCountEqual(groups("listens on"), [0, 1])
        self.assertEqual(set(groups(KEYS[1])), {1})


class SecuredTests(LauncherCase):
    """TLS, access tokens and new members."""

    def test_tls_and_tokens(self) -> None:
        """All ports need both; SIGHUP lets all groups read the auth file again."""
        auth = self.directory / "auth"
        auth.write_text("a" * 32)
        files = write_certificate(self.directory, trustme.CA())
        machine = self.start(KVS_AUTH_FILE="auth", KVS_SECRET="hidden", **files)
        # It must not end a child that is loading.
        machine.signal(signal.SIGHUP)
        machine.at = HTTPS + self.name
        wait_ready(machine)
        token = AccessToken("test", frozenset({"read"}), "", 2**32)
        bearer = {"Authorization": f"Bearer {encode_token(token, b'a' * 32)}"}
        ports = self.name, own_port(self.name, 0), own_port(self.name, 1)

        def statuses(headers: dict[str, str], scheme: str = HTTPS) -> set[int]:
            return {
                ask(scheme + at, "GET", f"/kv-store/{key}", headers=headers).status
                for at in ports
                for key in KEYS
            }

        self.assertEqual(statuses(bearer), {404})
        self.assertEqual(statuses({}), {401})
        self.assertEqual(statuses(bearer, ""), {400})
        for pid in self.children:
            for part in ("environ", "cmdline"):
                self.assertNotIn(b"hidden", Path(f"/proc/{pid}/{part}").read_bytes())
        auth.write_text("b" * 32)
        told = machine.log_text.count("SIGHUP: reading")
        machine.signal(signal.SIGHUP)
        self.wait_for_line(machine, "SIGHUP: reading", told + 2)
        self.assertEqual(statuses(bearer), {401})

    def test_tokens_at_two_machines(self) -> None:
        """The status compares their auth files; a retry belongs to its token."""
        names = free_names(2)
        for name, lines in zip(names, ("a", "ab"), strict=True):
            auth = self.directory / lines
            auth.write_text("\n".join(32 * letter for letter in lines))
            settings = {"KVS_GROUPS": "2", "KVS_AUTH_FILE": str(auth)}
            settings["KVS_SECRET"] = "hidden"
            self.node(name, K="2", VIEW=",".join(names), **settings).start()  # type: ignore[arg-type] # only settings
        for name in names:
            wait_ready(self.named(name))

        def bearer(name: str) -> dict[str, str]:
            token = AccessToken(name, frozenset({"write", "admin"}), "", 2**32)
            return {"Authorization": f"Bearer {encode_token(token, b'a' * 32)}"}

        def compared() -> object:
            fields = ask(names[0], "GET", "/kvs/status", headers=bearer("a")).fields
            return fields["peers"][names[1]]["auth_file"]

        wait_until("they differ", lambda: compared() == "different")
        auth.write_text("a" * 32)
        wait_until("they are the same", lambda: compared() == "same")
        statuses = [
            ask(
                own_port(names[0], group),
                "PUT",
                f"/v1/raw/{KEYS[0]}",
                body=b"x",
                headers=bearer(client) | {"Idempotency-Key": "1"},
            ).status
            for client, group in (("a", 0), ("a", 1), ("b", 1))
        ]
        self.assertEqual(statuses, [201, 201, 200])


class DaemonTests(LauncherCase):
    """Machines that go to the background, as twistd does unless told otherwise."""

    def twistd(
        self, *options: str, prelude: str = "", **settings: str
    ) -> subprocess.CompletedProcess[str]:
        """Start a daemon; return when its parent has ended."""
        options = ("--pidfile=node.pid", "--logfile=node.log", *options)
        done = subprocess.run(
            [sys.executable, "-c", prelude + RUN_TWISTD, *options, "kvs"],
            cwd=self.directory,
            env=clean_environment({"IPPORT": self.name, "KVS_GROUPS": "2", **settings}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=START_S,
            text=True,
            check=False,
        )
        for path in self.directory.rglob("node.pid"):
            self.pid = int(path.read_text())
            self.addCleanup(end, self.pid)
        return done

    def test_relative_paths(self) -> None:
        """
        A daemon finds relative paths, rotates its log on a signal, and removes its pid
        file at the end.
        """
        run, log = self.directory / "run", self.directory / "node.log"
        run.mkdir()
        (self.directory / "auth").write_text("a" * 32)
        done = self.twistd("--rundir=run", KVS_AUTH_FILE="auth", KVS_DATA_DIR="data")
        self.assertEqual((done.returncode, done.stdout), (0, ""))
        wait_until("it is ready", partial(is_ready, self.name), START_S)
        self.assertEqual(get(self.name, "key").status, 401)
        self.assertTrue((run / "data" / "groups-2" / "1").is_dir())
        os.kill(self.pid, signal.SIGUSR1)
        wait_until("a new log", log.with_suffix(".log.1").exists)
        self.assertIn("group 1: ", log.with_suffix(".log.1").read_text())
        log.rename(self.directory / "old.log")
        os.kill(self.pid, signal.SIGHUP)
        wait_until("it is opened again", lambda: log.read_text().count("SIGHUP") == 2)
        listed = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text()
        os.kill(int(listed.split()[0]), signal.SIGKILL)
        wait_until("it has ended", partial(is_gone, self.pid), STOP_S)
        self.assertFalse((run / "node.pid").exists())

    def test_refused_before_it_detaches(self) -> None:
        """
        A setting that would stop the children gives one line, and no data directory.
        """
        few_files = "import resource as r; r.setrlimit(r.RLIMIT_NOFILE, (256, 256));"
        host, redis = self.name.split(":")[0], redis_port(self.name)
        self.enterContext(socket.create_server((host, redis + 1)))
        for cause, settings in (
            ("KVS_AUTH_FILE", {"KVS_AUTH_FILE": "missing"}),
            ("missing", {"KVS_TLS_CERT": "missing", "KVS_TLS_KEY": "missing"}),
            ("KVS_CONNECTIONS_MAX", {"KVS_CONNECTIONS_MAX": "5000"}),
            ("needs 320 open files", {"KVS_GROUPS": "16"}),
            (f"cannot listen on {redis + 1}", {"KVS_REDIS_LISTEN": str(redis)}),
        ):
            done = self.twistd(prelude=few_files, **settings)
            self.assertEqual(done.returncode, 1)
            self.assertRegex(done.stdout, rf"\Akvs: .*{cause}.*\n\Z")
            self.assertEqual(list(self.directory.iterdir()), [])
