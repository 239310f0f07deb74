"""
The files of a secured cluster, which ``kvs init`` writes.

Invariants:

* A file is only ever created.  So a second call completes an interrupted one, and a
  file that the operator has deleted is made anew.
* Once ``cluster.json`` exists, no new secret or CA is made: a node with these could not
  talk to the others.
* Nothing is written before all files are made, so bad input leaves nothing behind.
* The directory of a node has all that it needs, and neither the CA's key nor a token.
"""

from __future__ import annotations

import os
import secrets
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Annotated

import msgspec

from twisted_kvs.core.access_tokens import (
    RIGHTS,
    AccessToken,
    encode_token,
    parse_auth_file,
)
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, KVSError
from twisted_kvs.core.names import PORT_MAX, is_loopback, parse_name, split_name
from twisted_kvs.groups.layout import check_names
from twisted_kvs.service.addresses import REDIS_PORT
from twisted_kvs.service.env_file import read_env_file
from twisted_kvs.service.env_values import unquoted
from twisted_kvs.service.options import directory_name
from twisted_kvs.service.text_files import decode
from twisted_kvs.slots import COUNTS, Share

from .authority import NODE_LIFE, Authority, Key, load_key, make_ca, make_key

PLAN, CLIENT_ENV, NODE_ENV = "cluster.json", "client.env", "node.env"
SECRET, AUTH = "secret", "auth"
CA_CERT, CA_KEY, NODE_CERT, NODE_KEY = "ca.crt", "ca.key", "node.crt", "node.key"
PRIVATE = frozenset({SECRET, AUTH, CA_KEY, NODE_KEY, CLIENT_ENV})
LOCAL_HOSTS = "localhost", "127.0.0.1"
"""In each certificate, for clients on the node's own machine."""


class ClusterPlan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of ``cluster.json``: what later calls take from the first one."""

    view: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1)]
    """The nodes that found the cluster; all others join it."""
    replicas: Annotated[int, msgspec.Meta(ge=1)] = 3
    redis_port: Annotated[int, msgspec.Meta(ge=0, le=PORT_MAX)] = REDIS_PORT
    """0: none."""
    names: tuple[str, ...] = ()
    """Hosts that each certificate has besides that of its node."""
    groups: int = 1

    def http_ports(self, node: Name) -> range:
        """Return the port in a node's name, and those of its groups."""
        _, port = split_name(node)
        return range(port, port + 1 + Share(self.groups - 1, self.groups).port_offset)

    def redis_ports(self, first: int) -> range:
        """Return the Redis ports of a node, given its setting or 0."""
        return range(first, first + self.groups if first else 0)


class ClusterFiles:
    """One directory: ``add`` makes the files that are missing, ``write`` saves them."""

    def __init__(self, directory: Path, now: datetime) -> None:
        self._directory = directory
        self._now = now
        self._new: dict[Path, bytes] = {}

    def read_plan(self) -> ClusterPlan | None:
        """
        Return the plan of the first call; None if this is the first.

        :raises BadConfiguration: if it is invalid or was deleted.
        """
        path = self._directory / PLAN
        if not path.exists():
            if self._read_nodes():
                # Else the next node would found a second cluster with the same secret.
                self._read(path)
            return None
        with _blaming(path):
            text = path.read_text("utf-8-sig")
            plan = msgspec.json.decode(text, type=ClusterPlan)
            if plan.groups not in COUNTS:
                raise BadConfiguration(
                    f"got {plan.groups} groups, expected one of {COUNTS}"
                )
            view = tuple(map(parse_name, plan.view))
            names = tuple(map(parse_host, plan.names))
        return msgspec.structs.replace(plan, view=view, names=names)

    def add(self, plan: ClusterPlan, nodes: Sequence[Name]) -> None:
        """
        Make what the cluster and these nodes lack.

        :raises BadConfiguration: if a file that is needed is missing or invalid.
        """
        top, redis_ports = self._directory, self._read_nodes()
        members = list(dict.fromkeys([*plan.view, *redis_ports]))
        _check_reachable([*members, *nodes])
        if plan.groups > 1:
            check_names([*members, *nodes], plan.groups)
        if not top.exists():
            self._new[top / ".gitignore"] = b"*\n"
        if not (top / PLAN).exists():
            self._make(top / SECRET, _make_secret)
            self._make(top / AUTH, _make_secret)
            if not (top / CA_CERT).exists():
                self._make(top / CA_KEY, make_key)
                self._new[top / CA_CERT] = make_ca(self._key(top / CA_KEY), self._now)
            encoded = msgspec.json.format(msgspec.json.encode(plan))
            self._new[top / PLAN] = encoded + b"\n"
        for node in nodes:
            self._add_files_of(node, plan)
            if node not in redis_ports:
                port = _choose_redis_port(plan, node, redis_ports, [*members, *nodes])
                redis_ports[node] = port
                self._new[self.path_of(node)] = _settings(plan, node, port, members)
        self._make(top / CLIENT_ENV, lambda: self._client_settings(list(redis_ports)))

    def path_of(self, node: Name) -> Path:
        """Return the path of a node's settings."""
        return self._directory / directory_name(node) / NODE_ENV

    def describe_ports(self, plan: ClusterPlan, nodes: Sequence[Name]) -> Iterator[str]:
        """Say which ports a firewall must open for each node, after ``write``."""
        first_ports = self._read_nodes()
        for node in nodes:
            http, redis = plan.http_ports(node), plan.redis_ports(first_ports[node])
            line = f"{node}: {http[0]} to {http[-1]} for nodes and HTTP clients"
            yield line + (
                f", {redis[0]} to {redis[-1]} for Redis clients" if redis else ""
            )

    def write(self) -> list[Path]:
        """Create the files, and return them."""
        self._directory.mkdir(0o700, parents=True, exist_ok=True)
        for path, content in self._new.items():
            path.parent.mkdir(0o755, exist_ok=True)
            mode = 0o600 if path.name in PRIVATE else 0o644
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            try:
                with open(descriptor, "wb") as file:
                    file.write(content)
                    file.flush()
                    os.fsync(descriptor)
            except BaseException:
                # The next call would keep a part of a file.
                path.unlink()
                raise
        return list(self._new)

    def _read_nodes(self) -> dict[Name, int]:
        """Return the nodes that have settings here, with their Redis ports or 0."""
        found = {}
        for path in sorted(self._directory.glob(f"*/{NODE_ENV}")):
            settings = read_env_file(str(path))
            with _blaming(path):
                node = parse_name(unquoted(settings.get("IPPORT", "")))
            port = unquoted(settings.get("KVS_REDIS_LISTEN", "")).rpartition(":")[2]
            # Not a copy that the operator has made.
            if path == self.path_of(node):
                found[node] = int(port) if port.isdecimal() else 0
        return found

    def _add_files_of(self, node: Name, plan: ClusterPlan) -> None:
        top, own = self._directory, self.path_of(node).parent
        for name in (SECRET, AUTH, CA_CERT):
            if not (own / name).exists():
                self._new[own / name] = content = self._read(top / name)
                if not content.strip():
                    raise BadConfiguration(f"{top / name} is empty; put it back")
        if (own / NODE_CERT).exists():
            if not (own / NODE_KEY).exists():
                raise BadConfiguration(
                    f"{own / NODE_KEY} is missing; to get a new one, delete {NODE_CERT}"
                )
            return
        certificates, key = self._read(top / CA_CERT), self._key(top / CA_KEY)
        with _blaming(top / CA_CERT):
            authority = Authority(certificates, key, self._now)
        self._make(own / NODE_KEY, make_key)
        hosts = split_name(node)[0], *plan.names, *LOCAL_HOSTS
        self._new[own / NODE_CERT] = authority.certify(self._key(own / NODE_KEY), hosts)

    def _client_settings(self, nodes: Sequence[Name]) -> bytes:
        path = self._directory / AUTH
        content = self._read(path)
        with _blaming(path):
            signing = parse_auth_file(decode(content)).secrets
        if not signing:
            raise BadConfiguration(
                f"{path} is empty, expected a secret to sign a token"
            )
        expires_s = int((self._now + NODE_LIFE).timestamp())
        token = AccessToken("operator", frozenset(RIGHTS), "", expires_s)
        settings = {
            "KVS_NODE": ",".join(nodes),
            "KVS_CA": str(self._directory.absolute() / CA_CERT),
            "KVS_TOKEN": encode_token(token, signing[0]),
        }
        lines = [
            f"export {name}={shlex.quote(text)}" for name, text in settings.items()
        ]
        head = "# For the shell of an operator: the token has all rights."
        return os.fsencode("\n".join([head, *lines, ""]))

    def _make(self, path: Path, make: Callable[[], bytes]) -> None:
        if not path.exists():
            self._new[path] = make()

    def _read(self, path: Path) -> bytes:
        try:
            return self._new.get(path) or path.read_bytes()
        except FileNotFoundError:
            raise BadConfiguration(
                f"{path} is missing; put it back, or use a new --dir for a new cluster"
            ) from None

    def _key(self, path: Path) -> Key:
        content = self._read(path)
        with _blaming(path):
            return load_key(content)


def parse_host(text: str) -> str:
    """
    Return a host name or an IP address as a certificate has it.

    :raises BadConfiguration: if it is neither.
    """
    host = text.strip("[]")
    try:
        return split_name(parse_name(f"[{host}]:1" if ":" in host else f"{host}:1"))[0]
    except KVSError:
        raise BadConfiguration(
            f"got {text[:100]!r}, expected a host name or an IP address, without a port"
        ) from None


@contextmanager
def _blaming(path: Path) -> Iterator[None]:
    """Name the file in an error about its content."""
    try:
        yield
    except (KVSError, msgspec.MsgspecError, UnicodeError) as error:
        raise BadConfiguration(f"{path}: {error}") from None


def _make_secret() -> bytes:
    return f"{secrets.token_hex(32)}\n".encode()


def _check_reachable(nodes: Sequence[Name]) -> None:
    by_kind = {is_loopback(node): node for node in nodes}
    if len(by_kind) > 1:
        raise BadConfiguration(
            f"{by_kind[False]} cannot reach {by_kind[True]} from another machine; "
            "expected loopback addresses for all nodes or for none"
        )


def _choose_redis_port(
    plan: ClusterPlan, node: Name, chosen: dict[Name, int], nodes: Sequence[Name]
) -> int:
    """Return the port of the plan, or the next one that has room for all groups."""
    if not plan.redis_port:
        return 0
    host, _ = split_name(node)
    taken = {
        port
        for other in nodes
        if split_name(other)[0] == host
        or {split_name(other)[0], host} <= {*LOCAL_HOSTS}
        for port in (*plan.http_ports(other), *plan.redis_ports(chosen.get(other, 0)))
    }
    port = next(
        n for n in count(plan.redis_port) if taken.isdisjoint(plan.redis_ports(n))
    )
    if plan.redis_ports(port)[-1] > PORT_MAX:
        raise BadConfiguration(
            f"no Redis port is left for {node}, expected a lower one"
        )
    return port


def _settings(
    plan: ClusterPlan, node: Name, redis_port: int, members: Sequence[Name]
) -> bytes:
    """Return a node's file.  Docker would keep quotes, and no value needs them."""
    membership = [f"K={plan.replicas}", f"VIEW={','.join(plan.view)}"]
    if node not in plan.view:
        membership = [f"KVS_JOIN={','.join(members)}"]
    lines = [
        "# For kvs serve --env-file, systemd's EnvironmentFile and docker --env-file.",
        "# With the latter two, the working directory must be that of this file.",
        f"IPPORT={node}",
        *membership,
        *([f"KVS_GROUPS={plan.groups}"] if plan.groups > 1 else []),
        *([f"KVS_REDIS_LISTEN={redis_port}"] if redis_port else []),
        f"KVS_SECRET_FILE={SECRET}",
        f"KVS_AUTH_FILE={AUTH}",
        f"KVS_TLS_CERT={NODE_CERT}",
        f"KVS_TLS_KEY={NODE_KEY}",
        f"KVS_TLS_CA={CA_CERT}",
    ]
    return "\n".join([*lines, ""]).encode()
