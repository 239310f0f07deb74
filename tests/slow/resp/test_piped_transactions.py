"""The transactions of a pipeline share a request, and each stays what it is alone."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import steps
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.resp.running import pipeline
from twisted_kvs.simulation.model.linearizability import LUA
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)

SECRET = b"s" * 32
SCRIPTS = {
    "SLEEP": LUA["slow"],
    "TELL": "return redis.call('publish', 'news', ARGV[1])",
}


def encoded(text: str) -> bytes:
    """Encode commands that ";" separates; "[" is MULTI, and "]" is EXEC."""
    commands = text.replace("[", ";MULTI;").replace("]", ";EXEC;").split(";")
    return b"".join(
        encode_command(
            *(("EVAL", SCRIPTS[name], 0) if name in SCRIPTS else (name,)), *words
        )
        for name, *words in filter(None, map(str.split, commands))
    )


def shown(replies: list[object]) -> list[object]:
    """Return replies without OK and QUEUED, and errors as their first word."""
    return [
        str(one).split()[0] if isinstance(one, RefusedCommand) else one
        for one in replies
        if one not in ("OK", "QUEUED")
    ]


class PipingCase(RedisCase):
    """Sends pipelines."""

    def pipe(
        self, line: SimulatedRedisClient, text: str, seconds: float = 0.5
    ) -> list[object]:
        line.write(encoded(text))
        self.cluster.advance(seconds)
        return shown(line.received())


class OneNodeTests(PipingCase, OneNodeCase):
    """The replies are those of transactions that run one by one."""

    def test_a_pipeline_in_pieces(self) -> None:
        """Each transaction runs once, wherever the input is cut."""
        sent = encoded("[INCR a] [INCR a; INCR b] GET a [DEL a b]")
        for cut in range(1, len(sent), 3):
            for piece in sent[:cut], sent[cut:]:
                self.line.write(piece)
                self.cluster.advance(0.02)
            first, second = ["OK", "QUEUED", [1]], ["OK", "QUEUED", "QUEUED", [2, 1]]
            expected = [*first, *second, b"2", "OK", "QUEUED", [2]]
            self.assertEqual(self.line.received(), expected, cut)

    def test_an_unfinished_transaction_never_runs(self) -> None:
        self.line.write(encoded("[INCR a] [INCR a] [INCR a"))
        self.line.hang_up()
        self.cluster.advance(0.5)
        self.assertEqual(self.connect().ask("GET", "a"), b"2")

    def test_a_refused_command_aborts_only_its_transaction(self) -> None:
        for bad in "GET", "DUMP a", "GET " + "k" * 5000, "XGROUP NOTHING":
            self.assertEqual(
                self.pipe(self.line, f"[INCR a] [INCR a; {bad}] [INCR a] DEL a"),
                [[1], "ERR", "EXECABORT", [2], 1],
            )

    def test_a_failed_transaction_writes_nothing(self) -> None:
        text = "[INCR a] [INCR a; SETRANGE s 500000000 x] [INCR a]"
        self.assertEqual(self.pipe(self.line, text), [[1], "ERR", [2]])

    def test_discard(self) -> None:
        text = "[INCR a] [INCR a; DISCARD; INCR a [] [INCR a] ]"
        self.assertEqual(self.pipe(self.line, text), [[1], 2, [], [3], "ERR"])

    def test_watch_holds_for_the_next_transaction_only(self) -> None:
        text = "WATCH a; INCR a [INCR a] [INCR a] WATCH a [INCR a] [INCR a]"
        self.assertEqual(self.pipe(self.line, text), [1, None, [2], [3], [4]])

    def test_select_holds_for_the_later_transactions(self) -> None:
        text = "[INCR a] [INCR a; SELECT 1; INCR a] [INCR a] SELECT 0 [INCR a]"
        self.assertEqual(self.pipe(self.line, text), [[1], [2, "OK", 1], [2], [3]])

    def test_listings_and_flushes(self) -> None:
        text = "[INCR a] [INCR b; KEYS *] [INCR c; FLUSHDB; INCR a] [INCR a; DBSIZE]"
        self.assertEqual(
            self.pipe(self.line, text),
            [[1], [1, [b"a", b"b"]], [1, "OK", 1], [2, 1]],
        )

    def test_messages_keep_their_order(self) -> None:
        """A failed transaction publishes nothing."""
        listener = self.connect()
        listener.ask("SUBSCRIBE", "news")
        text = """
            [INCR a; PUBLISH news 1] [SETRANGE s 500000000 x; PUBLISH news lost]
            [INCR a; PUBLISH news 2] [TELL 3] [INCR a; PUBLISH news 4] PUBLISH news 5
        """
        self.assertEqual(
            self.pipe(self.line, text), [[1, 1], "ERR", [2, 1], [0], [3, 1], 1]
        )
        messages = [[b"message", b"news", b"%d" % n] for n in range(1, 6)]
        self.assertEqual(listener.received(), messages)

    def test_a_replica_runs_only_the_first(self) -> None:
        """The others follow in their order, also the unfinished one."""
        self.patch(steps, "REQUEST_US", -1)
        replies = self.pipe(self.line, "[INCR a; GET a]" * 5 + "[INCR a")
        self.assertEqual(replies, [[n, b"%d" % n] for n in range(1, 6)])
        self.assertEqual(self.ask("EXEC"), [6])

    def test_reading_ahead_has_a_limit(self) -> None:
        self.patch(pipeline, "COMMANDS_MAX", 7)
        self.ask("GET", "a")
        before = self.node(0).committer.commits
        self.assertEqual(
            self.pipe(self.line, "[INCR a]" * 6), [[n + 1] for n in range(6)]
        )
        self.assertEqual(self.node(0).committer.commits - before, 2)

    def test_a_large_transaction_keeps_its_place(self) -> None:
        for many in "DEL b;" * 40, "DEL" + " b" * 2500, f"SET b {'x' * 300_000}":
            replies = self.pipe(self.line, f"[INCR a] [INCR a; {many}] [GETDEL a]")
            firsts = [one[0] for one in replies if isinstance(one, list)]
            self.assertEqual(firsts, [1, 2, b"2"])

    def test_tracking(self) -> None:
        """The keys that a later transaction reads are tracked; CACHING holds once."""
        for options, before, dropped in (
            ("", "", [b"a", b"b"]),
            ("OPTIN", "CLIENT CACHING YES", [b"a"]),
        ):
            line = self.connect()
            line.ask("HELLO", 3)
            self.pipe(line, f"CLIENT TRACKING ON {options}; {before} [GET a] [GET b]")
            self.ask("MSET", "a", 1, "b", 1)
            self.cluster.advance(0.5)
            self.assertEqual(line.received(), [[b"invalidate", [k]] for k in dropped])

    def test_replies_that_are_turned_off(self) -> None:
        self.line.write(encoded("CLIENT REPLY OFF [INCR a] [INCR a] CLIENT REPLY ON"))
        self.line.write(encoded("[CLIENT GETNAME] CLIENT REPLY SKIP [INCR a] [INCR a]"))
        self.cluster.advance(0.5)
        self.assertEqual(
            self.line.received(),
            ["OK", "OK", "QUEUED", [None], "QUEUED", [3], "OK", "QUEUED", [4]],
        )

    def test_a_monitor_sees_each_command_once(self) -> None:
        monitor = self.connect()
        monitor.ask("MONITOR")
        self.pipe(self.line, "[INCR a] [INCR b] [PING]")
        self.assertEqual(
            [str(one).split('"')[1] for one in monitor.received()],
            ["MULTI", "INCR", "EXEC"] * 2 + ["MULTI", "PING", "EXEC"],
        )


class TokenTests(PipingCase, OneNodeCase):
    """A token holds for each transaction."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def test_a_forbidden_key_or_channel(self) -> None:
        expires_s = self.cluster.wall_us(self.names[0]) / 1e6 + 99
        token = AccessToken("shop", frozenset({"read", "write"}), "my/", expires_s)
        self.ask("AUTH", encode_token(token, SECRET))
        for bad in "GET other", "PUBLISH other x":
            self.assertEqual(
                self.pipe(self.line, f"[INCR my/a] [INCR my/a; {bad}] [GETDEL my/a]"),
                [[1], "NOPERM", "EXECABORT", [b"1"]],
            )


class ClusterTests(PipingCase):
    """Pipelines at the primary, at another replica, and at a proxy."""

    def begin(self, **tuned: object) -> list[SimulatedRedisClient]:
        self.start(4, 3, compact_interval_s=3600, **tuned)
        self.cluster.advance(1)
        lines = [self.connect(at) for at in (0, 1, 3)]
        for line in lines:
            line.ask("GET", "first")
        return lines

    def test_one_commit(self) -> None:
        text = "[INCR a; EXPIRE a 60] GET a [GETDEL a; PUBLISH news x]" * 20
        for line in self.begin():
            before = self.node(0).committer.commits
            self.assertEqual(self.pipe(line, text), [[1, 1], b"1", [b"1", 0]] * 20)
            self.assertEqual(self.node(0).committer.commits - before, 1)

    def test_messages_travel_at_the_same_time(self) -> None:
        [line, listener, _] = self.begin()
        listener.ask("SUBSCRIBE", "news")
        self.cluster.advance(1)
        network = self.cluster.network
        network.faults = replace(network.faults, delay_s=(0.02, 0.02))
        replies = self.pipe(line, "[INCR a; PUBLISH news x]" * 100, 1)
        self.assertEqual(replies, [[n + 1, 1] for n in range(100)])

    def test_a_long_transaction_fails_alone(self) -> None:
        for line in self.begin(long_step_s=2):
            replies = self.pipe(line, "[INCR a] [INCR a; SLEEP 9] [INCR a] DEL a", 5)
            self.assertEqual(replies, [[1], "ERR", [2], 1])

    def test_pops_are_confirmed(self) -> None:
        for line in self.begin():
            text = "RPUSH q 1 2 3 [LPOP q; INCR n] [LPOP q; DEL n]"
            self.assertEqual(self.pipe(line, text), [3, [b"1", 1], [b"2", 1]])
            self.cluster.advance(40)
            self.assertEqual(self.pipe(line, "LRANGE q 0 -1; DEL q"), [[b"3"], 1])

    def test_pops_without_a_reply_are_undone(self) -> None:
        other, _, line = self.begin()
        other.ask("RPUSH", "q", 1, 2, 3)
        line.write(encoded("[LPOP q; INCR n] [LPOP q; INCR n]"))
        line.hang_up()
        self.cluster.advance(40)
        replies = self.pipe(other, "LRANGE q 0 -1; GET n")
        self.assertEqual(replies, [[b"1", b"2", b"3"], b"2"])
