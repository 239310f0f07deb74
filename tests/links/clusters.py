"""A head office and its shops as real processes, set up with an operator's commands."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from secrets import token_hex
from typing import Any

from click.testing import CliRunner

from tests.process.asking import HTTPS
from tests.process.harness import (
    HERE,
    SERVE,
    NodeProcess,
    Place,
    ProcessCase,
    clean_environment,
    free_names,
    start_all,
    wait_until,
)
from tests.process.timing import PATIENCE_S
from twisted_kvs.cli.main import main

RULES = "--pull price: --push sale: --send orders --receive jobs"
REPORT_S = 1.0
_PATHS = re.compile(r"KVS_\w+_FILE|KVS_TLS_\w+")


def until(what: str, look: Callable[[], object]) -> None:
    """Wait until something is true; a node may refuse Redis commands meanwhile."""
    import redis  # The README's test command does without it.

    def patiently() -> object:
        try:
            return look()
        except redis.RedisError as error:
            raise OSError(error) from None

    wait_until(what, patiently, 2 * PATIENCE_S)


def kvs(words: str, environ: Mapping[str, str] | None = None, status: int = 0) -> str:
    """Run a command in this process, which saves its imports; return its output."""
    result = CliRunner().invoke(
        main, shlex.split(words), env=environ, catch_exceptions=False
    )
    assert result.exit_code == status, result.output
    return result.output if status else result.stdout


def read_variables(path: Path) -> dict[str, str]:
    """Return the variables in a file that ``kvs init`` has written."""
    return dict(re.findall(r"(?m)^(?:export )?(\w+)=(.*)$", path.read_text("utf-8")))


def change_file(path: Path, **fields: object) -> None:
    """Edit the file of a link."""
    path.write_text(json.dumps(json.loads(path.read_bytes()) | fields), "utf-8")


@dataclass(eq=False)
class Cluster:
    """Head office or a shop; clients ask the node ``asked``."""

    nodes: list[NodeProcess]
    environ: dict[str, str] = field(default_factory=dict)
    """The token and the CA of clients, if they need these."""

    def __post_init__(self) -> None:
        self.asked = self.nodes[0]
        self._clients: dict[NodeProcess, Any] = {}

    def start(self) -> None:
        start_all(self.nodes)
        self.wait_ready()

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            return all(self.ask("DBSIZE", at=node) >= 0 for node in self.nodes)

        until("the nodes serve", is_ready)

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def restart(self) -> None:
        self.kill()
        self.start()

    def close(self) -> None:
        for client in self._clients.values():
            client.close()

    def connect(self, node: NodeProcess, token: str | None) -> Any:
        """Return a new client that repeats no command."""
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        return redis.Redis(
            node.name.split(":")[0],
            int(node.settings["KVS_REDIS_LISTEN"].split(":")[-1]),
            password=token,
            ssl="KVS_CA" in self.environ,
            ssl_ca_certs=self.environ.get("KVS_CA"),
            socket_timeout=PATIENCE_S,
            retry=Retry(NoBackoff(), 0),
            decode_responses=True,
        )

    def ask(self, *command: object, at: NodeProcess | None = None) -> Any:
        """Send a Redis command."""
        if (node := at or self.asked) not in self._clients:
            self._clients[node] = self.connect(node, self.environ.get("KVS_TOKEN"))
        client = self._clients[node]
        with node.place.inside():
            return client.execute_command(*command)

    def kvs(self, words: str, status: int = 0) -> str:
        """Run a command as the operator of this cluster."""
        with self.asked.place.inside():
            return kvs(words, self.environ | {"KVS_NODE": self.asked.name}, status)

    def strings(self, prefix: str) -> dict[str, str]:
        """Return the values of the keys with a prefix, by the rest of their names."""
        keys = self.ask("KEYS", f"{prefix}*")
        values = self.ask("MGET", *keys) if keys else []
        return dict(zip([key[len(prefix) :] for key in keys], values, strict=True))

    def queue(self, name: str) -> list[str]:
        """Return the elements of a list, the oldest first."""
        return list(reversed(self.ask("LRANGE", name, 0, -1)))

    def links(self) -> dict[str, Any]:
        """Return the links that ``kvs status`` shows, by name."""
        found = json.loads(self.kvs("status --json")).get("links", [])
        return {one["name"]: one for one in found}

    def wait_for(self, state: str, *kinds: str, name: str = "shop37") -> None:
        """Wait until exactly these rules, by default all, are in a state."""

        def look() -> bool:
            rules = self.links().get(name, {}).get("rules", [])
            found = {one["rule"]["kind"] for one in rules if one["state"] == state}
            if found != ({*kinds} or {one["rule"]["kind"] for one in rules}):
                raise OSError(rules)
            return bool(rules)

        until(f"{name} is {state}", look)

    def wait_for_reason(self, pattern: str) -> None:
        """Wait until ``kvs status`` and the log give a reason."""

        def look() -> bool:
            if not re.search(pattern, text := self.kvs("status")):
                raise OSError(text[text.find("links:") :])
            return bool(re.search(pattern, self.asked.log_text))

        until(f"the reason is {pattern}", look)


class ShopsCase(ProcessCase):
    """A test with one head office, which has TLS and tokens."""

    office: Cluster

    def cluster_of(self, nodes: list[NodeProcess], **environ: str) -> Cluster:
        cluster = Cluster(nodes, environ)
        self.addCleanup(cluster.close)
        return cluster

    def prepare_office(self, places: Mapping[str, Place] | None = None) -> Cluster:
        """Run ``kvs init`` for nodes with these addresses, by default for one."""
        places = places or {free_names(1)[0]: HERE}
        self.files = self.directory / "kvs-cluster"
        self.auth = self.files / "auth"
        kvs(f"init --dir {self.files} {' '.join(places)}")
        nodes = [self.node_of(self.files, *named) for named in places.items()]
        self.office = self.cluster_of(
            nodes, **read_variables(self.files / "client.env")
        )
        return self.office

    def node_of(self, files: Path, name: str, place: Place) -> NodeProcess:
        """Prepare a node with the settings that ``kvs init`` has written for it."""
        own = files / name.replace(":", "_")
        settings: dict[str, Any] = {
            variable: str(own / value) if _PATHS.fullmatch(variable) else value
            for variable, value in read_variables(own / "node.env").items()
        }
        settings["KVS_REDIS_LISTEN"] = _redis_address(name)
        return self.node(at=HTTPS + name, command=SERVE, place=place, **settings)

    def add_link(self, name: str = "shop37", options: str = RULES) -> Path:
        """Type ``kvs link add``; return the file, changed to report often."""
        path = self.directory / f"{name}-{token_hex(4)}.link"
        words = f"-m twisted_kvs link add {name} {options}".split()
        with path.open("wb") as file:
            subprocess.run(
                [sys.executable, *words],
                env=clean_environment({}),
                cwd=self.directory,
                stdout=file,
                check=True,
            )
        change_file(path, report_s=REPORT_S)
        return path

    def prepare_shop(
        self, link: Path | None, names: Sequence[str] = (), place: Place = HERE
    ) -> Cluster:
        """Prepare ``KVS_LINK=link kvs serve``, for a cluster with a new secret."""
        names = names or free_names(1)
        settings: dict[str, Any] = {
            "KVS_SECRET": token_hex(32),
            "VIEW": ",".join(names),
        }
        if link:
            settings["KVS_LINK"] = str(link)
        nodes = [
            self.node(
                name,
                command=SERVE,
                place=place,
                KVS_REDIS_LISTEN=_redis_address(name),
                **settings,
            )
            for name in names
        ]
        return self.cluster_of(nodes)

    def start_shop(self, link: Path | None) -> Cluster:
        shop = self.prepare_shop(link)
        shop.start()
        return shop

    def start_both(self, options: str = RULES) -> tuple[Cluster, Cluster]:
        """Return head office and ``shop37`` when their link is live."""
        office = self.prepare_office()
        office.asked.start()
        self.link = self.add_link(options=options)
        shop = self.start_shop(self.link)
        office.wait_ready()
        office.wait_for("live")
        return office, shop

    def assert_works(self, shop: Cluster, name: str = "shop37") -> None:
        """Each of the four rules carries something new."""
        office, new = self.office, token_hex(4)
        office.ask("SET", "price:probe", new)
        office.ask("LPUSH", f"{name}:jobs", new)
        shop.ask("SET", "sale:probe", new)
        shop.ask("LPUSH", "orders", new)
        until("the price arrives", lambda: shop.ask("GET", "price:probe") == new)
        until("the job arrives", lambda: new in shop.queue("jobs"))
        until(
            "the sale arrives", lambda: office.ask("GET", f"{name}:sale:probe") == new
        )
        until("the order arrives", lambda: new in office.queue("orders"))
        until("the order leaves", lambda: not shop.queue("orders"))
        until("the job leaves", lambda: not office.queue(f"{name}:jobs"))


def _redis_address(name: str) -> str:
    host, port = name.split(":")
    return f"{host}:{int(port) + 20}"
