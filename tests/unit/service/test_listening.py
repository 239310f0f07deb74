"""Where a node listens."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.service import listening
from twisted_kvs.service.configuration import options
from twisted_kvs.service.configuration.options import Configuration, Options
from twisted_kvs.service.healthcheck import where
from twisted_kvs.service.listening import (
    BACKLOG,
    default_interface,
    endpoint,
    find_endpoint,
    find_redis_endpoint,
)


class ListeningTests(SynchronousTestCase):
    """Endpoints that the operator chose, and those of a node by default."""

    def test_endpoints(self) -> None:
        """
        A node with a loopback name listens on loopback, any other on all addresses.
        """
        endpoints = {
            "127.0.0.1:8081": "tcp:8081:interface=127.0.0.1",
            "127.0.0.2:80": "tcp:80:interface=127.0.0.2",
            "localhost:80": "tcp:80:interface=127.0.0.1",
            "[::1]:80": "tcp6:80:interface=\\:\\:1",
            "10.0.0.21:8080": "tcp:8080",
            "[fe80::1]:80": "tcp6:80:interface=\\:\\:",
            "kvs-1.example:80": "tcp6:80:interface=\\:\\:",
        }
        for name, wanted in endpoints.items():
            interface = default_interface(Name(name), has_ipv6=True)
            port = int(name.rpartition(":")[2])
            wanted += f":backlog={BACKLOG}"
            self.assertEqual(endpoint(interface, port), wanted)

    def test_a_name_without_ipv6(self) -> None:
        """A node with a host name also starts where there is no IPv6."""
        self.assertEqual(default_interface(Name("kvs-1:80"), has_ipv6=False), "")

    def listens(self, **environ: str) -> str:
        """Return the endpoint of a node with this environment."""
        given = Options(environ)
        given.parseOptions([])
        return find_endpoint(given.configuration, MemoryReactorClock())

    def test_backlog(self) -> None:
        """An endpoint of the operator's has the backlog of the default, or its own."""
        for text in ("tcp:80", "tcp6:80:interface=\\:\\:1", "unix:/run/kvs"):
            self.assertEqual(self.listens(KVS_LISTEN=text), f"{text}:backlog={BACKLOG}")
        for text in ("tcp:80:backlog=5", "tcp:80:127.0.0.1:5"):
            self.assertEqual(self.listens(KVS_LISTEN=text), text)

    def test_in_a_container(self) -> None:
        """A published port works without settings, but never opens a whole machine."""
        network = Path(self.mktemp())
        network.joinpath("eth0").mkdir(parents=True)
        self.patch(listening, "NETWORK", network)
        container = partial(self.listens, KVS_LISTEN="container")
        self.assertEqual(container(), f"tcp:8080:backlog={BACKLOG}")
        local = f"tcp:{{}}:interface=127.0.0.1:backlog={BACKLOG}"
        self.assertEqual(container(IPPORT="127.0.0.1:21983"), local.format(21983))
        self.assertEqual(container(IPPORT="10.0.0.1:21984"), endpoint("", 21984))
        # With --network=host, the container sees the machine's network card.
        network.joinpath("eth0", "device").touch()
        self.patch(options, "ME_DEFAULT", "127.0.0.1:21985")
        self.assertEqual(container(), local.format(21985))


class AddressTests(SynchronousTestCase):
    """Addresses as operators write them for other servers."""

    def configured(self, **environ: str) -> Configuration:
        given = Options(environ)
        given.parseOptions([])
        return given.configuration

    def redis(self, text: str, **environ: str) -> str | None:
        configuration = self.configured(KVS_REDIS_LISTEN=text, **environ)
        return find_redis_endpoint(configuration, MemoryReactorClock())

    def test_both_ports(self) -> None:
        """Both ports take the usual forms, and the health check finds the node."""
        for text, interface, checked in (
            ("81", "127.0.0.1", "localhost"),
            (":81", "", "localhost"),
            ("*:81", "", "localhost"),
            ("0.0.0.0:81", "0.0.0.0", "localhost"),
            ("LOCALHOST:81", "127.0.0.1", "localhost"),
            ("10.0.0.1:81", "10.0.0.1", "10.0.0.1"),
            ("tcp:10.0.0.1:81", "10.0.0.1", "10.0.0.1"),
            ("[::]:81", "::", "localhost"),
            ("[::1]:81", "::1", "::1"),
            ("tcp://10.0.0.1:81", "10.0.0.1", "10.0.0.1"),
            ("{}://localhost:81/", "127.0.0.1", "localhost"),
        ):
            wanted, http = endpoint(interface, 81), text.format("http")
            self.assertEqual(self.redis(text.format("redis")), wanted)
            configuration = self.configured(KVS_LISTEN=http)
            self.assertEqual(find_endpoint(configuration, MemoryReactorClock()), wanted)
            self.assertEqual(where({"KVS_LISTEN": http}), (checked, 81))

    def test_a_port_alone(self) -> None:
        """A bare port number listens on the node's default addresses, and no others."""
        self.assertEqual(self.redis("81", IPPORT="10.0.0.1:80"), endpoint("", 81))
        local = self.redis("81", IPPORT="127.0.0.2:80")
        self.assertEqual(local, endpoint("127.0.0.2", 81))

    def test_redis_urls(self) -> None:
        """The URL of a Redis client works; with TLS if the node has a certificate."""
        self.assertEqual(self.redis("redis://[::1]/0"), endpoint("::1", 6379))
        secure = self.redis("rediss://:81", KVS_TLS_CERT="crt", KVS_TLS_KEY="key")
        self.assertEqual(secure, endpoint("", 81))

    def test_causes(self) -> None:
        """An address that cannot be used is refused with the cause."""
        for text, cause in (
            ("0", "1 to 65535"),
            (":70000", "1 to 65535"),
            ("localhost:redis", "1 to 65535"),
            ("0.0.0.0", "port is missing"),
            ("localhost", "port is missing"),
            ("::1:6379", "brackets"),
            ("kvs.example:6379", "neither an IP address"),
            ("redis://kvs:6379", "neither an IP address"),
            ("kvs:6379", "expected a port such as 6379, an IP address"),
            ("http://localhost:6379", "speaks redis, not http"),
            ("rediss://localhost", "KVS_TLS_CERT"),
            ("redis://localhost/1", "database"),
            ("redis://:sec/ret@localhost", "KVS_AUTH_FILE"),
        ):
            message = str(self.assertRaises(BadConfiguration, self.redis, text))
            self.assertRegex(message, f"^KVS_REDIS_LISTEN .*{cause}")
            self.assertNotIn("sec/ret", message)
