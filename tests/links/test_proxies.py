"""Links through nginx, HAProxy and Tinyproxy, each with its defaults."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from secrets import token_hex

from twisted.trial.unittest import SkipTest

from tests.process.harness import HERE, free_names, wait_until
from tests.process.nginx import MAIN

from .clusters import RULES, Cluster, ShopsCase, change_file, until

NGINX = """
upstream kvs {{ {servers} }}
server {{
    listen {name} ssl;
    ssl_certificate {own}/node.crt;
    ssl_certificate_key {own}/node.key;
    {more}
    location /kvs/ {{ proxy_pass https://kvs/; }}
    location /old/ {{ return 301 /kvs/; }}
}}
"""
HAPROXY = """
defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
listen kvs
    bind {name} ssl crt {pem}
    {servers}
"""
"""The timeouts are those of Debian's file."""
TINYPROXY = "Listen {host}\nPort {port}\nBasicAuth till {password}\nLogLevel Connect\n"


class ProxyCase(ShopsCase):
    """Head office has two nodes, and a proxy has the first one's host."""

    def setUp(self) -> None:
        super().setUp()
        self.prepare_office(dict.fromkeys(free_names(2), HERE))
        self.host, port = self.office.asked.name.split(":")
        self.port = int(port) + 40
        self.name = f"{self.host}:{self.port}"
        self.own = self.files / f"{self.host}_{port}"
        self.log = self.directory / "proxy.log"

    def run_proxy(self, program: str, options: str, settings: str) -> None:
        """Start a program; the last of its options takes the file of settings."""
        path = shutil.which(program, path=f"{os.defpath}:/usr/sbin:/usr/local/sbin")
        if path is None:
            raise SkipTest(f"needs {program}")
        (file := self.directory / "proxy.conf").write_text(settings, "utf-8")
        with self.log.open("wb") as log:
            command = [path, *options.split(), str(file)]
            proxy = subprocess.Popen(command, stdout=log, stderr=log)
        self.addCleanup(proxy.wait)
        self.addCleanup(proxy.kill)

        def listens() -> bool:
            with socket.create_connection((self.host, self.port)):
                return True

        wait_until(f"{program} listens", listens)

    def assert_stays_live(self, shop: Cluster, idle_s: float) -> None:
        """All rules work before and after a pause, and the link is never cut."""
        self.assert_works(shop)
        shop.wait_for("live")
        before = len(shop.asked.log_text)
        time.sleep(idle_s)
        for _ in range(5):
            self.assert_works(shop)
        self.assertNotIn("is cut", shop.asked.log_text[before:])


class NginxTests(ProxyCase):
    """nginx ends TLS, serves head office under a path, and asks it in HTTP/1.0."""

    def start(self, more: str = "", path: str = "/kvs") -> Cluster:
        servers = " ".join(f"server {node.name};" for node in self.office.nodes)
        text = NGINX.format(servers=servers, name=self.name, own=self.own, more=more)
        self.run_proxy("nginx", f"-p {self.directory} -e stderr -c", MAIN % text)
        url = f"https://{self.name}{path}"
        return self.start_shop(self.add_link(options=f"{RULES} --office {url}"))

    def test_defaults(self) -> None:
        """Idle streams outlast nginx's timeout of 60 s."""
        self.office.start()
        self.assert_stays_live(self.start(), idle_s=65)

    def test_closed_connections(self) -> None:
        """
        The link stays live although nginx closes connections.  Its limits, by default
        1,000 requests and 75 s, are lowered here.
        """
        self.office.start()
        shop = self.start("keepalive_requests 3; keepalive_timeout 1s;")
        self.assert_stays_live(shop, idle_s=5)

    def test_large_values(self) -> None:
        """Values above nginx's limit of 1 MiB arrive, in both directions."""
        self.office.start()
        shop, value = self.start(), token_hex(2**20 + 1000)
        shop.wait_for("live")
        before = len(shop.asked.log_text)
        shop.ask("SET", "sale:photo", value)
        shop.ask("LPUSH", "orders", value)
        self.office.ask("SET", "price:photo", value)
        self.office.ask("LPUSH", "shop37:jobs", value)
        self.assert_works(shop)
        until("the sale arrives", lambda: self.office.ask("GET", "shop37:sale:photo"))
        until("the price arrives", lambda: shop.ask("GET", "price:photo"))
        arrived = (
            *(self.office.ask("GET", "shop37:sale:photo"), shop.queue("jobs")[0]),
            *(shop.ask("GET", "price:photo"), self.office.queue("orders")[0]),
        )
        self.assertEqual([one == value for one in arrived], [True] * 4)
        self.assertNotIn("is cut", shop.asked.log_text[before:])

    def test_reasons(self) -> None:
        """The shop names a redirect, and a head office that is down."""
        self.start(path="/old").wait_for_reason(
            f"redirects to 'https://{self.name}/kvs"
        )
        link = self.add_link(options=f"{RULES} --office https://{self.name}/kvs")
        self.start_shop(link).wait_for_reason(r"cannot reach a node \(502\)")


class HaproxyTests(ProxyCase):
    """HAProxy ends TLS, and sends each request to the next node."""

    def test_defaults(self) -> None:
        """Idle streams and connections outlast its timeouts of 50 s."""
        pem = self.directory / "proxy.pem"
        parts = [(self.own / name).read_bytes() for name in ("node.crt", "node.key")]
        pem.write_bytes(b"".join(parts))
        servers = "\n".join(
            f"server n{number} {node.name} ssl ca-file {self.files}/ca.crt"
            for number, node in enumerate(self.office.nodes)
        )
        text = HAPROXY.format(name=self.name, pem=pem, servers=servers)
        self.run_proxy("haproxy", "-db -f", text)
        link = self.add_link(options=f"{RULES} --office {self.name}")
        change_file(link, report_s=3600)
        shop = self.start_shop(link)
        shop.wait_for_reason(r"no node that is ready \(503\)")
        self.office.start()
        self.assert_stays_live(shop, idle_s=55)


class ForwardProxyTests(ProxyCase):
    """The shop dials through Tinyproxy, which wants a password."""

    def setUp(self) -> None:
        super().setUp()
        self.password = token_hex(8)
        text = TINYPROXY.format(host=self.host, port=self.port, password=self.password)
        self.run_proxy("tinyproxy", "-d -c", text)

    def start(self, login: str, options: str = RULES) -> Cluster:
        shop = self.prepare_shop(self.add_link(options=options))
        shop.asked.settings["KVS_LINK_PROXY"] = f"http://{login}{self.name}"
        shop.start()
        return shop

    def test_tunnel(self) -> None:
        """TLS goes from the shop to head office; no password is ever shown."""
        self.office.start()
        for login in "", f"till:{self.password}x@":
            shop = self.start(login)
            shop.wait_for_reason(f"through the proxy {self.name}: .*name and password")
            self.assertNotIn(self.password, shop.asked.log_text + shop.kvs("status"))
            shop.kill()
        self.assert_stays_live(self.start(f"till:{self.password}@"), idle_s=0)
        self.assertRegex(self.log.read_text("utf-8"), r"CONNECT \S+ HTTP/1.1")

    def test_plain_http(self) -> None:
        """The proxy passes on each request, and the streams."""
        for node in self.office.nodes:
            node.settings["KVS_TLS"] = "allow"
        self.office.start()
        url = f"http://{self.office.asked.name}"
        shop = self.start(f"till:{self.password}@", f"{RULES} --office {url}")
        self.assert_stays_live(shop, idle_s=0)
        self.assertIn(f"POST {url}/v1/link", self.log.read_text("utf-8"))
