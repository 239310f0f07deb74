"""A node that answers increments as after a failover, while ``UNSURE_WHILE`` exists."""

from __future__ import annotations

import os

from twisted.python.monkey import MonkeyPatcher

from twisted_kvs.cli.demo.node import main
from twisted_kvs.commands.keyspace.access import Access
from twisted_kvs.core.errors import MAYBE_EXECUTED, Unanswered


def _check_first_run(_: Access) -> None:
    if os.path.exists(os.environ["UNSURE_WHILE"]):
        raise Unanswered(MAYBE_EXECUTED)


if __name__ == "__main__":
    MonkeyPatcher((Access, "check_first_run", _check_first_run)).runWithPatches(main)
