"""The addresses of nodes, and the order in which clients try them."""

from __future__ import annotations

import os

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.connections.nodes import Nodes, parse_nodes
from twisted_kvs.core.errors import BadName


class ParseTests(SynchronousTestCase):
    """Addresses and URLs."""

    def test_nodes(self) -> None:
        """A node is host:port or a URL; with ``tls``, host:port means HTTPS."""
        for text, url, address in (
            ("10.0.0.1:80", "http://10.0.0.1:80", "10.0.0.1"),
            (" [::1]:8080/", "http://[::1]:8080", "::1"),
            ("kvs_1.example:80", "http://kvs_1.example:80", ""),
            ("https://kvs.example", "https://kvs.example:443", ""),
            ("http://10.0.0.1", "http://10.0.0.1:80", "10.0.0.1"),
        ):
            [node] = parse_nodes(text, tls=False)
            self.assertEqual((node.url, node.ip), (url, address))
        names = [node.url for node in parse_nodes("a:1, http://b:2", tls=True)]
        self.assertEqual(names, ["https://a:1", "http://b:2"])

    def test_no_nodes_are_named(self) -> None:
        """Then those of KVS_NODE are asked, else those that need no configuration."""
        self.patch(os, "environ", {})
        named = [node.url for node in parse_nodes(None, tls=False)]
        self.assertEqual(named[:2], ["http://127.0.0.1:8080", "http://127.0.0.1:8081"])
        os.environ["KVS_NODE"] = ' "a:1, b:2"'
        named = [node.url for node in parse_nodes(None, tls=False)]
        self.assertEqual(named, ["http://a:1", "http://b:2"])

    def test_invalid_nodes(self) -> None:
        """The error says what is expected."""
        for bad in (
            "",
            "here",
            "a..b:80",
            "::1:80",
            "a b:80",
            "a:x",
            "a:0",
            "a:65536",
            "u@a:80",
        ):
            with self.assertRaisesRegex(BadName, "expected host:port"):
                parse_nodes(bad, tls=False)
        for bad in (
            "http://",
            "ftp://a",
            "http://a:0",
            "http://é",
            "http://a/b",
            "a,,b",
        ):
            self.assertRaises(BadName, parse_nodes, bad, tls=False)
        self.assertRaises(BadName, parse_nodes, [], tls=False)


class OrderTests(SynchronousTestCase):
    """The order of nodes."""

    def test_failures(self) -> None:
        """A node that fails is tried last; calls that fail together count once."""
        a, b, c = parse_nodes("a:1,b:1,c:1", tls=False)
        nodes = Nodes((a, b, c))
        for _ in range(2):
            nodes.mark_failed(a)
            self.assertEqual(nodes.first, b)
        nodes.mark_failed(b)
        nodes.mark_failed(c)
        self.assertEqual(nodes.first, a)

    def test_calls_look_up_the_same_name(self) -> None:
        """An address is added only once, even if several calls have found it."""
        name, other = parse_nodes("kvs:1,10.0.0.9:1", tls=False)
        nodes = Nodes((name, other))
        for _ in range(3):
            first = nodes.set_addresses(name, ["10.0.0.1", "10.0.0.2"])
        self.assertEqual(len(nodes), 3)
        nodes.mark_failed(first)
        self.assertEqual(nodes.first.ip, "10.0.0.2")
