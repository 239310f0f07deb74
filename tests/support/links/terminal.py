"""Runs the real ``kvs export`` and ``kvs import`` against a simulated node."""

from __future__ import annotations

import inspect
import io
from contextlib import redirect_stderr, redirect_stdout

import click

from tests.support.links.chain import Chain, Cluster
from twisted_kvs.cli.main import main
from twisted_kvs.simulation.world import terminal


class Terminal(terminal.Terminal):
    """Runs whole commands of ``kvs``."""

    def __init__(self, chain: Chain, cluster: Cluster) -> None:
        super().__init__(cluster)

    def run_command(self, command: click.Command, *words: str) -> None:
        """Run a command of ``kvs`` in simulated time, and drop its output."""
        assert command.callback is not None
        # A command keeps the help option of its first run, also for later tests.
        parent = click.Context(main, **main.context_settings)
        with (
            redirect_stdout(io.TextIOWrapper(io.BytesIO())),
            redirect_stderr(io.TextIOWrapper(io.BytesIO())),
            command.make_context(command.name, [*words], parent) as context,
            self.command(),
        ):
            for name in "nodes", "ca", "payload_file":  # These only make a client.
                del context.params[name]
            run = inspect.unwrap(command.callback)
            run(self, **context.params)
