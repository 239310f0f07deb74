"""Parsing HTTP responses that arrive in pieces."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.connections.http1 import HEAD_BYTES_MAX, BadResponse, Response

HEAD = b'HTTP/1.1 200 OK\r\nETag: "e"\r\n'
WHOLE = {
    HEAD + b"Content-Length: 5\r\n\r\nhello": True,
    b"HTTP/1.1 100 Continue\r\n\r\n" + HEAD + b"content-length:5\r\n\r\nhello": True,
    HEAD + b"Connection: close\r\nContent-Length: 5\r\n\r\nhello": False,
    HEAD + b"Transfer-Encoding: chunked\r\n\r\n"
    b"2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n": True,
    HEAD + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nA: b\r\n\r\n": True,
    HEAD.replace(b"1.1", b"1.0") + b"Content-Length: 5\r\n\r\nhello": False,
}
"""Responses, and whether the connection can be used again."""


class ResponseTests(SynchronousTestCase):
    """Parsing a response."""

    @given(st.sampled_from(sorted(WHOLE)), st.lists(st.integers(0, 150)))
    def test_pieces(self, whole: bytes, cuts: list[int]) -> None:
        """A response is parsed alike, wherever its bytes are split."""
        response = Response()
        edges = [0, *sorted(cut for cut in cuts if cut < len(whole)), len(whole)]
        pieces = [whole[a:b] for a, b in pairwise(edges)]
        complete = [response.feed(piece) for piece in pieces]
        self.assertEqual(complete, [False] * (len(pieces) - 1) + [True])
        self.assertEqual((response.status, response.body), (200, b"hello"))
        self.assertEqual(response.headers["etag"], '"e"')
        self.assertEqual(response.keep_alive, WHOLE[whole])

    def test_until_the_connection_ends(self) -> None:
        """Only a response without a length may end with the connection."""
        response = Response()
        self.assertFalse(response.feed(HEAD + b"\r\nhel"))
        self.assertFalse(response.feed(b"lo"))
        self.assertTrue(response.end())
        self.assertEqual((response.body, response.keep_alive), (b"hello", False))
        for cut in (b"", HEAD, *(whole[:-1] for whole in WHOLE)):
            response = Response()
            response.feed(cut)
            self.assertFalse(response.end(), cut)

    def test_no_body(self) -> None:
        """A 304 has no body, even if it has a ``Content-Length``."""
        response = Response()
        head = b"HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n"
        self.assertTrue(response.feed(head))
        self.assertEqual(response.body, b"")

    def test_invalid_responses(self) -> None:
        """Another protocol, endless headers and wrong lengths are errors."""
        for bad in (
            b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
            b"x" * (HEAD_BYTES_MAX + 1),
            HEAD + b"Content-Length: -1\r\n\r\n",
            HEAD + b"Content-Length: 5\r\n\r\nhello, world",
            HEAD + b"Transfer-Encoding: chunked\r\n\r\nhello\r\n",
        ):
            with self.assertRaises(BadResponse):
                Response().feed(bad)
