"""A node knows a command only by its entry in the table, never by its name."""

from __future__ import annotations

from tests.support.eviction.capped import VALUE, CappedCase
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.resp.commands.table import COMMANDS


class CopyTests(CappedCase):
    """A copy of an entry under another name behaves like the original."""

    def copy(self, name: bytes) -> str:
        """Add a copy of a command to the tables, and return its name."""
        for table in KEY_COMMANDS, COMMANDS:
            table[b"X" + name] = table[name]._replace(name=f"x{table[name].name}")
            self.addCleanup(table.pop, b"X" + name)
        return f"X{name.decode()}"

    def test_at_the_cap(self) -> None:
        """A copy of HDEL runs at the cap, and one of HSET does not."""
        self.start_capped("noeviction")
        self.ask("HSET", "hash", "a", 1, "b", 2)
        self.fill("k", 99)
        self.ask("SET", "last", VALUE * 5)
        self.assert_refused(self.ask(self.copy(b"HSET"), "hash", "c", 3), "OOM")
        self.assertEqual(self.ask(self.copy(b"HDEL"), "hash", "a"), 1)

    def test_in_a_script(self) -> None:
        """A script may not call a copy of EVAL."""
        self.start_capped("noeviction")
        script = f"return redis.call('{self.copy(b'EVAL')}', 'k', 0)"
        self.assert_refused(self.ask("EVAL", script, 0), "not allowed from script")
