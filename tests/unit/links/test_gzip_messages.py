"""The bodies of a link: gzip members, of which a request has exactly one."""

from __future__ import annotations

import gzip
import random

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.links.calls.gzip_messages import Splitter, only_message


class OnlyMessageTests(SynchronousTestCase):
    """A request has one message of a limited size."""

    def test_a_message_may_have_the_size_of_the_limit(self) -> None:
        """One more byte is too large."""
        self.assertEqual(only_message(gzip.compress(b"a" * 100), 100), b"a" * 100)
        self.assertRaises(TooLarge, only_message, gzip.compress(b"a" * 101), 100)

    def test_a_second_member_is_refused_unread(self) -> None:
        """The error names the second gzip member, and not its excessive size."""
        body = gzip.compress(b"a") + gzip.compress(b"b" * 1000)
        error = self.assertRaises(BadRequest, only_message, body, 100)
        self.assertIn("expected one call", str(error))

    def test_a_bomb_is_not_read_to_its_end(self) -> None:
        """The wrong checksum at its end is not noticed."""
        body = gzip.compress(bytes(2**20))[:-8] + bytes(8)
        self.assertRaises(TooLarge, only_message, body, 1000)


class SplitterTests(SynchronousTestCase):
    """A stream has any number of messages."""

    def test_messages_do_not_depend_on_how_the_body_arrives(self) -> None:
        """A member may end anywhere in a piece, or span several."""
        rng = random.Random(0)
        texts = [rng.randbytes(size) for size in (0, 1, 4073, 30_000, *range(500))]
        body = b"".join(map(gzip.compress, texts))
        for size in 7, 4096, 5000, len(body):
            splitter = Splitter()
            pieces = [body[at : at + size] for at in range(0, len(body), size)]
            self.assertEqual([t for one in pieces for t in splitter.feed(one)], texts)
