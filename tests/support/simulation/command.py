"""Runs ``kvs simulate`` in this process."""

from __future__ import annotations

from click.testing import CliRunner

from twisted_kvs.cli.main import main


def ask(*words: str) -> tuple[int, str]:
    """Run the command; return its status and output."""
    result = CliRunner().invoke(main, ["simulate", *words])
    return result.exit_code, result.output
