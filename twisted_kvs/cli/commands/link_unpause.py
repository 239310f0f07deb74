"""``kvs link unpause``: give up an import that has broken off, so that links go on."""

from __future__ import annotations

import json

import click

from twisted_kvs.cli.client_options import with_client
from twisted_kvs.client import Client, backup
from twisted_kvs.client.copying import catch_up
from twisted_kvs.links.pause import PAUSE

_ENDED = (
    "The pause has ended.  The import may have left keys out, or a list without its "
    "end; no hold counts those.  For the rules that hold now, see: kvs link resume"
)


@click.command()
@with_client
def unpause(client: Client, as_json: bool) -> None:
    """
    Let links go on that an unfinished import has paused.

    Run it where the import ran.  If you can, run the import again instead: that ends
    the pause, too, and leaves nothing half restored.
    """
    catch_up(client, PAUSE)
    if was_paused := client.read(PAUSE) is not None:
        backup.unpause_links(client)
    text = _ENDED if was_paused else "No import has paused a link here."
    click.echo(json.dumps({"was_paused": was_paused}) if as_json else text)
