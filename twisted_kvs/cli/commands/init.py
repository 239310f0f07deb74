"""``kvs init``: write the files of a secured cluster, and say what to do with them."""

from __future__ import annotations

import ipaddress
import os
import re
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from twisted_kvs.cli.admin.placement import replicas_of
from twisted_kvs.cli.admin.status_table import describe_similar
from twisted_kvs.cli.client_options import GivenPath, flag, one_line_errors
from twisted_kvs.cli.terminal import echo, own_command, warn
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.patterns import (
    PatternSettings,
    doubts,
    parse_patterns,
)
from twisted_kvs.core.names import PORT_MAX, ip_version, parse_names, split_name
from twisted_kvs.service.configuration.site_names import similar_sites
from twisted_kvs.slots import COUNTS

if TYPE_CHECKING:
    from twisted_kvs.cli.admin.cluster_files import ClusterFiles
    from twisted_kvs.cli.admin.cluster_plan import ClusterPlan

PORT_DEFAULT = 8080
_JOIN = "join the items of a list with commas, without spaces"


def _check_not_split(texts: Sequence[str]) -> None:
    """
    Refuse a list that the shell has split at a space: its later items would be taken
    for nodes.
    """
    for text in texts:
        if re.sub(r"\\.", "_", text).rstrip().endswith(","):
            raise click.BadParameter(f"{text[-60:]!r} ends with a comma; {_JOIN}")


def _patterns(_: object, __: object, texts: Sequence[str]) -> tuple[str, ...]:
    _check_not_split(texts)
    try:
        # Parse each text alone first: a backslash at its end would escape the comma.
        parts = [pattern for text in texts for pattern in parse_patterns(text)]
        patterns = parse_patterns(",".join(parts))
    except BadConfiguration as error:
        raise click.BadParameter(str(error)) from None
    for doubt in doubts(patterns):
        click.echo(f"kvs: {doubt}", err=True)
    return patterns


@click.command()
@click.argument("nodes", metavar="NODE...", nargs=-1)
@click.option(
    "--dir",
    "directory",
    type=GivenPath(file_okay=False),
    default="kvs-cluster",
    show_default=True,
    help="Where the files are written.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1),
    help="How many nodes store all data; the others are proxies.  "
    "[default: two of each site, and at least 3]",
)
@click.option(
    "--groups",
    type=click.Choice(list(map(str, COUNTS))),
    help="How many processes each node has; they use the ports above the node's.  "
    "[default: 1]",
)
@click.option(
    "--redis-port",
    type=click.IntRange(0, PORT_MAX),
    metavar="PORT",
    help="The port for Redis clients; further nodes on a host get the next ones.  "
    "0: none.  [default: 6379]",
)
@click.option(
    "--name",
    "names",
    multiple=True,
    metavar="HOST",
    help="Another name for all certificates, such as that of a load balancer.  Can be "
    "repeated.",
)
@click.option(
    "--id-keys",
    metavar="PATTERNS",
    multiple=True,
    callback=_patterns,
    help="Counters, such as '*:next-id', whose numbers no two nodes share.",
)
@click.option(
    "--local-keys",
    metavar="PATTERNS",
    multiple=True,
    callback=_patterns,
    help="Keys and databases, such as 'cache:*,3/*', whose Redis commands run at the "
    "client's site.  Other keys have one order at all sites.",
)
@click.option(
    "--ordered-keys",
    metavar="PATTERNS",
    multiple=True,
    callback=_patterns,
    help="Exceptions among the local keys, such as '*:lock'.",
)
@click.option(
    "--exempt-keys",
    metavar="PATTERNS",
    multiple=True,
    callback=_patterns,
    help="Keys and databases that only look like those of a job library.",
)
@click.option(
    "--majority-keys",
    metavar="PATTERNS",
    multiple=True,
    callback=_patterns,
    help="Keys and databases, such as 'lock:*', that in a partition only the side "
    "with most members serves.",
)
@flag(
    "--update-copies",
    "Give the directories of all nodes the present auth, secret and ca.crt.  "
    "Changes made only in a node's copy are lost.  Needs no NODE.",
)
@flag(
    "--start-over",
    "After all data is lost: let the nodes that have a directory found a new "
    "cluster, with a new secret.  Their other settings stay.  The old secret is "
    "overwritten, and old data directories open only with it: copy it first.  "
    "Takes no NODE.",
)
@flag("--force", "Make certificates of a new CA even if that may cut off a shop.")
def init(
    nodes: Sequence[str],
    directory: str,
    update_copies: bool,
    start_over: bool,
    force: bool,
    **options: Any,
) -> None:
    """
    Write secrets, certificates and settings for a cluster.

    NODE is the address at which other nodes and clients reach a node: HOST, or
    HOST:PORT if the port is not 8080.  For several sites, write SITE=NODE,NODE for
    each, as in: berlin=db1,db2 paris=db3,db4

    Nodes are contacted only while the CA is replaced, to ask whether their shops have
    the new one.

    The nodes of the first call found the cluster.  A node of a later call joins it when
    it starts.  A later call changes only haproxy.cfg, KVS_JOIN of the first nodes, and
    added key patterns.  After you have changed auth, secret or ca.crt, use
    --update-copies.

    To renew client.env or a file in the directory of a node, delete it and name the
    node again; your edits in that file are lost.  Keep secret, auth, ca.crt and ca.key
    at the top of --dir: they cannot be made again.
    """
    given = PatternSettings._make(map(options.pop, PatternSettings._fields))
    _check_usage(nodes, given, update_copies=update_copies, start_over=start_over)
    # Imported late, since this loads Twisted and cryptography, which is slow.
    from twisted_kvs.cli.admin.cluster_files import ClusterFiles

    with one_line_errors():
        # Refuse an empty --dir: it most often comes from an unset shell variable.
        if not directory:
            raise BadConfiguration("--dir is empty; leave it out or name a directory")
        named, sites = _parse_sites(nodes) if nodes else ((), {})
        files = ClusterFiles(Path(directory), datetime.now(UTC))
        earlier = files.read_plan()
        plan = _choose_plan(earlier, named, sites, options, directory)
        if any(given):
            plan = files.add_patterns(plan, given)
        if start_over:
            plan = files.start_over(plan)
            named = plan.view
        files.add(plan, named, sites)
        if not force:
            files.check_new_ca(warn)
        if update_copies:
            files.update_copies()
        written = files.write()
        outdated = files.outdated_copies()
        warnings = list(_about_access(directory, files, outdated))
        for_redis = [] if earlier else list(_about_url(files, plan))
        site_of = {str(node): site for node, site in files.read_sites().items() if site}
        for warning in (*_about_sites(site_of.values()), *files.warnings()):
            warn(warning)
    complete = "" if outdated else f": {directory} has all files for these nodes"
    echo("\n".join(_list_files(written)) or f"nothing written{complete}")
    edited = () if start_over else (*files.with_new_seeds, *files.with_new_patterns)
    new = [node for node in named if files.path_of(node) in {*written} - {*edited}]
    if new:
        lines = _about_nodes(
            files, plan, new, site_of, is_first=start_over or not earlier
        )
        clients = list(map(files.client_file, dict.fromkeys(site_of.values())))
        echo("\n".join([*lines, *for_redis, *_next_steps(directory, clients)]))
    elif any(path.parent != Path(directory) for path in written):
        echo("\nCopy the new files to the machines of their nodes.")
    if files.with_new_patterns and not start_over:
        echo(
            "\nThe key patterns have changed. Copy each node.env to its machine, and\n"
            "restart the nodes, one at a time."
        )
    elif files.with_new_seeds:
        echo("\n".join(_about_seeds(files.with_new_seeds)))
    for warning in warnings:
        echo(warning, err=True)


def _check_usage(
    nodes: Sequence[str],
    given: PatternSettings,
    *,
    update_copies: bool,
    start_over: bool,
) -> None:
    if not (nodes or update_copies or start_over or any(given)):
        raise click.UsageError("Missing argument 'NODE...'.")
    if any(given):
        _check_not_list_items(nodes)
    if nodes and start_over:
        raise click.UsageError("--start-over takes no NODE; add new nodes before it")


def _check_not_list_items(nodes: Sequence[str]) -> None:
    """Refuse a NODE that continues an option's list, as in ``--id-keys a ,b``."""
    for text in nodes:
        if text.startswith(","):
            raise click.UsageError(f"{text[:60]!r} begins with a comma; {_JOIN}")


def _choose_plan(
    earlier: ClusterPlan | None,
    named: tuple[Name, ...],
    sites: Mapping[Name, str],
    options: dict[str, Any],
    directory: str,
) -> ClusterPlan:
    """Return the plan of the first call; options of a later call must agree with it."""
    from twisted_kvs.cli.admin.cluster_files import parse_host
    from twisted_kvs.cli.admin.cluster_plan import PLAN, ClusterPlan
    from twisted_kvs.service.configuration.options import REPLICAS_MAX

    options = options | {
        "groups": options["groups"] and int(options["groups"]),
        "names": tuple(map(parse_host, options["names"])) or None,
    }
    if (replicas := options["replicas"] or 0) > REPLICAS_MAX:
        raise BadConfiguration(
            f"--replicas: got {replicas}, expected at most {REPLICAS_MAX}"
        )
    given = {name: value for name, value in options.items() if value is not None}
    if not (earlier or named):
        raise BadConfiguration(
            f"{Path(directory, PLAN)} is missing; name the directory with --dir"
        )
    # Make two members of each site replicas.  The sites alternate in the view, so these
    # members come first.
    paired = sum(min(count, 2) for count in Counter(sites.values()).values())
    plan = earlier or ClusterPlan(named, **{"replicas": max(paired, 3)} | given)
    for name, value in given.items():
        if getattr(plan, name) != value:
            raise BadConfiguration(
                f"{Path(directory, PLAN)} has another value for {name!r}; leave "
                "the option out, or change it there"
            )
    return plan


def _list_files(written: Sequence[Path]) -> Iterator[str]:
    for folder in dict.fromkeys(path.parent for path in written):
        inside = sorted(path.name for path in written if path.parent == folder)
        yield f"wrote {folder}/: {' '.join(inside)}"


def _roles(view: Sequence[Name], k: int, sites: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines that say which founding nodes are replicas."""
    from twisted_kvs.cli.admin.cluster_files import MEMBERS_MAX

    replicas, width = replicas_of(view, k, sites), max(map(len, view))
    yield f"\nWith K={k}, these nodes store the data; a proxy only forwards requests:"
    for node in sorted(view, key=lambda node: sites.get(node, "")):
        role = "replica" if node in replicas else "proxy"
        yield f"  {node:{width}}  {role:7}  {sites.get(node, '')}".rstrip()
    counts = Counter(site for node, site in sites.items() if node in replicas)
    if lone := [site for site, count in counts.items() if count == 1]:
        yield (
            f"One replica only: {', '.join(lone)}. It acknowledges a write before "
            "another node has it."
        )
        if sum(max(n, 2) for n in Counter(sites.values()).values()) <= MEMBERS_MAX:
            yield (
                "For two at each site, name two nodes of each, with "
                f"--replicas {2 * len(counts)} and a new --dir."
            )


def _about_sites(sites: Iterable[str]) -> Iterator[str]:
    for pair in similar_sites(Counter(sites)).items():
        yield describe_similar(*pair)


def _about_seeds(settings: Sequence[Path]) -> Iterator[str]:
    yield "\nThese nodes have a new KVS_JOIN, to find the cluster if they lose their"
    yield "disk. Copy each file to its machine; the nodes need no restart:"
    yield from (f"  {path}" for path in settings)


def _about_access(
    directory: str, files: ClusterFiles, outdated: Sequence[Path]
) -> Iterator[str]:
    from twisted_kvs.cli.admin.cluster_plan import CLIENT_ENV

    for copy in outdated:
        yield f"kvs: {copy} differs from {Path(directory, copy.name)}"
    if outdated:
        yield (
            "kvs: a node that starts with an old copy accepts what was revoked; if the "
            f"originals are right, run: {own_command()} init --dir "
            f"{shlex.quote(directory)} --update-copies"
        )
    if files.has_revoked_token():
        yield (
            f"kvs: the token in {Path(directory, CLIENT_ENV)} is revoked; for a new "
            "one, delete that file and run this command again"
        )


def _about_nodes(
    files: ClusterFiles,
    plan: ClusterPlan,
    new: Sequence[Name],
    sites: Mapping[str, str],
    *,
    is_first: bool,
) -> Iterator[str]:
    if is_first:
        yield from _roles(plan.view, plan.replicas, sites)
    else:
        view = ", ".join(plan.view)
        yield f"This adds to the cluster of {view}; a new one needs a new --dir."
    if plan.groups > 1:
        yield "\nWith groups, firewalls must let these TCP ports through:"
        yield from (f"  {line}" for line in files.describe_ports(plan, new))
    yield "\nCopy the directory of each node to its machine, and start the node there:"
    for path in map(files.path_of, new):
        yield f"  {own_command()} serve --env-file {shlex.quote(str(path))}"
    yield 'For systemd and Docker, see "Run it in production" in the documentation.'


def _about_url(files: ClusterFiles, plan: ClusterPlan) -> Iterator[str]:
    token, text = files.issue("app", ("read", "write"))
    if not (url := files.redis_url(text)):
        return
    if balancers := files.balancers():
        of_site = " of its site" if len(balancers) > 1 else ""
        yield f"\nOn each machine of the application, start the load balancer{of_site}:"
        yield from (f"  haproxy -f {shlex.quote(str(path))}" for path in balancers)
    clients = "Redis Cluster clients" if plan.groups > 1 else "Redis clients"
    end = datetime.fromtimestamp(token.expires_s, UTC)
    yield f"\nGive this URL to {clients}; on another machine, copy ca.crt there, too:"
    yield f"  {url}"
    yield f'Its password is the token "{token.name}", which expires on {end:%Y-%m-%d}.'


def _parse_sites(given: Sequence[str]) -> tuple[tuple[Name, ...], dict[Name, str]]:
    """Return the nodes in arguments such as ``[SITE=]NODE,...``, and their sites."""
    from twisted_kvs.cli.admin.cluster_files import round_robin
    from twisted_kvs.service.configuration.options import parse_site

    parts = [text.rpartition("=") for text in given]
    sites: dict[Name, str] = {}
    for site, sign, text in parts:
        for node in _parse_nodes([text]) if sign else ():
            if sites.setdefault(node, parse_site(site)) != site:
                raise BadConfiguration(f"got two sites for {node}, expected one")
    nodes = _parse_nodes([text for _, _, text in parts])
    return round_robin(nodes, sites), sites


def _parse_nodes(given: Sequence[str]) -> tuple[Name, ...]:
    texts = [text.strip() for text in ",".join(given).split(",") if text.strip()]
    nodes = parse_names(
        ",".join(
            text if ":" in text.rpartition("]")[2] else f"{text}:{PORT_DEFAULT}"
            for text in texts
        )
    )
    for node in nodes:
        if (
            ip_version(node)
            and ipaddress.ip_address(split_name(node)[0]).is_unspecified
        ):
            raise BadConfiguration(
                f"got {node}, which means all addresses; expected the one at which "
                "other nodes reach this node"
            )
    return nodes


def _next_steps(directory: str, site_files: Sequence[Path]) -> Iterator[str]:
    from twisted_kvs.cli.admin.cluster_plan import AUTH, CLIENT_ENV

    def quoted(name: str) -> str:
        return shlex.quote(os.path.join(directory, name))

    kvs = own_command()
    yield "\nTo look at the cluster from here, and to issue more tokens:"
    yield f"  . {quoted(CLIENT_ENV)}"
    yield f"  {kvs} status"
    yield f"  {kvs} token --auth-file {quoted(AUTH)} --name shop --rights read,write"
    if site_files:
        yield "\nGive each application only the nodes of its site. They are in:"
        yield from (f"  {path}" for path in site_files)
