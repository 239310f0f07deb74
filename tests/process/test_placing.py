"""Machines come and go while clients work, and the replicas follow (G9)."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from .asking import get, status
from .balancing import is_ready
from .commands import CommandCase
from .harness import clean_environment, free_names, patiently, wait_until
from .sessions import COUNTER, HASH, CheckingSession, running
from .timing import PATIENCE_S

GROUPS, K = 8, 3
"""The least that three, four and five machines can share within ``UNEVEN``."""
UNEVEN = 0.2
OLD = {f"old/{number}": number for number in range(4000)}
TRIES = 10


def equals_peers(name: str) -> bool:
    """Return whether a machine has the writes of all others, and they have its."""
    return all(peer["equal"] for peer in status(name)["peers"].values())


class PlacingTests(CommandCase):
    """Up to five machines, with 45 processes."""

    def test_from_three_machines_to_five_to_four(self) -> None:
        """Nothing acknowledged is lost, no read is wrong, and all hold their share."""
        all_names = free_names(5)
        names = all_names[:3]
        self.start(names, K=str(K), VIEW=",".join(names))
        self.environ = {"KVS_NODE": names[1]}
        lines = [json.dumps({"key": key, "value": n}) + "\n" for key, n in OLD.items()]
        self.kvs("import", "-", text="".join(lines).encode())
        self.start(all_names[3:])
        sessions = [CheckingSession(f"any{n}", names) for n in range(3)]
        with running(sessions) as wait_for_steps:
            wait_for_steps()
            self.kill_at("move 2 of", "add", all_names[3])
            for name in all_names[3:]:
                self.repeat("add", name)
                names.append(name)
                wait_for_steps()
            self.assert_shares(names)
            leaving = names.pop(0)
            self.repeat("remove", leaving)
            wait_for_steps()
            self.named(leaving).kill()
            wait_for_steps()
        self.assert_shares(names)
        for name in names:
            wait_until(f"{name} equals its peers", partial(equals_peers, name))
        for name in names:
            self.assert_complete(name, sessions)
        for session in sessions:
            print(session.tag, dict(session.counts))
            self.assertTrue(session.counts["checked"])

    def start(self, names: Sequence[str], **settings: str) -> None:
        """Start machines, and wait until they are ready."""
        # Less gossip and more patience, since all of them share the processors.
        settings |= {"KVS_DEAD_AFTER_S": "10", "KVS_GOSSIP_INTERVAL_S": "1"}
        for name in names:
            self.node(name, KVS_GROUPS=str(GROUPS), **settings).start()  # type: ignore[arg-type] # only settings
        for name in names:
            wait_until(f"{name} is ready", partial(is_ready, name), 3 * PATIENCE_S)

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-m", "twisted_kvs", *arguments],
            env=clean_environment(self.environ),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def kill_at(self, words: str, *arguments: str) -> None:
        """Run a command, and kill it when it prints some words."""
        for _ in range(TRIES):
            with self.spawn(*arguments) as command:
                assert command.stdout is not None
                if any(words in line for line in command.stdout):
                    command.kill()
                    return
        self.fail(f"kvs {' '.join(arguments)} never printed {words!r}")

    def repeat(self, *arguments: str) -> None:
        """Run a command until it succeeds: on a busy host members seem silent."""
        for _ in range(TRIES):
            with self.spawn(*arguments) as command:
                print(command.communicate()[0])
            if command.returncode == 0:
                return
        self.fail(f"kvs {' '.join(arguments)} has failed {TRIES} times")

    def assert_shares(self, names: Sequence[str]) -> None:
        """Each machine holds K/N of the data, and its proxies have dropped theirs."""

        def look() -> list[Any] | None:
            machines = [status(name) for name in names]
            groups = [group for one in machines for group in one.get("groups", ())]
            replicas = [group for group in groups if group.get("role") == "replica"]
            others = [
                group.get("versions") for group in groups if group not in replicas
            ]
            is_done = others == [0] * GROUPS * (len(names) - K)
            return machines if is_done and len(replicas) == GROUPS * K else None

        machines = wait_until("old replicas drop their data", look, 2 * PATIENCE_S)
        held = [one["versions"] for one in machines]
        print(
            len(names), "machines hold", held, [one["size_bytes"] for one in machines]
        )
        self.assertGreaterEqual(sum(held), K * len(OLD))
        share = sum(held) / len(names)
        for versions in held:
            self.assertLessEqual(abs(versions - share), UNEVEN * share, held)

    def assert_complete(self, name: str, sessions: Sequence[CheckingSession]) -> None:
        """A machine shows all that was acknowledged."""
        lines = map(json.loads, self.kvs("export", "--node", name).splitlines())
        found = {one["key"]: one.get("value") for one in lines if one["type"] == "key"}
        written = {k: v for session in sessions for k, v in session.values.items()}
        plain = found.keys() - {COUNTER, HASH}
        self.assertEqual(
            {k: found[k] for k in plain if found[k] is not None}, OLD | written
        )
        fields = {session.tag: session.field for session in sessions}
        self.assertEqual(patiently(get, name, HASH).fields["value"], fields)
        least = sum(session.counts["increments"] for session in sessions)
        unsure = sum(session.counts["unsure"] for session in sessions)
        count = patiently(get, name, COUNTER).fields["value"]
        self.assertIn(count, range(least, least + unsure + 1))
