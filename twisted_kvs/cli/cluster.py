"""Commands for operators: the state of a node, and the members of its cluster."""

from __future__ import annotations

import json

import click

from twisted_kvs.client import Client, Value

from .asking import asks
from .terminal import echo


@click.command()
@asks
def status(client: Client, as_json: bool) -> None:
    """Show a node, its view, and how far its peers are behind."""
    answer = client.ask("GET", "/kvs/status")
    if as_json:
        echo(json.dumps(answer, indent=2))
        return
    from .status_table import status_table

    echo(status_table(answer))


@click.command()
@click.argument("node")
@asks
def add(client: Client, node: str, as_json: bool) -> None:
    """Add NODE, the IP:PORT of a node that runs, to the cluster."""
    answer = _update_view(client, "add", node)
    number, alive = answer["node_id"], answer["number_of_nodes"]
    shown = f"added {node} as node {number}; {alive} nodes are alive"
    echo(json.dumps(answer) if as_json else shown)


@click.command()
@click.argument("node")
@asks
def remove(client: Client, node: str, as_json: bool) -> None:
    """Remove NODE, an IP:PORT, from the cluster for good."""
    answer = _update_view(client, "remove", node)
    shown = f"removed {node}; {answer['number_of_nodes']} nodes are alive"
    echo(json.dumps(answer) if as_json else shown)


def _update_view(client: Client, kind: str, node: str) -> dict[str, Value]:
    path = f"/kv-store/update_view?type={kind}"
    return client.ask("PUT", path, {"ip_port": node})
