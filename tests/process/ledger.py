"""A Redis client of a node that answers before its commit (R55)."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing
from typing import Any

from .asking import early_count
from .harness import wait_until
from .machines import redis_port
from .oracle_case import Line


def early_settings(name: str, window_ms: int = 500) -> dict[str, Any]:
    """Return the variables that give a node a Redis port with early answers."""
    listen = f"tcp:{redis_port(name)}:interface={name.split(':', maxsplit=1)[0]}"
    return {"KVS_REDIS_LISTEN": listen, "KVS_REDIS_COMMIT_MS": str(window_ms)}


class Ledger:
    """Writes numbered transactions, one after the other; each makes two new keys."""

    def __init__(self, name: str, tag: str = "a", group: int = 0) -> None:
        self._name, self._tag, self.group = name, tag, group
        self.acknowledged = 0

    def connected(self) -> closing[Line]:
        port = redis_port(self._name) + self.group
        self._line = Line((self._name.split(":")[0], port))
        return closing(self._line)

    def ask(self, *commands: str) -> list[Any]:
        """Send a pipeline, and return the replies without their marks."""
        replies = self._line.ask([one.encode().split() for one in commands])
        return [content for _, content in replies]

    def _keys(self, number: int) -> list[str]:
        return [f"{{{self._tag}}}{number}{half}" for half in "ab"]

    def write(self) -> bool:
        """Send the next transaction; return whether it is acknowledged."""
        number = self.acknowledged + 1
        # Long values let a power cut tear a record.  The recorder notes the echo.
        sets = [f"SET {key} {key * 50}" for key in self._keys(number)]
        reply = self.ask("MULTI", *sets, f"ECHO kvs-dot:{number}", "EXEC")[-1]
        self.acknowledged += isinstance(reply, list)
        return self.acknowledged == number

    def write_early(self, count: int = 1) -> None:
        """Write until the node has answered early, and then so many times more."""
        before = early_count(self._name)
        wait_until(
            "an early answer", lambda: self.write() and early_count(self._name) > before
        )
        for _ in range(count):
            assert self.write()

    def count(self, keys: Collection[str]) -> int:
        """Count the transactions among keys; they must be whole, without a gap."""
        own = {key for key in keys if key.startswith(f"{{{self._tag}}}")}
        count = len(own) // 2
        odd = own ^ {key for n in range(count) for key in self._keys(n + 1)}
        assert not odd, f"a gap, or half a transaction: {sorted(odd)}"
        return count

    def check(self) -> None:
        """The node shows each acknowledged transaction, and no half of the next."""
        keys = [key for n in range(self.acknowledged + 1) for key in self._keys(n + 1)]
        pairs = zip(keys, self.ask(*[f"GET {key}" for key in keys]), strict=True)
        count = self.count([key for key, value in pairs if value == key.encode() * 50])
        assert count >= self.acknowledged, f"{count} of {self.acknowledged} are left"
