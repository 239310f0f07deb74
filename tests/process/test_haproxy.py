"""Redis clients with one URL, behind the HAProxy that ``kvs init`` configures."""

from __future__ import annotations

import contextlib
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from socketserver import BaseRequestHandler, UDPServer
from threading import Thread
from typing import TYPE_CHECKING, Any

from twisted.names import dns

from twisted_kvs.service.configuration.env_file import read_env_file

from .balancing import HAPROXY
from .harness import ProcessCase, clean_environment, free_names, wait_until

if TYPE_CHECKING:
    from redis import Redis

KVS = Path(sys.executable).parent / "kvs"
QUESTION = "GET-MASTER-ADDR-BY-NAME", "kvs"


def answers(client: Redis) -> bool:
    """Return whether a node answers the client."""
    import redis

    with contextlib.suppress(redis.RedisError):
        return bool(client.ping())
    return False


class NameServer(UDPServer):
    """Gives every name one address."""

    address = ""
    """Empty: no name exists."""
    is_asked = False

    def finish_request(self, request: Any, client_address: Any) -> None:
        message = dns.Message()
        message.fromStr(request[0])
        message.answer, message.additional = True, []
        [query], self.is_asked = message.queries, True
        if not self.address:
            message.rCode = dns.ENAME
        elif query.type == dns.A:
            record = dns.Record_A(self.address)
            message.answers = [dns.RRHeader(query.name.name, payload=record)]
        self.socket.sendto(message.toStr(), client_address)


class HaproxyTests(ProcessCase):
    """Nodes with TLS and tokens."""

    if HAPROXY is None:
        skip = "needs haproxy"

    def spawn(self, *command: object, **settings: str) -> subprocess.Popen[bytes]:
        with self.output.open("ab") as output:
            process = subprocess.Popen(
                list(map(str, command)),
                env=clean_environment(settings),
                stdout=output,
                stderr=output,
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def init(self, names: Sequence[str]) -> None:
        self.files = Path(self.mktemp()).absolute()
        self.output, self.config = (
            self.files.with_name("log"),
            self.files / "haproxy.cfg",
        )
        port = int(names[0].split(":")[1])
        options = f"--dir={self.files}", f"--redis-port={port + 10}"
        self.assertEqual(self.spawn(KVS, "init", *options, *names).wait(), 0)
        self.listen = f"127.0.0.1:{port + 20}"
        self.token = read_env_file(str(self.files / "client.env"))["KVS_TOKEN"]

    def serve(self, names: Sequence[str], *flags: str, **changes: str) -> None:
        """Start the nodes that ``kvs init`` has configured."""
        self.init(names)
        self.servers = {}
        for path in self.files.glob("*/node.env"):
            settings = read_env_file(str(path))
            host = settings["IPPORT"].split(":")[0]
            self.servers[f"{host}:{settings['KVS_REDIS_LISTEN']}"] = self.spawn(
                KVS,
                "serve",
                "--env-file",
                path,
                *flags,
                KVS_DATA_DIR=str(path.parent / "data"),
                **changes,
            )

    def balance(self, **settings: str) -> None:
        self.spawn(
            HAPROXY, "-db", "-f", self.config, KVS_BALANCER=self.listen, **settings
        )

    def use_name_server(self) -> NameServer:
        """Let HAProxy ask a name server of the test, and hold names for only 1 ms."""
        server = NameServer(("127.0.0.1", 0), BaseRequestHandler)
        Thread(target=server.serve_forever).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        own = f"nameserver test 127.0.0.1:{server.server_address[1]}"
        text = self.config.read_text().replace("parse-resolv-conf", own)
        self.config.write_text(text.replace("nx 24d", "nx 1ms"))
        return server

    def client(self, timeout_s: float = 60) -> Redis:
        """Return a client of the balancer that repeats nothing."""
        import redis  # The README's test command does without it.
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        return redis.Redis.from_url(
            f"rediss://:{self.token}@{self.listen}?ssl_ca_certs={self.files}/ca.crt",
            socket_timeout=timeout_s,
            socket_connect_timeout=timeout_s,
            retry=Retry(NoBackoff(), 0),
        )

    def wait_for_log(self, text: str, count: int) -> None:
        wait_until(text, lambda: self.output.read_text().count(text) >= count, 60)

    def primary(self) -> str:
        """Wait until new connections reach the primary; return its address."""
        import redis

        def reached() -> str:
            with contextlib.suppress(redis.RedisError), self.client(2) as client:
                named = client.execute_command("SENTINEL", *QUESTION) or []
                address = b":".join(named).decode()
                return address if client.client_info()["laddr"] == address else ""
            return ""

        def is_settled() -> bool:
            found[:] = {reached() for _ in range(6)}
            return len(found) == 1 and all(found)

        found: list[str] = []
        wait_until("all connections reach the primary", is_settled, 60)
        return found[0]

    def test_follows_the_primary(self) -> None:
        """New connections do, through a freeze and ``kill -9``."""
        self.serve(free_names(3))
        self.balance()
        first = self.primary()
        self.servers[first].send_signal(signal.SIGSTOP)
        second = self.primary()
        self.assertNotEqual(second, first)
        self.servers[first].kill()
        self.servers[second].kill()
        self.servers[second].wait()
        with self.client() as client:
            self.assertTrue(client.ping())
        self.assertNotIn(self.primary(), (first, second))

    def test_stop(self) -> None:
        """A command under way gets its reply from a node that fails its checks."""
        self.serve(free_names(1), KVS_DRAIN_S="60")
        self.balance()
        node = self.servers[self.primary()]
        # A client may reach the node before any check has passed.
        failed = self.output.read_text().count("primary-1 is DOWN")
        self.wait_for_log("primary-1 is UP", failed)
        with self.client() as client, ThreadPoolExecutor() as threads:
            self.assertTrue(client.ping())
            popped = threads.submit(client.blpop, ["jobs"])
            with self.client() as other:
                wait_until("it blocks", lambda: other.info()["blocked_clients"])
                node.terminate()
                self.wait_for_log("primary-1 is DOWN", failed + 1)
                other.rpush("jobs", "job")
            self.assertEqual(popped.result(), (b"jobs", b"job"))

    def test_pause(self) -> None:
        """A new client waits for the only node, although all its checks have failed."""
        self.serve(free_names(1))
        self.balance()
        node = self.servers[self.primary()]
        node.send_signal(signal.SIGSTOP)

        def all_fail() -> bool:
            # The client may have reached the node before any check has passed.
            since_up = self.output.read_text().rpartition(" is UP")[2]
            return "no server available" in since_up

        wait_until("all checks fail", all_fail, 60)
        with self.client() as client, ThreadPoolExecutor() as threads:
            counted = threads.submit(client.incr, "n")
            self.assertRaises(TimeoutError, counted.result, 1)
            node.send_signal(signal.SIGCONT)
            self.assertEqual(counted.result(), 1)

    def test_names(self) -> None:
        """A name that DNS lacks keeps its address."""
        [name] = free_names(1)
        self.serve([f"localhost:{name.split(':')[1]}"])
        self.use_name_server()
        self.balance()
        with self.client() as client:
            wait_until("the node answers", lambda: answers(client), 60)
            self.assertIsNone(client.blpop(["nothing"], 3))
        self.assertNotIn("DNS NX", self.output.read_text())

    def serve_unknown_name(self, host: str) -> NameServer:
        """Start a node at an address, with a name that HAProxy cannot resolve."""
        port = int(free_names(1)[0].split(":")[1])
        listen = f"--listen={host}:{port}", f"--redis-listen={host}:{port + 10}"
        self.serve([f"localhost:{port}"], *listen)
        # As if the C library had found no address.
        self.config.write_text(self.config.read_text().replace("libc,none", "none"))
        return self.use_name_server()

    def test_start_without_dns(self) -> None:
        """HAProxy reaches the node on its own machine."""
        self.serve_unknown_name("127.0.0.1")
        self.balance()
        with self.client() as client:
            wait_until("the node answers", lambda: answers(client), 60)

    def test_dns_returns(self) -> None:
        """After a start without DNS, HAProxy finds a node on another machine."""
        host = free_names(1)[0].split(":")[0]
        name_server = self.serve_unknown_name(host)
        self.balance()
        wait_until("HAProxy has asked", lambda: name_server.is_asked, 60)
        with self.client() as client:
            self.wait_for_log("is now serving", 1)
            self.assertFalse(answers(client))
            name_server.address = host
            wait_until("the node answers", lambda: answers(client), 60)

    def test_dns(self) -> None:
        """On request, all servers of a node follow the address of its name in DNS."""
        host = free_names(1)[0].split(":")[0]
        self.serve_unknown_name(host).address = host
        self.balance(KVS_BALANCER_DNS="1")
        for server in "checked/primary-1", "checked/ready-1", "unchecked/any-1":
            self.wait_for_log(f"{server} changed its IP", 1)
        with self.client() as client:
            wait_until("the node answers", lambda: answers(client), 60)

    def test_dns_switch(self) -> None:
        """A word for no is not read as yes, and an unknown word is refused."""
        self.init(["localhost:8080"])
        text = self.config.read_text().replace("parse-resolv-conf", ".notice asks")
        self.config.write_text(text.replace("default-server resolvers", ".alert yes #"))
        for words, wanted in (
            ([""], ["asks"]),
            (["0", "false", "no", "off"], []),
            (["1", "true", "yes", "on"], ["yes"]),
            (["of", "2"], ["KVS_BALANCER_DNS"]),
        ):
            for word in words:
                self.output.write_text("")
                self.spawn(
                    HAPROXY, "-c", "-f", self.config, KVS_BALANCER_DNS=word
                ).wait()
                alerts = re.findall(r"cfg:\d+\]: '(\w+)", self.output.read_text())
                self.assertEqual(alerts, wanted, word)

    def test_new_ca(self) -> None:
        """HAProxy needs no change to find the primary after a change of the CA."""
        names = free_names(3)
        self.serve(names)
        self.balance()
        first, new = self.primary(), self.files.with_name("new")
        self.assertEqual(self.spawn(KVS, "init", f"--dir={new}", *names).wait(), 0)
        both = (self.files / "ca.crt").read_text() + (new / "ca.crt").read_text()
        for path in self.files.rglob("ca.crt"):
            path.write_text(both)
        for path in *new.glob("*/node.key"), *new.glob("*/node.crt"):
            shutil.copy(path, self.files / path.relative_to(new))
        self.wait_for_log("the new TLS files are in use", len(names))
        self.servers[first].kill()
        self.assertNotEqual(self.primary(), first)
