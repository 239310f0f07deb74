"""Feeds and mirrors that read a stream of lines, without I/O."""

from __future__ import annotations

import json
from typing import Any

from tests.support.client.session_case import SessionCase, response
from twisted_kvs.client import Mirror, NoReplicaReached
from twisted_kvs.client.protocol.session import NoResponse, Pause
from twisted_kvs.client.protocol.watching import (
    ChangeFeed,
    Listen,
    Receive,
    StreamActions,
)
from twisted_kvs.core.errors import KVSError

HEAD = b"HTTP/1.1 200 OK\r\n\r\n"
RESET: dict[str, object] = {"type": "reset"}


def key(name: str, value: object, **more: object) -> dict[str, object]:
    """Return the line of a key."""
    about = {"etag": "e", "timestamp": "17.000001", "node_id": 0}
    return {"type": "key", "key": name, **about, "value": value, **more}


def checkpoint(name: str, *, live: bool = True, **more: object) -> dict[str, object]:
    """Return the line of a checkpoint."""
    end = {"checkpoint": f"c1.{name}", "live": live, "causal_payload": f"v1.{name}"}
    return {"type": "checkpoint", **end, **more}


def lines(*each: dict[str, object]) -> bytes:
    """Return a part of a stream."""
    return b"".join(json.dumps(line).encode() + b"\n" for line in each)


class _Carried(SessionCase):
    def perform(self, actions: StreamActions[Any], *outcomes: object) -> Any:
        """
        Give the outcomes of all actions but pauses; return the result.

        If there is none yet, return the action after the last outcome.
        """
        left = list(outcomes)
        try:
            action = next(actions)
            while isinstance(action, Pause) or left:
                outcome: Any = None if isinstance(action, Pause) else left.pop(0)
                action = actions.send(outcome)
        except StopIteration as end:
            self.assertEqual(left, [])
            return end.value
        return action


class FeedTests(_Carried):
    """The changes in a stream of bytes."""

    def setUp(self) -> None:
        """Create a feed."""
        super().setUp()
        self.feed = ChangeFeed(self.session, "", since=None, values=True)

    def test_pieces(self) -> None:
        """The feed is parsed correctly if it arrives one byte at a time."""
        text = HEAD + lines(RESET, key("ü", "\n"), {"type": "new"}, checkpoint("1"))
        pieces = [text[at : at + 1] for at in range(len(text))]
        changes = self.perform(self.feed.next(), None, *pieces)
        self.assertEqual((changes.reset, changes.keys["ü"].value), (True, "\n"))

    def test_answers_that_are_no_stream(self) -> None:
        """If the answer is not a stream, the next node is tried."""
        busy = {"result": "error", "code": "not_serving", "msg": "no replica"}
        head = b"HTTP/1.1 503 -\r\nContent-Length: %d\r\n\r\n"
        text = json.dumps(busy).encode()
        for answer in (
            HEAD + b"<html>\n",
            HEAD + b"5\n",
            b"HTTP/1.1 502 -\r\nContent-Length: 2\r\n\r\nno",
            head % len(text) + text,
            b"SSH-2.0-OpenSSH\r\n\r\n",
        ):
            feed = ChangeFeed(self.session, "", since=None, values=True)
            action = self.perform(feed.next(), None, answer)
            self.assertIsInstance(action, Listen)

    def test_a_value_that_python_refuses(self) -> None:
        """The feed raises an error, and then reads again from the last checkpoint."""
        good = HEAD + lines(RESET, checkpoint("0"), checkpoint("1"))
        self.perform(self.feed.next(), None, good)
        self.perform(self.feed.next())
        bad = b'{"type":"key","key":"k","value":' + b"9" * 5000 + b"}\n"
        with self.assertRaisesRegex(KVSError, "Python refuses"):
            self.perform(self.feed.next(), bad + lines(checkpoint("2")))
        action = self.perform(self.feed.next())
        self.assertIn(b"since=c1%2E1 ", action.request)

    def test_payloads(self) -> None:
        """The session keeps its own payload and only that of the last checkpoint."""
        self.session = self.make(payload="v1.a,v1.b")
        self.feed = ChangeFeed(self.session, "x/", since=None, values=True)
        joined = response(200, {"result": "success", "causal_payload": "v1.ab"})
        action = self.perform(self.feed.next(), joined)
        self.assertIn(b"KVS-Causal-Payload: v1.ab\r\n", action.request)
        stream = HEAD + lines(RESET, checkpoint("1"), checkpoint("2", stale=True))
        self.perform(self.feed.next(), None, stream)
        self.assertEqual(
            (self.session.payload, self.session.stale), ("v1.ab,v1.1", False)
        )
        self.assertTrue(self.perform(self.feed.next()).stale)
        self.assertEqual(
            (self.session.payload, self.session.stale), ("v1.ab,v1.2", True)
        )


class MirrorTests(_Carried):
    """The content of a mirror."""

    def setUp(self) -> None:
        """Create an empty mirror."""
        super().setUp()
        self.wall_s = 100.0
        self.mirror = Mirror(
            self.session,
            "a/",
            now=lambda: self.now,
            close=lambda: None,
            wall=lambda: self.wall_s,
        )

    def test_parts(self) -> None:
        """A mirror changes only at a live checkpoint."""
        one, two = key("a/1", 1), key("a/2", 1)
        first = lines(RESET, one, checkpoint("1", live=False), two, checkpoint("2"))
        self.perform(self.mirror.update(), None, HEAD + first)
        self.assertEqual(self.mirror.copy(), {"1": 1, "2": 1})
        actions = self.mirror.update()
        part = lines(RESET, key("a/1", 2), checkpoint("3", live=False))
        self.assertIsInstance(self.perform(actions, part), Receive)
        self.assertEqual(self.mirror.copy(), {"1": 1, "2": 1})
        self.now += 7
        self.assertEqual(self.mirror.age_s, 7)
        with self.assertRaises(StopIteration):
            actions.send(lines(checkpoint("4")))
        self.perform(self.mirror.update(), lines(checkpoint("5", stale=True)))
        self.assertEqual(dict(self.mirror.items()), {"1": 2})
        self.assertEqual((self.mirror.age_s, self.mirror.stale), (0, True))

    def test_a_stale_listing_is_no_beginning(self) -> None:
        stale = HEAD + lines(RESET, checkpoint("1", stale=True))
        with self.assertRaises(NoReplicaReached):
            self.perform(self.mirror.update(), None, stale)

    def test_a_stale_listing_removes_no_keys(self) -> None:
        first = lines(RESET, key("a/1", 1), checkpoint("1"))
        self.perform(self.mirror.update(), None, HEAD + first)
        actions = self.mirror.update()
        self.perform(actions, lines(RESET, checkpoint("2", stale=True)))
        self.assertEqual(self.mirror.copy(), {"1": 1})
        self.assertIsInstance(self.mirror.error, NoReplicaReached)
        with self.assertRaises(StopIteration):
            actions.send(lines(key("a/2", 2), checkpoint("3")))
        self.assertEqual((self.mirror.copy(), self.mirror.error), ({"2": 2}, None))

    def test_expiry(self) -> None:
        """A value disappears when it expires, even before its deletion arrives."""
        content = lines(RESET, key("a/1", 1, expires="101.000000"), checkpoint("1"))
        self.perform(self.mirror.update(), None, HEAD + content)
        self.assertEqual((self.mirror["1"], len(self.mirror)), (1, 1))
        self.wall_s += 1
        self.assertNotIn("1", self.mirror)
        self.assertEqual(list(self.mirror), [])

    def test_expiry_of_fields(self) -> None:
        """A field disappears when it expires, and a hash with its last field."""
        times = {"x": "101.000000", "y": "102.000000"}
        line = key("a/1", {"x": "1", "y": "2"}, kind="hash", field_expires=times)
        content = lines(RESET, checkpoint("0"), line, checkpoint("1", stale=True))
        self.perform(self.mirror.update(), None, HEAD + content)
        self.perform(self.mirror.update())
        self.wall_s += 1
        self.assertEqual(self.mirror["1"], {"y": "2"})
        self.wall_s += 1
        self.assertEqual(self.mirror.copy(), {})

    def test_another_cluster(self) -> None:
        """If a node refuses the checkpoint, the mirror begins again without one."""
        self.perform(
            self.mirror.update(),
            None,
            HEAD + lines(RESET, key("a/1", 1), checkpoint("1")),
        )
        refusal = {"result": "error", "code": "bad_checkpoint", "msg": "of another one"}
        text = json.dumps(refusal).encode()
        refused = b"HTTP/1.1 400 -\r\nContent-Length: %d\r\n\r\n%b" % (len(text), text)
        lost = NoResponse("connection lost")
        action = self.perform(self.mirror.update(), lost, None, refused)
        self.assertNotIn(b"since", action.request)
        self.assertEqual(
            (self.mirror["1"], str(self.mirror.error)), (1, "of another one")
        )
