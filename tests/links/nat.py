"""Shops in network namespaces, each behind a router that translates its addresses."""

from __future__ import annotations

from pathlib import Path
from unittest import SkipTest

from tests.hosts.host_case import missing
from tests.hosts.namespaces import Namespace
from tests.hosts.network import DIES_WITH_US, NETWORK, Host, Network
from tests.process.harness import Place

from .clusters import ShopsCase

NAT = """
table ip router {
    chain out {
        type nat hook postrouting priority 100;
        oifname "eth0" masquerade;
    }
    chain faults { }
    chain forward {
        type filter hook forward priority 0;
        iifname "eth0" ct state new drop;
        jump faults;
    }
}
"""


class Router:
    """The only way out of a shop's network; no connection leads in."""

    def __init__(self, host: Host, shop: Namespace) -> None:
        self._namespace, self._address, self._changes = host.namespace, host.address, 0
        host.namespace.links(
            f"link add name lan type veth peer name eth0 netns {shop.name}",
            "address add 192.168.1.1/24 dev lan",
            "link set lan up",
        )
        shop.links(
            "address add 192.168.1.11/24 dev eth0",
            "link set eth0 up",
            "route add default via 192.168.1.1",
        )
        with host.namespace.inside():
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1", "ascii")
        host.namespace.run("nft", "-f", "-", feed=NAT)

    def filter(self, *rules: str) -> None:
        """Replace the faults of the line; without rules it is whole."""
        commands = [f"add rule ip router faults {rule}" for rule in rules]
        feed = "\n".join(["flush chain ip router faults", *commands])
        self._namespace.run("nft", "-f", "-", feed=feed)

    def slow_down(self, kbit_per_s: int) -> None:
        """Limit both directions; a queue holds 30 kB, as in a modem."""
        limit = f"root tbf rate {kbit_per_s}kbit burst 1600 limit 30000"
        for device in "eth0", "lan":
            self._namespace.run(*f"tc qdisc add dev {device} {limit}".split())

    def change_address(self) -> None:
        """Take a new public address; the kernel forgets all connections."""
        self._changes += 1
        old, self._address = self._address, f"{NETWORK}.{100 + self._changes}"
        self._namespace.links(
            f"address delete {old}/24 dev eth0",
            f"address add {self._address}/24 dev eth0",
        )


class NatCase(ShopsCase):
    """A test whose head office and routers are hosts of one network."""

    def make_hosts(self, count: int) -> list[Host]:
        if reason := missing():
            raise SkipTest(f"not possible here: {reason}")
        self.network = Network(count)
        self.addCleanup(self.network.close)
        return [*self.network.hosts]

    def behind(self, host: Host, name: str = "shop") -> tuple[Router, Place]:
        """Make a host a router; return it, and the network of its shop."""
        inside = Namespace(name)
        self.addCleanup(inside.remove)
        return Router(host, inside), Place(inside.inside, DIES_WITH_US)
