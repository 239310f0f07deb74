"""Head office changes its rules, nodes and CA, and is restored; no shop restarts."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from tests.hosts.network import Host
from tests.process.asking import scrape

from .clusters import Cluster, kvs, read_variables, until
from .nat import NatCase

ONLINE, OFFLINE = SHOPS = "shop37", "shop38"
"""The second shop misses a part of each change."""
RESET = "meta l4proto tcp reject with tcp reset"


class MoveTests(NatCase):
    """Head office has two nodes and TLS, and cannot dial its two shops."""

    def setUp(self) -> None:
        super().setUp()
        hosts = self.make_hosts(6)
        self.old_hosts, self.new_hosts = hosts[2:4], hosts[4:]
        self.prepare_office({one.name: one.place for one in self.old_hosts}).start()
        self.routers, self.shops = {}, dict[str, Cluster]()
        for number, (name, host) in enumerate(zip(SHOPS, hosts, strict=False)):
            self.routers[name], inside = self.behind(host, name)
            address = f"192.168.1.11:{8080 + number}"
            self.shops[name] = self.prepare_shop(self.add_link(name), [address], inside)
            self.shops[name].start()
        for name in SHOPS:
            self.office.wait_for("live", name=name)
        self.numbers = count()
        self.orders: dict[str, list[str]] = {name: [] for name in SHOPS}
        self.backup = self.directory / "backup"
        self.trade()
        self.wait_until_equal()
        self.office.kvs(f"export --output {self.backup}")

    # What shops and operators do.

    def trade(self) -> None:
        """Change the prices, and let each shop sell and order, with or without line."""
        number = next(self.numbers)
        self.office.ask("SET", f"price:{number}", number)
        self.office.ask("DEL", f"price:{number - 3}")
        for name, shop in self.shops.items():
            shop.ask("SET", f"sale:{number}", number)
            orders = [f"{name} {number} {one}" for one in range(10)]
            shop.ask("LPUSH", "orders", *orders)
            self.orders[name] += orders

    @contextmanager
    def one_shop_offline(self) -> Iterator[None]:
        self.routers[OFFLINE].filter(RESET)
        self.trade()
        self.shops[OFFLINE].wait_for("cut", name=OFFLINE)
        yield
        self.trade()
        self.routers[OFFLINE].change_address()
        self.routers[OFFLINE].filter()

    def init(self, words: str) -> None:
        with self.office.asked.place.inside():  # With a new CA, it asks the nodes.
            kvs(f"init --dir {self.files} {words}")

    def listed(self, options: str = "") -> dict[str, Any]:
        found = json.loads(self.office.kvs(f"link ls --json {options}"))
        return {one["name"]: one for one in found}

    # What they wait for.

    def wait_for_setups(self, online: str, offline: str, *reasons: str) -> None:
        """Wait for the setups in ``kvs link ls``, and the reasons of the first."""

        def look() -> bool:
            links = self.listed()
            found = [links.get(name, {}).get("setup") for name in SHOPS]
            why = links.get(ONLINE, {}).get("setup_reason", "")
            if found != [online, offline] or not all(
                re.search(r, why) for r in reasons
            ):
                raise OSError(links)
            return True

        until(f"the setups are {online} and {offline}", look)

    def wait_until_equal(self, *prefixes: str) -> None:
        """Wait until all orders have left the shops, and the mirrors are equal."""
        office = self.office

        def look() -> bool:
            return all(
                not shop.queue("orders")
                and office.strings(f"{name}:sale:") == shop.strings("sale:")
                and all(shop.strings(p) == office.strings(p) for p in prefixes)
                for name, shop in self.shops.items()
            )

        prefixes += ("price:",)
        until("the orders have left, and the mirrors are equal", look)

    def arrived(self, name: str) -> list[str]:
        return [one for one in self.office.queue("orders") if one.startswith(name)]

    def assert_nothing_is_lost(self, *prefixes: str) -> None:
        self.wait_until_equal(*prefixes)
        total = sum(map(len, self.orders.values()))
        until("the orders arrive", lambda: self.office.ask("LLEN", "orders") >= total)
        self.assertEqual({name: self.arrived(name) for name in SHOPS}, self.orders)

    # The changes.

    def change_rules(self) -> None:
        office = self.office
        office.ask("MSET", "offer:1", "a", "news:1", "a")
        with self.one_shop_offline():
            office.kvs("link set --all --pull offer: --pull news:")
            self.wait_for_setups("latest", "pending")
        self.assert_nothing_is_lost("offer:", "news:")
        with self.one_shop_offline():
            office.kvs("link set --all --drop 'pull news:'")
            self.wait_for_setups("latest", "pending")
            office.ask("MSET", "offer:1", "b", "news:1", "b")
        self.wait_for_setups("latest", "latest")
        self.assert_nothing_is_lost("offer:")

    def replace_nodes(self) -> None:
        office, old_nodes = self.office, [*self.office.nodes]
        names = [one.name for one in self.new_hosts]

        def remove_old_node() -> None:
            node = old_nodes.pop()
            office.nodes.remove(node)
            office.kvs(f"remove {node.name}")
            node.stop()
            shutil.rmtree(self.files / node.name.replace(":", "_"))

        with self.one_shop_offline():
            office.kvs(f"link set --all --office {' --office '.join(names)}")
            self.wait_for_setups("refused", "pending", "has stored", "refused")
            self.init(" ".join(names))
            for host in self.new_hosts:
                office.nodes.append(self.node_of(self.files, host.name, host.place))
                office.nodes[-1].start()
                office.nodes[-1].ready()
                office.wait_ready()
            self.wait_for_setups("latest", "pending")
            office.asked = office.nodes[-1]
            remove_old_node()
            self.assertEqual([*self.listed("--outdated")], [OFFLINE])
        self.wait_for_setups("latest", "latest")
        self.assert_nothing_is_lost("offer:")
        remove_old_node()
        self.trade()
        self.assert_nothing_is_lost("offer:")

    def replace_ca(self) -> None:
        """Take the steps of docs/operations/tls.md."""
        office, ca, new = self.office, self.files / "ca.crt", self.directory / "new-ca"
        with self.one_shop_offline():
            kvs(f"init --dir {new} 127.0.0.1")
            ca.write_bytes(ca.read_bytes() + (new / "ca.crt").read_bytes())
            self.init("--update-copies")
            office.kvs(f"link set --all --office-ca {ca}")
            self.wait_for_setups("latest", "pending")
        self.wait_for_setups("latest", "latest")
        with self.one_shop_offline():
            shutil.copy(new / "ca.key", self.files)
            for certificate in self.files.glob("*/node.crt"):
                certificate.unlink()
            self.init(" ".join(one.name for one in self.new_hosts))
            shutil.copy(new / "ca.crt", ca)
            self.init("--update-copies")
            office.kvs(f"link set --all --office-ca {ca}")
            self.wait_for_setups("latest", "pending")
            # The other node must accept new connections without a restart.
            office.nodes[0].stop()
            office.nodes[0].start()
            office.wait_ready()
        self.wait_for_setups("latest", "latest")
        self.assert_nothing_is_lost("offer:")

    def restore(self) -> dict[str, int]:
        """Go back to the first backup; return how many orders each hold calls lost."""
        office = self.office
        with self.one_shop_offline():
            until("the orders leave", lambda: not self.shops[ONLINE].queue("orders"))
            office.kill()
            self.init("--start-over")
            for node in office.nodes:
                shutil.rmtree(node.data)
            office.nodes = [
                self.node_of(self.files, h.name, h.place) for h in self.new_hosts
            ]
            office.asked = office.nodes[0]
            office.start()
            office.kvs(f"import {self.backup}")
            self.wait_for_setups("differs", "latest")
        self.wait_for_setups("differs", "differs")
        office.kvs("link set --all --keep shop")
        self.wait_for_setups("latest", "latest")

        def lost() -> dict[str, int]:
            return {
                name: rule["hold"].get("lost", 0)
                for name, link in self.listed().items()
                for rule in link["rules"]
                if rule["rule"]["kind"] == "send" and rule.get("hold")
            }

        for name in SHOPS:
            office.wait_for("held", "pull", "send", name=name)
        missing = {
            name: len(self.orders[name])
            - len(self.arrived(name))
            - len(shop.queue("orders"))
            for name, shop in self.shops.items()
        }
        until(f"the holds count {missing}", lambda: lost() == missing)
        self.assertIn("may be lost at head office", office.kvs("link resume"))
        office.kvs("link resume --continue --all")
        return missing

    def test_all_changes(self) -> None:
        """Mirrors end equal, and each order arrives once or is counted as lost."""
        in_backup = len(self.orders[ONLINE])
        self.change_rules()
        self.replace_nodes()
        self.replace_ca()
        for name, lost in self.restore().items():
            self.assertGreater(lost, 0)
            del self.orders[name][in_backup : in_backup + lost]
        self.office.ask("SET", "offer:2", "after the restore")
        self.trade()
        self.assert_nothing_is_lost("offer:")
        for name, shop in self.shops.items():
            self.assert_works(shop, name)
            self.assertEqual(shop.strings("news:"), {"1": "a"})
        self.assertEqual(self.listed("--outdated"), {})

    def start_test_node(self, host: Host) -> Cluster:
        """Start a node with head office's secrets, CA and backup."""
        (files := self.directory / "test-cluster").mkdir()
        for name in "secret", "auth", "ca.crt", "ca.key":
            shutil.copy(self.files / name, files)
        kvs(f"init --dir {files} {host.name}")
        node = self.node_of(files, host.name, host.place)
        copy = self.cluster_of([node], **read_variables(files / "client.env"))
        copy.start()
        copy.kvs(f"import {self.backup}")
        return copy

    def test_wrong_addresses(self) -> None:
        """A test node with the backup gets no token and no order; no shop is lost."""
        host, empty = self.new_hosts
        copy, office = self.start_test_node(host), self.office
        in_backup = copy.queue("orders")
        office.kvs(f"link set --all --office {host.name} --office {empty.name}")
        reasons = f"{host.name}: it does not have head", f"{empty.name}: connection ref"
        self.wait_for_setups("refused", "refused", *reasons)
        self.assertIn("does not have head office's", office.kvs("link ls"))
        self.trade()
        self.assert_nothing_is_lost()

        for router in self.routers.values():
            router.filter(*[f"ip daddr {h.address} {RESET}" for h in self.old_hosts])
        self.trade()
        self.shops[ONLINE].wait_for("cut")
        self.assertIn("needs a new file", self.shops[ONLINE].kvs("status"))
        probes = _count_requests(copy, "status")
        until("the shops probe", lambda: _count_requests(copy, "status") > probes + 6)
        self.assertEqual(_count_requests(copy, "link"), 0)
        self.assertEqual(copy.queue("orders"), in_backup)

        for router in self.routers.values():
            router.filter()
        office.kvs(f"link set --all --office {self.old_hosts[0].name}")
        self.wait_for_setups("latest", "latest")
        self.assert_nothing_is_lost()
        self.assertGreater(_count_requests(office, "link"), 0)


def _count_requests(cluster: Cluster, kind: str) -> float:
    """Return how many requests of a kind a node has answered or refused."""
    with cluster.asked.place.inside():
        metrics = scrape(cluster.asked.at)
    found = re.findall(rf'(?m)^kvs_requests_total{{kind="{kind}".* (\S+)$', metrics)
    return sum(map(float, found))
