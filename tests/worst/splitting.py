"""
A process that splits a data directory, and writes to each of its groups.

Its arguments are the directory and a number of groups.  It prints each key that is
stored, and ends without closing the stores, so that they keep their logs.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from tests.support.groups.directories import StoppedMachine
from tests.support.storage.commits import NAME, Commits, version
from twisted_kvs.core.causality import make_actor
from twisted_kvs.slots import SlotRange

KEYS = 24


def main(root: str, groups: str) -> None:
    """Start with so many groups."""
    machine = StoppedMachine(Path(root))
    machine.prepare(int(groups))
    actor = make_actor(NAME, os.getpid())
    versions = [version(actor, n, f"{actor}/{n}") for n in range(1, KEYS + 1)]
    stores = {
        slot_range: machine.store(slot_range)
        for slot_range in SlotRange.all_of(int(groups))
    }
    for slot_range, store in stores.items():
        state = store.open()
        own = [one for one in versions if slot_range.has(one.key)]
        store.commit(Commits(vv=dict(state.vv) if state else {}).of(insert=own))
        os.write(1, "".join(f"{one.key}\n" for one in own).encode())
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
