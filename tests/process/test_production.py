"""The page "Run it in production", typed from top to bottom."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.support import pages
from tests.support.pages import Commands, pages_with, paste, read_commands
from tests.support.sources import PROJECT

from .harness import FAULTS, ProcessCase, clean_environment
from .production_page import changes_for_this_machine

AFTERWARDS = """
. kvs-cluster/client.env
.venv/bin/kvs get --node 10.0.0.24:8080 cart/7
grep -c cart/7 backup
grep -c cart/7 nights/*day
KVS_TOKEN=$token .venv/bin/kvs put other 1 2>&1 || true
while KVS_TOKEN=$old .venv/bin/kvs get cart/7 &> refusal; do sleep 1; done; cat refusal
KVS_TOKEN= .venv/bin/kvs get cart/7 2>&1 || true
.venv/bin/python - $token <<'END'
import socket, ssl, sys

strict = ssl.create_default_context(cafile="kvs-cluster/ca.crt")
strict.verify_flags |= ssl.VERIFY_X509_STRICT
plain = socket.create_connection(("10.0.0.21", 6379))
with strict.wrap_socket(plain, server_hostname="10.0.0.21") as redis:
    renewed = open("kvs-cluster/10.0.0.21_8080/node.crt").read()
    print("renewed", redis.getpeercert(True) == ssl.PEM_cert_to_DER_cert(renewed))
    commands = f"PING\\r\\nAUTH {sys.argv[1]}\\r\\nSET cart/8 x\\r\\nQUIT\\r\\n"
    redis.sendall(commands.encode())
    print(redis.makefile().read())
END
"""
PRINTS = """
{"milk": 2} 1 1 ... allows only keys that begin with 'cart/' ... shop is revoked
... a token is needed ...
renewed True -NOAUTH ... +OK +OK +OK
"""
MOVE_KEYS = 100_000
MOVE_S = 900.0
LOAD = f"""
. kvs-cluster/client.env
.venv/bin/python -m tests.process.programs.reading fill {MOVE_KEYS}
"""
READ = f"""
.venv/bin/python -m tests.process.programs.reading {MOVE_KEYS} 6379 \
  10.0.0.3{{1,2,3}}:8080 &
reading=$!
until [ -e began ]; do kill -0 $reading; sleep 0.1; done
"""
OLD_STOP = """
kill %1 %2 %3; wait %1 %2 %3 || true
touch ended; wait $reading
.venv/bin/kvs ls k/ | wc -l
"""


def backup_command() -> str:
    """Return the command of the backup's unit, as systemd passes it on."""
    unit = (PROJECT / "deploy/kvs-backup.service").read_text("utf-8")
    command: str = re.findall("^ExecStart=(.*)", unit, re.MULTILINE)[0]
    return command.replace("$$", "$").replace("%%", "%")


class ProductionTests(ProcessCase):
    """An operator needs no other page."""

    def test_page(self) -> None:
        """The cluster is secured; a replacement and a restore keep its data."""
        [page] = pages_with("new cluster")
        network, changes = changes_for_this_machine()
        changes = {
            "^chmod 600 (.*backup.env)": (
                rf"\g<0>; (set -a; . \1; mkdir nights; cd nights; {backup_command()})"
            ),
            "/etc/kvs/ca.crt": "../kvs-cluster/ca.crt",
            **changes,
        }
        afterwards = Commands("the test", "", AFTERWARDS, PRINTS)
        shell = self.directory / "shell"
        paste(
            [*page, afterwards], changes, directory=shell, environ=clean_environment({})
        )
        logs = [log.read_text() for log in shell.glob("*.log")]
        self.assertEqual(len(logs), 4)
        for log in logs:
            self.assertRegex(log.partition("\n")[0], f"listens on {network}")
            self.assertNotRegex(log, FAULTS)
            self.assertNotIn("default secret", log)

    def test_sites(self) -> None:
        """The commands of a restore keep the sites."""
        blocks = read_commands(PROJECT / "docs/guide/production.md")
        [init] = [one for one in blocks if "test_sites" in one.setting]
        [restore] = [one for one in blocks if "--start-over" in one.text]
        sites = "grep -h KVS_SITE kvs-cluster/*/node.env\n"
        shown = "KVS_SITE=berlin KVS_SITE=berlin KVS_SITE=paris KVS_SITE=paris"
        paste(
            [init, restore, Commands("the test", "", sites, shown)],
            {r"\.venv/bin/": f"{Path(sys.executable).parent}/"},
            directory=self.directory / "shell",
            environ=clean_environment({}),
        )

    def test_move(self) -> None:
        """While the cluster moves to new machines, no read misses a stored key."""
        [page] = pages_with("new cluster")
        first = page[:2]
        blocks = read_commands(PROJECT / "docs/operations/deployment.md")
        new = [one for one in blocks if "test_move" in one.setting]
        shown = f"no key was missing {MOVE_KEYS}"
        changes = changes_for_this_machine()[1]
        # On a busy machine, `kvs remove` may refuse and must be run again.
        changes["^.*kvs remove .*"] = r"until \g<0>; do sleep 1; done"
        changes[r"\d nodes are alive"] = "..."
        self.patch(pages, "PASTE_S", MOVE_S)
        paste(
            [
                *first,
                Commands("the test", "", LOAD, ""),
                new[0],
                Commands("the test", "", READ, ""),
                *new[1:],
                Commands("the test", "", OLD_STOP, shown),
            ],
            changes,
            directory=self.directory / "shell",
            environ=clean_environment({}),
        )
