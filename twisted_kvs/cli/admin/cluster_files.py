"""
The files of a secured cluster, which ``kvs init`` writes.

Invariants:

* A file is only ever created.  So a second call completes an interrupted call, and a
  file that the operator has deleted is made anew.  Only ``update_copies`` and
  ``start_over`` replace files.  The exceptions are the files marked as ``GENERATED``,
  the seeds (``KVS_JOIN``) of the founding nodes, and added key patterns.
* Once ``cluster.json`` exists, only ``start_over`` makes a new secret, and no new CA is
  made: a node with a new secret or CA could not talk to the others.
* Nothing is written before all files are made, so bad input leaves nothing behind.
* The directory of a node has all that it needs, and neither the CA's key nor an access
  token.
"""

from __future__ import annotations

import errno
import os
import secrets
import shlex
import socket
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from itertools import count
from pathlib import Path
from urllib.parse import quote

import msgspec

from twisted_kvs.core.auth.access_tokens import RIGHTS, AccessToken
from twisted_kvs.core.auth.auth_secrets import parse_auth_file
from twisted_kvs.core.auth.client_tokens import decode_token
from twisted_kvs.core.auth.secret_lines import secret_lines
from twisted_kvs.core.auth.secrets import parse_secret_file
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, KVSError, Unauthorized
from twisted_kvs.core.keys.patterns import (
    VARIABLES,
    PatternSettings,
    parse_patterns,
)
from twisted_kvs.core.names import PORT_MAX, is_loopback, parse_name, split_name
from twisted_kvs.groups.processes.layout import check_names
from twisted_kvs.service.configuration.env_file import (
    find_repeats,
    read_env_file,
    replace_settings,
)
from twisted_kvs.service.configuration.env_values import unquoted
from twisted_kvs.service.configuration.options import directory_name, parse_site
from twisted_kvs.slots import COUNTS
from twisted_kvs.text import decode

from .ca_change import check_shops
from .certificate_authority import (
    NODE_LIFE,
    Authority,
    Key,
    load_key,
    make_ca,
    make_key,
    names_host,
)
from .cluster_plan import (
    AUTH,
    CA_CERT,
    CA_KEY,
    CLIENT_ENV,
    GITIGNORE,
    NODE_CERT,
    NODE_ENV,
    NODE_KEY,
    PLAN,
    SECRET,
    ClusterPlan,
    join_lines,
    node_settings,
    pattern_lines,
)
from .haproxy import BALANCER_HOST, BALANCER_PORT, GENERATED, haproxy_config

PRIVATE = frozenset({SECRET, AUTH, CA_KEY, NODE_KEY, CLIENT_ENV})
COPIED = SECRET, AUTH, CA_CERT
"""The cluster-wide files of which each node's directory gets a copy."""
OPERATOR = "# operator"
"""A comment in the auth file.  The secret below it signs the access token in
client.env."""
LOCAL_HOSTS = "localhost", "127.0.0.1"
"""Host names in every node's certificate, if the CA allows them, for local clients."""
MEMBERS_MAX = 16
"""The largest cluster for which the guarantees hold."""
NAME_BYTES_MAX = 255
"""The longest name of a directory in common file systems."""


class ClusterFiles:
    """
    The directory that ``kvs init`` fills with secrets, certificates and settings.

    ``add`` prepares the missing files in memory, and ``write`` saves them.
    """

    def __init__(self, directory: Path, now: datetime) -> None:
        self._directory = directory
        self._now = now
        self._new: dict[Path, bytes] = {}
        self._replaced_paths: set[Path] = set()
        self.with_new_seeds: list[Path] = []
        """The existing ``node.env`` files in which ``add`` has changed ``KVS_JOIN``."""
        self.with_new_patterns: list[Path] = []
        """The existing ``node.env`` files that ``add_patterns`` has changed."""
        self._new_ca = b""
        """The CA that has signed new certificates, if ``ca.crt`` has another one."""

    def read_plan(self) -> ClusterPlan | None:
        """
        Read ``cluster.json``; return None if ``kvs init`` has not run here before.

        :raises BadConfiguration: if it is invalid or was deleted.
        """
        path = self._directory / PLAN
        if not path.exists():
            if self._read_nodes():
                # Raise the error for the missing file, or the next node would found a
                # second cluster with the same secret.
                self._read(path)
            return None
        with _naming_file(path):
            text = decode(path.read_bytes())
            plan = msgspec.json.decode(text, type=ClusterPlan)
            if plan.groups not in COUNTS:
                raise BadConfiguration(
                    f"got {plan.groups} groups, expected one of {COUNTS}"
                )
            view = tuple(map(parse_name, plan.view))
            names = tuple(map(parse_host, plan.names))
            for patterns in plan.patterns:
                parse_patterns(",".join(patterns))
        return msgspec.structs.replace(plan, view=view, names=names)

    def add(
        self, plan: ClusterPlan, nodes: Sequence[Name], sites: Mapping[Name, str]
    ) -> None:
        """
        Prepare in memory the files that the cluster and the given nodes lack.

        :param sites: the site of each of these nodes that has one.
        :raises BadConfiguration: if a file that is needed is missing or invalid.
        """
        top, redis_ports = self._directory, self._read_nodes()
        members = list(dict.fromkeys([*plan.view, *redis_ports]))
        _check_reachable([*members, *nodes])
        _check_added(list(redis_ports), [n for n in nodes if n not in redis_ports])
        self._check_sites(nodes, sites)
        if plan.groups > 1:
            check_names([*members, *nodes], plan.groups)
        # The directory also counts as new if the operator has created it for a restore,
        # with only the old secrets and CA in it.
        if not top.exists() or {*os.listdir(top)} <= {*COPIED, CA_KEY}:
            self._new[top / GITIGNORE] = b"*\n"
        if not (top / PLAN).exists():
            self._make(top / SECRET, _make_secret)
            self._make(top / AUTH, _make_auth)
            if not (top / CA_CERT).exists():
                self._make(top / CA_KEY, make_key)
                self._new[top / CA_CERT] = make_ca(self._key(top / CA_KEY), self._now)
            self._new[top / PLAN] = plan.encode()
        # Reserve ports for all founders: a founder may run without a directory here.
        all_ports = dict(redis_ports)
        for node in dict.fromkeys([*plan.view, *nodes]):
            if node not in all_ports:
                port = _choose_redis_port(plan, node, all_ports, [*members, *nodes])
                all_ports[node] = port
        all_nodes = list(dict.fromkeys([*redis_ports, *nodes]))
        for node in redis_ports:
            self._update_seeds(node, plan, all_nodes)
        for node in nodes:
            self._add_files_of(node, plan)
            if node not in redis_ports:
                redis_ports[node] = port = all_ports[node]
                seeds = plan.seeds_of(node, all_nodes) if node in plan.view else members
                self._new[self.path_of(node)] = node_settings(
                    plan, node, port, seeds, site=sites.get(node, "")
                )
        self._make(top / CLIENT_ENV, lambda: self._client_settings(list(redis_ports)))
        all_sites = {**sites, **self.read_sites()}
        for site in sorted({*all_sites.values()} - {""}) or [""]:
            ports = {
                n: p for n, p in redis_ports.items() if all_sites.get(n, "") == site
            }
            if site:
                settings = partial(self._site_settings, site, ports)
                self._make(self.client_file(site), settings)
            # No HAProxy with groups: Redis clients then find the primaries themselves.
            if plan.groups == 1 and (served := {n: p for n, p in ports.items() if p}):
                name = f"haproxy-{site}.cfg" if site else "haproxy.cfg"
                self._generate(top / name, haproxy_config(served))

    def check_new_ca(self, warn: Callable[[str], None]) -> None:
        """Raise ``BadConfiguration`` if the prepared certificates may strand a shop."""
        has_cluster = (self._directory / PLAN).exists()
        if self._new_ca and has_cluster and self._directory / SECRET not in self._new:
            # The nodes in client.env may all have been replaced since.
            check_shops(self._directory, ",".join(self.nodes()), self._new_ca, warn)

    def _update_seeds(
        self, node: Name, plan: ClusterPlan, nodes: Sequence[Name]
    ) -> None:
        """Replace ``KVS_JOIN`` of a founder if it lacks a node that has joined."""
        path, seeds = self.path_of(node), plan.seeds_of(node, nodes)
        given = unquoted(read_env_file(str(path)).get("KVS_JOIN", ""))
        known = {*plan.view, *map(str.strip, given.split(","))}
        if node in plan.view and not known.issuperset(seeds):
            self._edit(path, ["KVS_JOIN"], join_lines(seeds))
            self.with_new_seeds.append(path)

    def add_patterns(self, plan: ClusterPlan, added: PatternSettings) -> ClusterPlan:
        """Prepare more key patterns for all nodes, and return the plan with them."""
        for path in map(self.path_of, self._read_nodes()):
            given = read_env_file(str(path))
            with _naming_file(path):
                patterns = PatternSettings._make(
                    parse_patterns(unquoted(given.get(name, ""))) for name in VARIABLES
                )
            if patterns | added != patterns:
                self._edit(path, VARIABLES, pattern_lines(patterns | added))
                self.with_new_patterns.append(path)
        new = msgspec.structs.replace(plan, **(plan.patterns | added)._asdict())
        if new != plan and (self._directory / PLAN).exists():
            self._replace(self._directory / PLAN, new.encode())
        return new

    def _edit(self, path: Path, names: Sequence[str], lines: Sequence[str]) -> None:
        self._replace(path, replace_settings(decode(self._read(path)), names, lines))

    def _replace(self, path: Path, content: bytes) -> None:
        self._new[path] = content
        self._replaced_paths.add(path)

    def _generate(self, path: Path, content: bytes) -> None:
        """
        Write a generated file, unless it is up to date, or the operator has removed the
        mark ``GENERATED`` from its beginning.
        """
        old = path.read_bytes() if path.exists() else GENERATED
        if old != content and old.startswith(GENERATED):
            self._replace(path, content)

    def start_over(self, plan: ClusterPlan) -> ClusterPlan:
        """
        Prepare a new cluster, whose founders are all nodes that have a directory.

        It has a new secret.  All other settings stay, including additions to
        ``node.env``.

        :returns: the new plan.
        :raises BadConfiguration: if no node has a directory.
        """
        sites, top = self.read_sites(), self._directory
        if not sites:
            raise BadConfiguration(f"{top} has no directory of a node; name the nodes")
        nodes = dict.fromkeys(node for node in (*plan.view, *sites) if node in sites)
        # Read K from the nodes' settings: the operator may have changed it there.
        k_texts = [
            unquoted(read_env_file(str(self.path_of(n))).get("K", "")) for n in nodes
        ]
        replicas = max(map(int, filter(str.isdecimal, k_texts)), default=plan.replicas)
        plan = msgspec.structs.replace(
            plan, view=round_robin(nodes, sites), replicas=replicas
        )
        secret = _make_secret()
        self._replace(top / SECRET, secret)
        self._replace(top / PLAN, plan.encode())
        for path in map(self.path_of, nodes):
            self._edit(path, ("K", "VIEW", "KVS_JOIN"), plan.founding_lines())
            self._replace(path.with_name(SECRET), secret)
        return plan

    def client_file(self, site: str) -> Path:
        """Return the path of the settings for the applications at a site."""
        return self._directory / f"client-{site}.env"

    def balancers(self) -> list[Path]:
        """
        Return the HAProxy files that balance Redis clients; empty if none is of use.
        """
        pems = [path.read_bytes() for path in self.copies_of(NODE_CERT)]
        # Check the certificates: an operator's own CA may exclude HAProxy's address.
        if len(pems) > 1 and all(names_host(one, BALANCER_HOST) for one in pems):
            return sorted(self._directory.glob("haproxy*.cfg"))
        return []

    def redis_url(self, token: str) -> str | None:
        """Return the URL of the balancer or a node; None if none has a Redis port."""
        addresses = _redis_addresses(self._read_nodes())
        if not addresses:
            return None
        balancer = f"{BALANCER_HOST}:{BALANCER_PORT}"
        address = balancer if self.balancers() else addresses[0]
        ca = quote(os.fsencode(self._directory.absolute() / CA_CERT))
        # Celery verifies the certificate only with ssl_cert_reqs.
        return f"rediss://:{token}@{address}/0?ssl_cert_reqs=required&ssl_ca_certs={ca}"

    def nodes(self) -> list[Name]:
        """Return the nodes that have settings here."""
        return [*self._read_nodes()]

    def copies_of(self, name: str) -> list[Path]:
        """Return the files with this name in the directories of the nodes."""
        paths = (self.path_of(node).with_name(name) for node in self._read_nodes())
        return [path for path in paths if path.exists()]

    def outdated_copies(self) -> list[Path]:
        """Return the nodes' copies of secret, auth and ca.crt that are out of date."""
        return [
            copy
            for name in COPIED
            for copy in self.copies_of(name)
            if (self._directory / name).exists()
            and copy.read_bytes() != self._read(self._directory / name)
        ]

    def update_copies(self) -> None:
        """
        Let ``write`` replace the nodes' outdated copies of secret, auth and ca.crt.

        :raises BadConfiguration: if an original is invalid.
        """
        for copy in self.outdated_copies():
            self._replace(copy, self._original(copy.name))

    def has_revoked_token(self) -> bool:
        """Whether the nodes would refuse the access token in ``client.env``."""
        # Ignore unreadable files: the operator may have turned client.env into another
        # script, or may keep ``auth`` elsewhere.
        with suppress(BadConfiguration, KeyError):
            token = read_env_file(str(self._directory / CLIENT_ENV))["KVS_TOKEN"]
            auth = parse_auth_file(decode(self._original(AUTH)))
            try:
                decode_token(unquoted(token).encode(), auth.secrets, auth.revoked)
            except Unauthorized:
                return "$" not in token
        return False

    def warnings(self) -> Iterator[str]:
        """Yield warnings about mistyped revocations, and about repeated settings."""
        top = self._directory
        with suppress(BadConfiguration):
            auth = parse_auth_file(decode(self._original(AUTH)))
            yield from auth.warnings(top / AUTH)
        for path in sorted([*top.glob("*.env"), *top.glob(f"*/{NODE_ENV}")]):
            with suppress(BadConfiguration):
                yield from find_repeats(str(path))

    def path_of(self, node: Name) -> Path:
        """Return the path of a node's settings file, ``node.env``."""
        return self._directory / directory_name(node) / NODE_ENV

    def describe_ports(self, plan: ClusterPlan, nodes: Sequence[Name]) -> Iterator[str]:
        """
        Yield for each node the ports that a firewall must open; call after ``write``.
        """
        first_ports = self._read_nodes()
        for node in nodes:
            http, redis = plan.http_ports(node), plan.redis_ports(first_ports[node])
            line = f"{node}: {http[0]} to {http[-1]} for nodes and HTTP clients"
            if redis:
                line += f", {redis[0]} to {redis[-1]} for Redis clients"
            yield line

    def write(self) -> list[Path]:
        """Save the prepared files to disk, and return their paths."""
        self._directory.mkdir(0o700, parents=True, exist_ok=True)
        if self._directory / GITIGNORE in self._new:
            # Ignore a refusal: the directory may be a volume of another user.
            with suppress(PermissionError):
                self._directory.chmod(0o700)
                for path in self._directory.iterdir():
                    if path.name in PRIVATE and not path.is_symlink():
                        path.chmod(0o600)
        for path, content in self._new.items():
            path.parent.mkdir(0o755, exist_ok=True)
            mode = 0o600 if path.name in PRIVATE else 0o644
            if path in self._replaced_paths:
                # Replace the file atomically, since a node may be reading it.
                temporary = path.with_name(f"{path.name}.new")
                temporary.unlink(missing_ok=True)
                _create(temporary, content, mode)
                # Keep the old mode and owner if possible: the file may be new, and only
                # root can give a file to another user.
                with suppress(FileNotFoundError, PermissionError):
                    old = path.stat()
                    temporary.chmod(old.st_mode & mode)
                    os.chown(temporary, old.st_uid, old.st_gid)
                temporary.replace(path)
            else:
                _create(path, content, mode)
        return list(self._new)

    def read_sites(self) -> dict[Name, str]:
        """Return the site of each node that has settings here; empty if it has none."""
        sites = {}
        for node in self._read_nodes():
            path = self.path_of(node)
            site = unquoted(read_env_file(str(path)).get("KVS_SITE", ""))
            with _naming_file(path):
                sites[node] = site and parse_site(site)
        return sites

    def _check_sites(self, nodes: Sequence[Name], sites: Mapping[Name, str]) -> None:
        old_sites = self.read_sites()
        known = sorted({*old_sites.values(), *sites.values()} - {""})
        for node in nodes:
            if node in sites and old_sites.get(node, sites[node]) != sites[node]:
                raise BadConfiguration(
                    f"{self.path_of(node)} does not have KVS_SITE={sites[node]}; leave "
                    "the site out, or change it there"
                )
            if known and node not in sites and node not in old_sites:
                raise BadConfiguration(
                    f"{node} has no site, but other nodes have ({', '.join(known)}); "
                    f"expected SITE={node}"
                )

    def _read_nodes(self) -> dict[Name, int]:
        """Return the nodes that have settings here, with their Redis ports or 0."""
        ports = {}
        for path in sorted(self._directory.glob(f"*/{NODE_ENV}")):
            settings = read_env_file(str(path))
            with _naming_file(path):
                node = parse_name(unquoted(settings.get("IPPORT", "")))
            port = unquoted(settings.get("KVS_REDIS_LISTEN", "")).rpartition(":")[2]
            # Skip a copy of a node's directory that the operator has made.
            if path == self.path_of(node):
                ports[node] = int(port) if port.isdecimal() else 0
        return ports

    def _add_files_of(self, node: Name, plan: ClusterPlan) -> None:
        top, folder = self._directory, self.path_of(node).parent
        for name in COPIED:
            if not (folder / name).exists():
                self._new[folder / name] = self._original(name)
        if (folder / NODE_CERT).exists():
            if not (folder / NODE_KEY).exists():
                raise BadConfiguration(
                    f"{folder / NODE_KEY} is missing; to get a new one, delete "
                    f"{NODE_CERT}"
                )
            return
        certificates, key = self._read(top / CA_CERT), self._key(top / CA_KEY)
        hosts = [split_name(node)[0], *plan.names]
        with _naming_file(top / CA_CERT):
            authority = Authority(certificates, key, self._now)
            if why_refused := authority.why_refused(hosts):
                raise BadConfiguration(
                    f"nodes would refuse this CA's certificate for {', '.join(hosts)} "
                    f"({why_refused}); expected other names, or another CA"
                )
        self._make(folder / NODE_KEY, make_key)
        hosts += [host for host in LOCAL_HOSTS if not authority.why_refused([host])]
        node_key = self._key(folder / NODE_KEY)
        self._new[folder / NODE_CERT] = authority.certify(node_key, hosts)
        self._new_ca = authority.as_successor()

    def _original(self, name: str) -> bytes:
        """
        Return the content of a file of ``COPIED``.

        :raises BadConfiguration: if a node could not start with a copy of it.
        """
        path = self._directory / name
        content = self._read(path)
        if not content.strip():
            raise BadConfiguration(f"{path} is empty; put it back")
        parse = {SECRET: parse_secret_file, AUTH: parse_auth_file}.get(name, str)
        with _naming_file(path):
            parse(decode(content))
        return content

    def issue(self, name: str, rights: Sequence[str]) -> tuple[AccessToken, str]:
        """
        Issue an access token that lasts as long as a new certificate.

        :returns: the token, and its signed text.
        """
        text = decode(self._original(AUTH))
        auth = parse_auth_file(text)
        if not (signing := auth.signing):
            raise BadConfiguration(
                f"{self._directory / AUTH} has only comments, expected a secret to "
                "sign a token"
            )
        line = _operator_line(text, signing) if "admin" in rights else signing[0]
        names = (f"{name}-{number}" if number > 1 else name for number in count(1))
        free_name = next(one for one in names if one not in auth.revoked)
        expires_s = int((self._now + NODE_LIFE).timestamp())
        token = AccessToken(free_name, frozenset(rights), "", expires_s)
        return token, auth.sign(token, line)

    def _client_settings(self, nodes: Sequence[Name]) -> bytes:
        settings = {
            "KVS_NODE": ",".join(nodes),
            "KVS_CA": str(self._directory.absolute() / CA_CERT),
            "KVS_TOKEN": self.issue("operator", RIGHTS)[1],
        }
        title = "# For the shell of an operator: the token has all rights."
        return _exports(title, settings)

    def _site_settings(self, site: str, redis_ports: Mapping[Name, int]) -> bytes:
        settings = {
            "KVS_NODE": ",".join(redis_ports),
            "KVS_CA": str(self._directory.absolute() / CA_CERT),
        }
        if redis := _redis_addresses(redis_ports):
            settings["REDIS_NODES"] = ",".join(redis)
        title = f"# For the applications at {site}; each also needs its own KVS_TOKEN."
        return _exports(title, settings)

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
        with _naming_file(path):
            return load_key(content)


def round_robin(nodes: Iterable[Name], sites: Mapping[Name, str]) -> tuple[Name, ...]:
    """Order nodes round-robin by site, so that the first K span the sites."""
    counters: defaultdict[str, count[int]] = defaultdict(count)
    return tuple(sorted(nodes, key=lambda node: next(counters[sites.get(node, "")])))


def _redis_addresses(ports: Mapping[Name, int]) -> list[str]:
    return [f"{node.rpartition(':')[0]}:{port}" for node, port in ports.items() if port]


def _exports(title: str, settings: Mapping[str, str]) -> bytes:
    lines = [f"export {name}={shlex.quote(text)}" for name, text in settings.items()]
    return os.fsencode("\n".join([title, *lines, ""]))


def parse_host(text: str) -> str:
    """
    Return a host name or an IP address in the normal form for a certificate.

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
def _naming_file(path: Path) -> Iterator[None]:
    """Turn an error about a file's content into one that names the file."""
    try:
        yield
    except (KVSError, msgspec.MsgspecError, UnicodeError) as error:
        raise BadConfiguration(f"{path}: {error}") from None


def _make_secret() -> bytes:
    return f"{secrets.token_hex(32)}\n".encode()


def _make_auth() -> bytes:
    """
    Return a new auth file, with one secret for applications and one for the operator.

    ``kvs token`` signs with the first, so the applications' tokens can be revoked
    alone.
    """
    return b"# applications\n%b%b\n%b" % (
        _make_secret(),
        OPERATOR.encode(),
        _make_secret(),
    )


def _operator_line(auth: str, signing: Sequence[int]) -> int:
    """
    Return the line of the auth file whose secret signs the operator's token.

    It is the first secret below the comment ``OPERATOR``, or else the first secret.
    """
    lines = [line.text.lower() for line in secret_lines(auth)]
    heading = lines.index(OPERATOR) + 1 if OPERATOR in lines else 0
    return next((line for line in signing if line > heading), signing[0])


def _create(path: Path, content: bytes, mode: int) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
    except BaseException:
        # Delete the partial file, or the next call would keep it.
        path.unlink()
        raise


def _check_reachable(nodes: Sequence[Name]) -> None:
    by_kind = {is_loopback(node): node for node in nodes}
    if len(by_kind) > 1:
        raise BadConfiguration(
            f"{by_kind[False]} cannot reach {by_kind[True]} from another machine; "
            "expected loopback addresses for all nodes or for none"
        )


def _check_added(present: Sequence[Name], added: Sequence[Name]) -> None:
    if added and (total := len(present) + len(added)) > MEMBERS_MAX:
        raise BadConfiguration(
            f"got {total} nodes in all, expected at most {MEMBERS_MAX}; a node that "
            "was removed counts until you delete its directory of settings"
        )
    owners = {directory_name(node): node for node in present}
    for node in added:
        name = directory_name(node)
        if len(name) > NAME_BYTES_MAX:
            raise BadConfiguration(
                f"got {node}, which is too long for the name of a directory; expected "
                f"at most {NAME_BYTES_MAX} characters"
            )
        if owners.setdefault(name, node) != node:
            raise BadConfiguration(
                f"{owners[name]} and {node} would share the directory {name}; expected "
                "another name or port"
            )


def _choose_redis_port(
    plan: ClusterPlan, node: Name, firsts: dict[Name, int], nodes: Sequence[Name]
) -> int:
    """Return a node's first Redis port, with a free port for each group; 0: none."""
    if not plan.redis_port:
        return 0
    host, _ = split_name(node)
    used_ports = {
        port
        for other in nodes
        if split_name(other)[0] == host
        or {split_name(other)[0], host} <= {*LOCAL_HOSTS}
        for port in (*plan.http_ports(other), *plan.redis_ports(firsts.get(other, 0)))
    }
    # Skip ports in use for an added loopback node: it runs on this machine, perhaps
    # beside the node that it replaces.
    is_added_here = is_loopback(node) and node not in plan.view
    port = next(
        n
        for n in count(plan.redis_port)
        if used_ports.isdisjoint(ports := plan.redis_ports(n))
        and not (is_added_here and any(_is_in_use(host, one) for one in ports))
    )
    if plan.redis_ports(port)[-1] > PORT_MAX:
        raise BadConfiguration(
            f"no Redis port is left for {node}, expected a lower one"
        )
    return port


def _is_in_use(host: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host, port), family=family).close()
    except (OSError, OverflowError) as error:
        return getattr(error, "errno", None) == errno.EADDRINUSE
    return False
