"""Parses the options of a node."""

from __future__ import annotations

from twisted_kvs.service.configuration.options import (
    Configuration,
    Options,
)


def parsed(*argv: str, **environ: str) -> Configuration:
    """Read a command line and an environment."""
    options = Options(environ)
    options.parseOptions(list(argv))
    return options.configuration
