"""What ``kvs demo`` prints when its nodes are up."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from twisted_kvs.cli.admin.placement import replicas_of

from .children import ROUND_TRIP_S, NodePlan
from .plan import HOST


def things_to_try(nodes: Sequence[NodePlan], kvs: str, ca: str | None = None) -> str:
    """
    Return example shell commands for the demo's user: write, read and increment.

    :param kvs: how a shell starts the ``kvs`` command.
    :param ca: the CA file for the nodes' certificates, if they use TLS.
    """
    first, second, last = nodes[0], nodes[min(1, len(nodes) - 1)], nodes[-1]
    scheme, curl_tls, redis_tls = "http", "", ""
    if ca:
        redis_tls = f"--tls --cacert {shlex.quote(ca)} "
        scheme, curl_tls = "https", f"--cacert {shlex.quote(ca)} "
        kvs = f"KVS_CA={shlex.quote(ca)} {kvs}"
    redis = f"redis-cli {redis_tls}-p {last.redis_port}"
    at_sites = (
        "",
        "Keys that begin with a site's name are local (KVS_LOCAL_KEYS), and quick.",
        f"All others have one order, and take a round trip from {last.site}:",
        "",
        f"  time {redis} -r 20 incr {last.site}:visits",
        f"  time {redis} -r 20 incr invoices",
    )
    return "\n".join(
        (
            f"  {kvs} put --node {first.name} greeting hello",
            f"  {kvs} get --node {last.name} greeting",
            f"  {kvs} incr --node {first.name} visits",
            f"  {kvs} incr --node {nodes[min(2, len(nodes) - 1)].name} visits",
            f"  curl {curl_tls}{scheme}://{second.name}/kv-store/greeting",
            f"  redis-cli {redis_tls}-p {first.redis_port} get greeting",
            *(at_sites if last.site else ()),
        )
    )


def welcome(
    nodes: Sequence[NodePlan],
    k: int,
    *,
    page_port: int,
    to_try: str,
    is_default: bool = True,
) -> str:
    """
    Return the demo's instructions: its addresses, and what the user can try.

    :param is_default: whether ``kvs`` asks these nodes if none is named.
    """
    names = ",".join(node.name for node in nodes)
    hint = ("Tell kvs to ask these nodes, in each terminal that you use it in:", "")
    sites = {node.name: node.site for node in nodes if node.site}
    replicas = replicas_of([node.name for node in nodes], k, sites)
    apart = f", in two sites {ROUND_TRIP_S * 1000:.0f} ms apart" if sites else ""
    cut = nodes[-1].site or min(2, len(nodes) - 1)
    roles = ["replica" if node.name in replicas else "proxy" for node in nodes]
    node_lines = [
        f"  node {node.number}  {node.name}  {role:7}  Redis port {node.redis_port}"
        + (node.site and f"  {node.site}")
        for node, role in zip(nodes, roles, strict=True)
    ]
    return "\n".join(
        [
            f"{len(nodes)} nodes are up, {len(replicas)} of them as replicas{apart}:",
            "",
            *node_lines,
            "",
            f"Watch them in a browser: http://{HOST}:{page_port}/",
            "",
            "Type here to cut the network or kill nodes:",
            "",
            f"  cut {cut}    heal    kill 1    start 1",
            "",
            *(() if is_default else (*hint, f"  export KVS_NODE={names}", "")),
            "Try, in another terminal:",
            "",
            to_try,
            "",
            "Count on both sides of a cut: after heal, all nodes have the sum.",
            "The page also has a queue, the list demo-jobs, with a worker per side.",
            "",
            f"Logs: {nodes[0].log.parent}/*.log",
            "Stop all: Ctrl-C",
            "",
        ]
    )


def welcome_to_shops(
    nodes: Sequence[NodePlan], page_port: int, kvs: str, ca: str | None
) -> str:
    """Return the instructions of ``kvs demo --shops``, as ``welcome`` does."""
    node_lines = "\n".join(
        f"  node {n.number}  {n.name}  {n.shop or 'head office':11}  "
        f"Redis port {n.redis_port}"
        for n in nodes
    )
    kvs = f"KVS_CA={shlex.quote(ca)} {kvs}" if ca else kvs
    redis = f"redis-cli --tls --cacert {shlex.quote(ca)}" if ca else "redis-cli"
    office, shop = nodes[0], nodes[-1]
    return f"""\
A head office and {len(nodes) - 1} shops are up, each a cluster of its own:

{node_lines}

Each shop has the rules: --pull price: --push sale: --send orders --receive jobs

Watch them in a browser: http://{HOST}:{page_port}/

Type here to cut a shop's line or kill nodes:

  cut {shop.shop}    heal    kill 0    start 0

Try, in another terminal:

  {kvs} put --node {office.name} price:coffee 3
  {kvs} get --node {shop.name} price:coffee
  {kvs} incr --node {shop.name} sale:coffee
  {kvs} get --node {office.name} {shop.shop}:sale:coffee
  {redis} -p {shop.redis_port} lpush orders beans
  {redis} -p {office.redis_port} lrange orders 0 -1
  {kvs} status --node {office.name}

Sell and order while the line is cut: after heal, head office has each once.

Logs: {office.log.parent}/*.log
Stop all: Ctrl-C
"""
