"""The variables of a library last from one call to the next."""

from __future__ import annotations

from functools import partial

from tests.support.memory_limits import patch_limits
from tests.support.resp.libraries import COUNTING
from tests.support.resp.long_steps import outcome, send_together
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.commands import meter
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token

SECRET = b"s" * 32


class VariablesCase(OneNodeCase):
    """A node has the library ``COUNTING``."""

    def call(self, name: str, *arguments: str | int) -> object:
        return self.ask("FCALL", name, 0, *arguments)

    def end_lua(self) -> None:
        """Let the next call run in a new process, which must restore the variables."""
        self.node(0).lua.close()


class VariablesTests(VariablesCase):
    """``tests/process/test_redis_oracle.py`` compares such calls with Redis."""

    def setUp(self) -> None:
        super().setUp()
        self.ask("FUNCTION", "LOAD", COUNTING)

    def test_functions_share_them_until_the_next_load(self) -> None:
        self.assertEqual([self.call("count"), self.call("count")], [1, 2])
        self.assertEqual(self.ask("FCALL_RO", "peek", 0), 2)
        self.ask("FUNCTION", "LOAD", "REPLACE", COUNTING)
        self.assertEqual(self.call("count"), 1)

    def test_each_kind_of_value(self) -> None:
        """Tables, cycles, metatables, functions and built-in values all last."""
        replies = []
        for is_ended in False, True:
            self.ask("FUNCTION", "LOAD", "REPLACE", COUNTING)
            for word in "a;", "b\0", "c":
                reply = self.call("collect", word)
                if is_ended:
                    self.end_lua()
            replies.append(reply)
        expected = [b"a;,b\0,c", 3, b"0.30000000000000004 -inf", b"PONG", b"[null]", 7]
        self.assertEqual(replies, [expected] * 2)

    def test_a_step_that_begins_again_counts_once(self) -> None:
        self.assertEqual(self.call("count"), 1)
        self.patch(meter, "SHORT_US_MAX", 2000)
        self.assertEqual([self.call("count", 200), self.call("count")], [2, 3])

    def test_a_long_call_loses_no_count(self) -> None:
        """A call that changes the variables waits for a long step that read them."""
        long = self.connect()
        send_together(long, "FCALL count 0", "SLEEP 2")
        self.cluster.advance(0.5)
        self.assertEqual(self.ask("FCALL", "count", 0, limit_s=5), 2)
        self.assertEqual(outcome(long), [1, None])

    def test_transactions(self) -> None:
        """Their calls see each other, and count only if the step succeeds."""
        patch_limits(self, reply_bytes=3000)
        self.patch(meter, "BYTES_MAX", 3000)
        self.ask("SET", "big", "x" * 4000)
        replies = []
        for last in "GET big", "PING":
            for command in "MULTI", "FCALL count 0", "FCALL count 0", last:
                self.ask(*command.split())
            replies.append(self.ask("EXEC"))
        self.assert_refused(replies[0], "the limit for what one")
        self.assertEqual(replies[1], [1, 2, "PONG"])

    def test_an_error_of_the_function_keeps_the_change(self) -> None:
        self.assert_refused(self.call("count", "x"), "must be a number")
        self.assertEqual(self.call("count"), 2)

    def test_what_cannot_be_kept(self) -> None:
        """The library then begins anew as a whole, as after a restart."""
        for what in "closure", "large":
            self.assertEqual(self.call("count"), 1)
            self.assertEqual(self.call("hold", what), 1)
        self.assertEqual(self.call("count"), 1)


class PrefixTests(VariablesCase):
    """Clients have access tokens."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def log_in(self, prefix: str) -> None:
        token = AccessToken("app", frozenset({"read", "write"}), prefix, 2.0**40)
        self.ask("AUTH", encode_token(token, SECRET))

    def test_each_prefix_has_its_own(self) -> None:
        self.log_in("")
        self.ask("FUNCTION", "LOAD", COUNTING)
        for prefix, count in ("a/", 1), ("a/", 2), ("b/", 1), ("", 1), ("a/", 3):
            self.log_in(prefix)
            self.assertEqual(self.call("count"), count)
