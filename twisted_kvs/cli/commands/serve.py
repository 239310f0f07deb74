"""
``kvs serve``: one node in the foreground, as ``twistd --nodaemon --pidfile= kvs``.

Twisted is imported when it runs, so that other commands and completion are fast.
"""

from __future__ import annotations

import click


@click.command(add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS]")
def serve(options: tuple[str, ...]) -> None:
    """Start a node, and run it until Ctrl-C."""
    from twisted.scripts.twistd import (  # type: ignore[attr-defined] # not in __all__
        ServerOptions,
        runApp,
    )

    from twisted.plugins.kvs_plugin import kvs

    if {"-h", "--help"} & set(options):
        click.echo(f"Usage: kvs serve {kvs.options()}")
        return

    class Daemon(ServerOptions):
        """``twistd`` without its search for plugins, which writes a cache."""

        @property
        def subCommands(self) -> list[tuple[object, ...]]:
            self.loadedPlugins = {kvs.tapname: kvs}
            return [(kvs.tapname, None, kvs.options, kvs.description)]

    daemon = Daemon()
    daemon.parseOptions(["--nodaemon", "--pidfile=", kvs.tapname, *options])
    runApp(daemon)
