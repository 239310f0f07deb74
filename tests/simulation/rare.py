"""
Histories for the mutations that drawn ones seldom show.

They consist of the operations that are drawn, and the same checkers judge them.  The
seeds still decide the settings, the keys and all delays.
"""

from __future__ import annotations

from ast import literal_eval

from tests.simulation.mutation import Mutation
from twisted_kvs.simulation.fault_kinds import Op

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
WRITTEN = {
    **{words: f"{story} 0 0" for story, words in STORIES.items()},
    "shortest renewal": (
        "put 0 0 0; advance 700; partition 1; advance 4000; renew 0; heal"
    ),
    "the rest of a delta": "batch 0 0 0; batch 1 1 1; recopy 0 0; recopy 1 1",
    "has only heard of": (
        "partition 4; put 0 2 0; advance 1100; put 0 0 1; advance 700; put 2 1 0; "
        "advance 700"
    ),
    "what the forwarder has": (
        "partition 4; put 0 2 0; advance 1100; kill 2; heal; delay 150; start 2; "
        "put 1 2 0; advance 700"
    ),
    "GETs that share": "batch 0 0 0; advance 200; gather 0 2 0",
    "provisional answers": (
        "put 0 0 0; advance 200; partition 1; replace 0; advance 700; get 1 0 0; "
        "advance 700; recent 1 0 0; advance 700"
    ),
    "a demoted node drops": (
        "kill 0; advance 5000; partition 4; put 0 2 0; advance 200; start 0; "
        "advance 700; full 0 True; full 1 True; heal; advance 5000; advance 5000"
    ),
    "not told of their removal": (
        "partition 3; view 0 2; view 0 3; view 2 0; view 2 1; advance 5000"
    ),
    "leave the view empty": "feud 0 0",
    "does not increase n": "view 0 1; advance 700",
    "with the same n": "schism 0 2",
    "does not adopt K": "k 0 3; advance 2500",
    "equal VVs is not reported": "rot 0",
    "(H13)": "partition 3; advance 5000; put 0 0 0; advance 200",
    "a push can end": "batch 0 0 0; advance 200; batch 0 1 1; advance 200",
    "is executed again": (
        "get 1 0 0; advance 50; put 1 0 0; advance 200; repeat 0 0; advance 200"
    ),
    "do not name the requests": (
        "get 1 0 0; advance 50; partition 1; put 1 0 0; advance 5000; heal; "
        "advance 2500; repeat 0 1; advance 200"
    ),
    "against what is on disk": (
        "put 0 0 0; advance 200; contest 0 0; advance 200; contest 1 0; advance 200"
    ),
    "every replica decides": (
        "put 0 0 0; advance 200; contest 0 0; advance 200; contest 1 0; advance 200"
    ),
    "leaves out deleted keys": (
        "batch 0 0 0; advance 200; delete 0 0 0; advance 50; list 1 0 0; advance 200"
    ),
    "a page shows": "slow 0 200; put 0 0 0; list 1 0 0; advance 700",
    "a page counts as fresh": (
        "partition 4; put 0 2 0; advance 1100; put 0 0 1; advance 700; list 2 0 0; "
        "advance 700"
    ),
    "counts before this node": (
        "cut 0 1 True; put 0 0 0; advance 1100; full 1 True; heal; advance 2500; "
        "recent 2 1 1; advance 700"
    ),
    "counts from when": (
        "slow 1 900" + "; put 0 0 0; advance 700; forget 2; recent 2 1 1" * 5
    ),
    "client that reconnects": "k 0 3; advance 2500",
    "a dropped seal leaves no": (
        "put 0 0 0; advance 200; watch 2 0 True; watch 2 0 True; watch 2 2 True; "
        "erase 0 0; advance 5000; advance 5000"
    ),
    "below the horizon": (
        "batch 0 0 0; advance 200; watch 2 0 True; advance 1; watch 2 2 True; "
        "erase 0 0; erase 0 1; erase 0 2; advance 5000; replace 1; advance 2500"
    ),
    "below the floor gets a reset": (
        "put 0 0 0; advance 200; watch 2 0 True; advance 1; watch 2 2 True; "
        "put 0 0 0; advance 5000; advance 5000"
    ),
    "continues a feed at once": (
        "partition 1; put 0 0 0; advance 200; watch 2 0 True; advance 1; "
        "watch 2 1 False; advance 1"
    ),
    "during the first listing": (
        "batch 0 0 0; advance 200; watch 1 0 True; batch 0 0 0; advance 200; "
        "advance 1; advance 1"
    ),
    "had no room for": (
        "watch 1 0 True; advance 1; batch 0 0 0; advance 200; advance 1; advance 1"
    ),
    "a feed is live although": (
        "watch 1 0 True; advance 1; batch 0 0 0; advance 200; put 0 0 0; advance 50; "
        "put 0 0 0; advance 50; put 0 0 0; advance 50; advance 1"
    ),
    "expired by one clock": "skew 0 3600; lend 0 1 0 5; advance 2500; advance 2500",
    "by an ordinary tombstone": "lend 0 0 0 1; advance 5000; advance 5000",
    "at its node only": (
        "lend 0 1 0 5; advance 200; skew 0 3600; delete 0 0 0; advance 200; "
        "get 0 1 0; advance 200"
    ),
    "(H23)": "revenant 0 0",
    "only assumes": "reinstall 0; advance 2500",
    "reads stay at": "race 0 0 False; race 1 0 False; race 2 0 True",
    "blind writes stay": "race 0 0 False; race 1 0 False; race 2 0 True",
    "of a READONLY client": "race 0 0 False; race 1 0 False; race 2 0 True",
    "does not see the earlier": "race 0 0 False; race 1 0 False; tally 2",
    "a renewal gets a new": "put 0 0 0; advance 200; renew 0",
    "does not copy fences": "waylay 'fence' 2 0; relapse 0 0",
    "does not copy graves": (
        "put 0 0 0; advance 200; watch 2 0 True; watch 2 0 True; watch 2 2 True; "
        "erase 0 0; advance 5000; advance 5000; roll 0 2 0; advance 700"
    ),
    "keeps foreign graves": (
        "stray 0 0 0; stray 0 0 1; advance 200; batch 0 0 0; advance 200; erase 0 0; "
        "erase 0 1; erase 0 2; advance 5000; advance 5000; roll 0 4 0; advance 700"
    ),
}
"""By words of their mutation.  Nodes 0 and 1 are replicas, 2 and 3 proxies."""


def history_for(mutation: Mutation) -> list[Op]:
    """Return the history that shows a mutation; empty: histories are drawn."""
    text = next((one for words, one in WRITTEN.items() if words in mutation.says), "")
    steps = [step.split() for step in text.split(";") if step]
    return [(name, *map(literal_eval, arguments)) for name, *arguments in steps]
