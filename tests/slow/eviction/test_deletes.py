"""A delete holds against an eviction and a renewal (R45)."""

from __future__ import annotations

import math
from typing import Any

from tests.support.eviction.capped import CappedCase
from twisted_kvs.core.replica.operations.eviction import has_deferred_delete
from twisted_kvs.simulation.world.values import applied_values

_MANY = " ".join(map(str, range(400)))
WRITES = {
    "string": "SET {} in",
    "counter": "INCRBY {} 1000",
    "hash": "HSET {} user ann role admin",
    "set": "SADD {} user role",
    "zset": "ZINCRBY {} 5 user",
    "large-hash": "HSET {} " + _MANY,
    "large-set": "SADD {} " + _MANY,
    "large-zset": "ZADD {} " + _MANY,
    "list": "RPUSH {} a b",
    "long-list": "RPUSH {} " + _MANY,
    "stream": "XADD {} * user ann",
}


class DeleteTests(CappedCase):
    """The first node evicts a key of each type, which the second uses meanwhile."""

    def begin(self, **tuned: Any) -> None:
        self.start_capped("volatile-lru", 2, **tuned)
        self.far = self.connect(1).ask
        for key, write in WRITES.items():
            self.ask(*write.format(key).split())
            self.ask("EXPIRE", key, 1000)
        self.cluster.advance(5)
        self.cut_off(1)

    def renew(self) -> None:
        for key in WRITES:
            self.assertEqual(self.far("EXPIRE", key, 2000), 1)

    def evict(self) -> None:
        self.node(0).eviction.evictions.evict(dict.fromkeys(WRITES, math.inf))
        self.node(0).committer.kick()
        self.cluster.advance(1)
        self.assertEqual(self.ask("EXISTS", *WRITES), 0)

    def left(self) -> list[str]:
        """Heal, and return the keys that exist."""
        self.heal()
        return [key for key in WRITES if self.far("EXISTS", key)]

    def test_each_command(self) -> None:
        """Each command that deletes wins against a renewal, for each type."""
        for name, *rest in map(
            str.split,
            ("DEL", "UNLINK", "GETDEL", "EXPIRE 0", "PEXPIREAT 5 LT", "GETEX EXAT 1"),
        ):
            self.begin()
            self.renew()
            self.evict()
            for key in WRITES:
                self.assertIn(self.ask(name, key, *rest), (0, None))
            self.assertEqual(self.left(), [], name)

    def test_http(self) -> None:
        """An HTTP DELETE of an evicted key wins against a renewal."""
        self.begin()
        self.renew()
        self.evict()
        for key in WRITES:
            answer = self.cluster.client().delete(self.names[0], key)
            self.assertEqual(answer.status, 404)
        self.assertEqual(self.left(), [])

    def test_after_a_restart(self) -> None:
        """A delete wins against a renewal even if nothing is left of the eviction."""
        self.begin(tombstone_bytes_min=1)
        self.renew()
        self.evict()
        self.cluster.advance(25)
        self.assertEqual(self.node(0).replica.antichains.applied("string"), ())
        self.restart(0)
        self.assertEqual(self.connect().ask("DEL", *WRITES), 0)
        self.assertEqual(self.left(), [])

    def test_before_the_eviction(self) -> None:
        """The eviction of the next value does not forget the delete."""
        self.begin()
        self.renew()
        for key, write in WRITES.items():
            self.ask("DEL", key)
            self.ask(*write.format(key).split())
            self.ask("EXPIRE", key, 1000)
        self.evict()
        self.assertEqual(self.left(), [])

    def test_removed_items(self) -> None:
        """A renewal brings back no item that went before or after the eviction."""
        self.begin()
        self.renew()
        self.ask("SREM", "set", "user")
        self.evict()
        self.ask("HDEL", "hash", "user")
        self.assertEqual(set(WRITES).difference(self.left()), {"set", "hash"})

    def test_concurrent_changes(self) -> None:
        """
        Only the concurrent changes survive a delete, as without the eviction, even if
        the key has had another value since.
        """
        self.begin()
        self.far("INCR", "counter")
        self.far("RPUSH", "long-list", "new")
        for key in "hash", "large-hash":
            self.far("HSET", key, "seen", 1)
        self.far("SADD", "set", "new")
        self.evict()
        self.ask("HSET", "hash", "user", "bob")
        self.ask("EXPIRE", "hash", 1000)
        self.evict()
        for words in "MULTI", "DEL set", "SADD set own", "EXEC", "HDEL hash user":
            self.ask(*words.split())
        self.ask("DEL", "counter", "long-list", "hash", "large-hash")
        self.heal()
        self.assertEqual(self.ask("GET", "counter"), b"1")
        self.assertEqual(self.ask("LRANGE", "long-list", 0, -1), [b"new"])
        self.assertEqual(self.ask("SORT", "set", "ALPHA"), [b"new", b"own"])
        for key in "hash", "large-hash":
            self.assertEqual(self.ask("HKEYS", key), [b"seen"])

    def test_no_delete(self) -> None:
        """
        An evicted key that the other side has read survives, unless it is a list or a
        stream.  The record of the deferred delete goes.
        """
        self.begin()
        self.far("TOUCH", *WRITES)
        self.evict()
        self.assertEqual(self.left(), list(WRITES)[:-3])
        self.assertEqual(self.ask("HLEN", "large-hash"), 200)
        for _ in range(2):
            self.assertEqual(self.ask("HSET", "hash", "user", "bob"), 0)
            self.cluster.advance(5)
        [version] = applied_values(self.node(0))("hash")
        self.assertFalse(has_deferred_delete(version.value))

    def test_shorter_ttl(self) -> None:
        """The renewal of a hash that is read does not undo it."""
        self.begin()
        self.far("HLEN", "hash")
        self.ask("EXPIRE", "hash", 5)
        self.cluster.advance(1)
        self.assertNotIn("hash", self.left())
