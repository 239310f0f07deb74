"""The environment variables that clients share with the ``kvs`` command."""

from __future__ import annotations

import os
from functools import partial

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client import AsyncClient, Client, TwistedClient
from twisted_kvs.client.protocol.session import Call

KINDS = Client, AsyncClient, partial(TwistedClient, reactor=Clock())


def uses(client: Client | AsyncClient | TwistedClient) -> tuple[str, str | None, str]:
    """Return the node that a client asks, its CA file and the token that it sends."""
    session = client._session
    request = session.encode(Call("GET", "/"), session.nodes.first, "").decode()
    return client.node, client._ca, request.partition("Bearer ")[2].strip()


class VariableTests(SynchronousTestCase):
    """``KVS_NODE``, ``KVS_CA`` and ``KVS_TOKEN``, as a file with quotes has them."""

    def setUp(self) -> None:
        given = {"KVS_NODE": "a:1", "KVS_CA": '"~/ca.crt"\r', "KVS_TOKEN": "'t.1' "}
        self.patch(os, "environ", {"HOME": "/ann", **given})

    def test_defaults(self) -> None:
        """Each client uses them, also for nodes that the program names."""
        for kind in KINDS:
            self.assertEqual(uses(kind()), ("https://a:1", "/ann/ca.crt", "t.1"))
            self.assertEqual(uses(kind("b:2"))[::2], ("https://b:2", "t.1"))

    def test_arguments(self) -> None:
        """An argument takes precedence, and an empty one turns the variable off."""
        for kind in KINDS:
            self.assertEqual(uses(kind(ca="c", token="t")), ("https://a:1", "c", "t"))
            self.assertEqual(uses(kind(ca="", token="")), ("http://a:1", None, ""))
