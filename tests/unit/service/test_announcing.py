"""What a node tells the others about its port for Redis clients."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.service.announcing import find_redis_address
from twisted_kvs.service.configuration.options import Options


def found(me: str, endpoint: str, **settings: str) -> RedisAddress:
    """Return the address of a node on a machine that lacks 203.0.113.1."""
    options = Options({"IPPORT": me, "KVS_REDIS_LISTEN": endpoint, **settings})
    options.parseOptions([])
    return find_redis_address(
        options.configuration, endpoint, is_own=lambda host: host != "203.0.113.1"
    )


class AnnouncingTests(SynchronousTestCase):
    """Only an address at which the node is known to listen is told."""

    def test_default(self) -> None:
        """
        A node announces its IP address with the Redis port, if that port listens on
        this address.
        """
        for me, endpoint, name in (
            ("10.0.0.1:80", "tcp:6379:backlog=1024", "10.0.0.1:6379"),
            ("10.0.0.1:80", "tcp:6379:50", "10.0.0.1:6379"),
            ("10.0.0.1:80", "tcp:interface=10.0.0.1:port=7", "10.0.0.1:7"),
            ("10.0.0.1:80", r"tcp6:7:interface=\:\::backlog=9", "10.0.0.1:7"),
            ("[fd00::1]:80", r"tcp6:7:interface=fd00\:\:1", "[fd00::1]:7"),
            ("[fd00::1]:80", "tcp6:7", "[fd00::1]:7"),
            ("[fd00::1]:80", "tcp:7", None),
            ("10.0.0.1:80", "tcp:7:interface=127.0.0.1", None),
            ("10.0.0.1:80", "tcp:7:interface=localhost", None),
            ("10.0.0.1:80", "tcp:0", None),
            ("10.0.0.1:80", "unix:/run/kvs.sock", None),
            ("203.0.113.1:80", "tcp:7", None),
            ("kvs-1:80", "tcp:7", None),
        ):
            self.assertEqual(found(me, endpoint), RedisAddress(name=name), endpoint)  # type: ignore[arg-type] # names are texts

    def test_announced(self) -> None:
        """The operator's address is told as it is."""
        address = found("kvs-1:80", "tcp:7", KVS_REDIS_ANNOUNCE="kvs.example:7001")
        self.assertEqual((address.name, address.announced), ("kvs.example:7001", True))

    def test_tls(self) -> None:
        """Other nodes learn whether the port speaks plain text, TLS or both."""
        for mode, plain in (("allow", True), ("require", False)):
            address = found(
                "kvs-1:80", "tcp:7", KVS_TLS_CERT="c", KVS_TLS_KEY="k", KVS_TLS=mode
            )
            self.assertEqual((address.plain, address.tls), (plain, True))
