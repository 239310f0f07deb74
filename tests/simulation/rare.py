"""
Histories for the mutations that drawn ones show only after hundreds of runs.

They consist of the operations that are drawn, and the same checkers judge them.  The
seeds still decide the settings, the keys and all delays.
"""

from __future__ import annotations

from tests.simulation.mutation import Mutation
from twisted_kvs.simulation.faults import Op

STORIES = {
    "whisper": "(H17)",
    "handover": "node dropped",
    "hearsay": "(H18)",
    "backlog": "(H20)",
    "blind": "another client has named",
    "succession": "data of removed members",
    "farewell": "last writes of removed members",
    "feud": "only the last one stays",
    "relic": "if its key has other versions",
    "relapse": "join does not raise the horizon",
    "overhaul": "all live members",
    "freeze": "virtual machine",
    "divorce": "had deleted",
    "funeral": "(H26)",
    "revenant": "(H27)",
    "logout": "exceeds VV",
    "leftover": "any node may renew",
    "recount": "forgotten before they are stable",
    "refold": "folding does not raise",
    "banish": "nothing is kept for a node",
    "mourn": "emptied each other",
    "straggle": "a proxy that stores writes",
    "enlist": "before it has joined",
    "relaunch": "a removed node may join",
}
"""Each story, and words of the mutation that it is for."""
WRITTEN: dict[str, list[Op]] = {
    **{words: [(story, 0, 0)] for story, words in STORIES.items()},
    "shortest renewal": [
        *(("put", 0, 0, 0), ("advance", 700), ("partition", 1)),
        *(("advance", 4000), ("renew", 0), ("heal",)),
    ],
}
"""By words of their mutation."""


def history_for(mutation: Mutation) -> list[Op]:
    """Return the history that shows a mutation; empty: histories are drawn."""
    return next((ops for words, ops in WRITTEN.items() if words in mutation.says), [])
