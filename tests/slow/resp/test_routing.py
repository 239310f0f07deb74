"""With groups, a Redis port runs only commands whose keys have one of its slots."""

from __future__ import annotations

from tests.support.groups.redis_clients import GroupClient, GroupClientsCase
from tests.support.resp.foreign_keys import (
    CROSSED,
    FOREIGN,
    MOVED,
    NEIGHBOUR,
    OWN,
    foreign_calls,
)
from twisted_kvs.commands.table import KEY_COMMANDS, UNNAMED
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.resp.running.interpreter import Interpreter

NOT_LOCAL = "-ERR Script attempted to access a non local key"
ABORTED = "-EXECABORT Transaction discarded because of previous errors."
CALL = "return redis.pcall(unpack(ARGV))"


class RoutingCase(GroupClientsCase):
    """A client of the first of two groups."""

    def setUp(self) -> None:
        super().setUp()
        self.at = self.alone(2)
        self.client = GroupClient(self.at)
        self.ask, self.pipeline = self.client.ask, self.client.pipeline
        # The first command of a connection never takes the short path.
        self.assertEqual(self.ask("SET", OWN, "1"), "OK")

    def written(self) -> object:
        """Return what changes with each write, also with a delete."""
        return dict(self.client.node.replica.applied.vv)


class ForeignKeyTests(RoutingCase):
    """Generated from the table of commands."""

    def test_commands(self) -> None:
        """None runs with a foreign key: alone, in a pipeline or in a transaction."""
        before, read = self.written(), ["GET", OWN]
        for call, error in (*foreign_calls(writes=True), *foreign_calls(writes=False)):
            self.assertEqual(self.ask(*call), error, call)
            self.assertEqual(self.pipeline(read, call, read), [b"1", error, b"1"], call)
            replies = self.pipeline(["MULTI"], ["DEL", OWN], call, ["EXEC"])
            self.assertEqual(replies, ["OK", "QUEUED", error, ABORTED], call)
        self.assertEqual(self.written(), before)

    def test_after_a_write(self) -> None:
        """None joins the writes before it in a pipeline."""
        write = ["SET", OWN, "1", "XX"]
        for call, error in foreign_calls(writes=True):
            self.assertEqual(self.pipeline(write, call), ["OK", error], call)
        self.assertEqual(self.ask("KEYS", "*"), [OWN.encode()])

    def test_scripts(self) -> None:
        """A script that uses a foreign key without declaring it writes nothing."""
        for call, _ in foreign_calls(writes=True):
            # Some commands end early unless their first key is as they expect.
            adds = {"s": ["SADD", OWN, "1"], "z": ["ZADD", OWN, "1", "1"]}
            if KEY_COMMANDS[call[0].upper().encode()].timeout:
                continue  # Scripts do not block.
            self.ask("DEL", OWN)
            if call[0] in ("lmove", "rpoplpush"):
                self.ask("RPUSH", OWN, "1")
            elif call[0].startswith("geo"):
                self.ask(*adds["z"])
            elif call[0] not in ("msetnx", "zmpop", "lmpop", "pfmerge"):
                self.ask(*adds.get(call[0][0], ["SET", OWN, "1"]))
            before = self.written()
            script = f"redis.call('set', '{NEIGHBOUR}', 1) {CALL}"
            self.assertIn(NOT_LOCAL, str(self.ask("EVAL", script, 0, *call)), call)
            self.assertEqual(self.written(), before, call)

    def test_scripts_that_read(self) -> None:
        """They get an error, too, and not the answer that the key has no value."""
        for name in ("EVAL", "EVAL_RO"):
            self.assertIn(NOT_LOCAL, self.ask(name, CALL, 0, "GET", FOREIGN))
            self.assertEqual(self.ask(name, CALL, 0, "KEYS", FOREIGN), [])

    def test_declared_keys(self) -> None:
        """A script goes to the group of its KEYS."""
        for name, command in KEY_COMMANDS.items():
            if command.keys is UNNAMED:
                self.assertEqual(self.ask(name, "return", 1, FOREIGN, OWN), MOVED)
                self.assertEqual(self.ask(name, "return", 2, OWN, FOREIGN), CROSSED)
        name = self.ask("SCRIPT", "LOAD", CALL)
        self.assertEqual(self.ask("EVALSHA", name, 1, OWN, "SET", NEIGHBOUR, 1), "OK")

    def test_any_other_path(self) -> None:
        """The node itself refuses to write a foreign key."""
        before, writes = self.written(), (Write(OWN, b"1"), Write(FOREIGN, b"1"))
        writing = self.client.node.writes.change(Operation.BATCH, writes, EMPTY_PAYLOAD)
        self.network.advance(0.1)
        self.failureResultOf(writing, BadRequest)
        self.assertEqual(self.written(), before)


class RoutingTests(RoutingCase):
    """Errors as in Redis Cluster, and what stays as it is without groups."""

    def test_short_path(self) -> None:
        """Own keys take it in every database, and foreign ones end it."""
        for database in (1, 0):
            self.ask("SELECT", database)
            many = [["SET", OWN, n] for n in range(40)]
            for call in (["GET", FOREIGN], ["SET", FOREIGN, 1]):
                self.assertEqual(self.ask(*call), MOVED)
                replies = self.pipeline(*many, call, ["GET", OWN])
                self.assertEqual(replies[39:], ["OK", MOVED, b"39"])
        self.patch(Interpreter, "run_batch", None)
        self.assertEqual(self.ask("SETEX", OWN, 9, "v"), "OK")
        self.assertEqual(self.ask("GET", OWN), b"v")
        self.assertEqual(self.pipeline(["GET", NEIGHBOUR], ["GET", OWN]), [None, b"v"])

    def test_one_slot(self) -> None:
        """Keys of one group still need one slot, so that it can be split later."""
        self.assertEqual(self.ask("MSET", OWN, 2, NEIGHBOUR, 2), CROSSED)
        replies = self.pipeline(["MULTI"], ["DEL", OWN], ["DEL", NEIGHBOUR], ["EXEC"])
        self.assertEqual(replies, ["OK", "QUEUED", "QUEUED", CROSSED])
        self.assertEqual(self.ask("EXEC"), "-ERR EXEC without MULTI")
        self.assertEqual(self.ask("WATCH", OWN), "OK")
        rename = ["RENAME", OWN, f"{{{OWN}}}:new"]
        self.assertEqual(self.pipeline(["MULTI"], rename, ["EXEC"])[-1], ["OK"])

    def test_long_commands(self) -> None:
        """All keys of a large command are checked."""
        before = self.written()
        own, foreign = ([f"{{{k}}}{n}" for n in range(1500)] for k in (OWN, FOREIGN))
        for keys, error in ([OWN, *own, FOREIGN], CROSSED), (foreign, MOVED):
            self.assertEqual(self.ask("DEL", *keys), error)
            replies = self.pipeline(["MULTI"], ["DEL", *keys], ["EXEC"])
            self.assertEqual(replies[1], error)
        self.assertEqual(self.written(), before)
        self.assertEqual(self.ask("DEL", *own, OWN), 1)

    def test_keys_of_the_group(self) -> None:
        """Commands that list or clear keys concern the group, whatever the slots."""
        other = GroupClient(self.at, 1)
        self.assertEqual(other.ask("SET", FOREIGN, 1), "OK")
        self.assertEqual(self.ask("SET", NEIGHBOUR, 1), "OK")
        names = [OWN.encode(), NEIGHBOUR.encode()]
        self.assertEqual(self.ask("SCAN", 0), [b"0", names])
        self.assertEqual(self.pipeline(["DBSIZE"], ["FLUSHALL"]), [2, "OK"])
        self.assertIsNone(self.ask("RANDOMKEY"))
        self.assertEqual(other.ask("KEYS", "*"), [FOREIGN.encode()])
        self.assertEqual(self.at.get(FOREIGN).fields["value"], "1")

    def test_mode(self) -> None:
        """Clients and tools can tell that it is a cluster, and no Sentinel."""
        for field in (b"redis_mode:cluster", b"cluster_enabled:1"):
            self.assertIn(field, self.ask("INFO"))
        self.assertIn(b"cluster", self.ask("HELLO"))
        self.assertEqual(self.ask("CONFIG", "GET", "cluster-enabled")[1], b"yes")
        self.assertIn("use a client for Redis Cluster", self.ask("SENTINEL", "MASTERS"))
        self.ask("CLIENT", "SETINFO", "lib-name", "rueidis")
        self.assertEqual(len(self.ask("CLUSTER", "SLOTS")), 2)
