"""Configures a node as ``twistd`` does, and runs Python in a new process."""

from __future__ import annotations

import subprocess
import sys

from tests.support.sources import PROJECT
from twisted_kvs.service.configuration.options import Configuration, Options


def configured(*argv: str, **environ: str) -> Configuration:
    """Read a command line and an environment."""
    options = Options(environ)
    options.parseOptions(list(argv))
    return options.configuration


def run_python(program: str) -> tuple[int, bytes]:
    """Run a program in a process of its own; give its status and what it said."""
    outcome = subprocess.run(
        [sys.executable, "-c", program],
        cwd=PROJECT,
        capture_output=True,
        check=False,
        timeout=60,
    )
    return outcome.returncode, outcome.stderr
