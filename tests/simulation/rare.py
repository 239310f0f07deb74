"""
Histories for the mutations that drawn ones seldom show.

They consist of the operations that are drawn, and the same checkers judge them.  The
seeds still decide the settings, the keys and all delays.
"""

from __future__ import annotations

from ast import literal_eval

from tests.simulation.mutation import Mutation
from twisted_kvs.simulation.fault_kinds import Op

SCENARIOS = {
    "send_only_vectors": "(H17)",
    "drop_writes_at_proxy": "node dropped",
    "hear_of_missing_write": "(H18)",
    "delete_during_commit": "(H20)",
    "write_at_isolated_proxy": "another client has named",
    "remove_all_replicas": "data of removed members",
    "remove_during_write": "last writes of removed members",
    "remove_each_other": "only the last one stays",
    "seal_without_loser": "if its key has other versions",
    "restore_deleted_key": "join does not raise the horizon",
    "update_all_but_one": "all live members",
    "suspend_vm": "virtual machine",
    "lose_only_copy": "(H26)",
    "renew_deleted_value": "exceeds VV",
    "renew_compacted_value": "any node may renew",
    "count_during_delete": "forgotten before they are stable",
    "fold_in_partition": "folding does not raise",
    "empty_with_dead_member": "emptied each other",
    "count_at_isolated_proxy": "a proxy that stores writes",
    "join_by_seeds": "before it has joined",
    "rejoin_with_empty_disk": "a removed node may join",
    "return_empty_founder": "does not ask its seeds",
}
"""Each scenario, and words of the mutation that it is for."""
_TRIMS = "; advance 2500; ".join(f"trim_after_heal {n} {n}" for n in range(8))
_STREAMS = "work_stream 0 1; advance 2500; work_stream 1 2; work_stream_apart 0 3"
WRITTEN = {
    **{words: f"{scenario} 0 0" for scenario, words in SCENARIOS.items()},
    "wait for a silent seed": "return_empty_founder 0 0",
    "a bulk seal in a delta": "miss_seals 1 0",
    "placed by the clock": "advance 2000; push_behind_clock 1",
    "has a say in the TTL": "race_ttls 0 2",
    "keeps its actor": (
        "put 0 0 0; advance 200; partition 1; reinstall 0; put 0 0 1; heal; "
        "advance 2500"
    ),
    "shortest renewal": (
        "put 0 0 0; advance 700; partition 1; advance 4000; renew 0; heal"
    ),
    "the rest of a delta": (
        "batch 0 0 0; batch 1 1 1; copy_without_snapshots 0 0; "
        "copy_without_snapshots 1 1"
    ),
    "has only heard of": (
        "partition 4; put 0 2 0; advance 1100; put 0 0 1; advance 700; put 2 1 0; "
        "advance 700"
    ),
    "what the forwarder has": (
        "partition 4; put 0 2 0; advance 1100; kill 2; heal; delay 150; start 2; "
        "put 1 2 0; advance 700"
    ),
    "GETs that share": "batch 0 0 0; advance 200; read_in_one_turn 0 2 0",
    "provisional answers": (
        "put 0 0 0; advance 200; partition 1; replace 0; advance 700; get 1 0 0; "
        "advance 700; get_with_max_staleness 1 0 0; advance 700"
    ),
    "a demoted node drops": (
        "kill 0; advance 5000; partition 4; put 0 2 0; advance 200; start 0; "
        "advance 700; full 0 True; full 1 True; heal; advance 5000; advance 5000"
    ),
    "not told of their removal": (
        "partition 3; view 0 2; view 0 3; view 2 0; view 2 1; advance 5000"
    ),
    "leave the view empty": "remove_each_other 0 0",
    "does not increase n": "view 0 1; advance 700",
    "with the same n": "readd_on_both_sides 0 2",
    "does not adopt K": "k 0 3; advance 2500",
    "equal VVs is not reported": "corrupt_disk 0",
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
        "put 0 0 0; advance 200; race_compare_and_set 0 0; advance 200; "
        "race_compare_and_set 1 0; advance 200"
    ),
    "every replica decides": (
        "put 0 0 0; advance 200; race_compare_and_set 0 0; advance 200; "
        "race_compare_and_set 1 0; advance 200"
    ),
    "leaves out deleted keys": (
        "batch 0 0 0; advance 200; delete 0 0 0; advance 50; list 1 0 0; advance 200"
    ),
    "a page shows": "slow 0 900; put 0 0 0; list 1 0 0; advance 700",
    "a page counts as fresh": (
        "partition 4; put 0 2 0; advance 1100; put 0 0 1; advance 700; list 2 0 0; "
        "advance 700"
    ),
    "counts before this node": (
        "cut 0 1 True; put 0 0 0; advance 1100; full 1 True; heal; advance 2500; "
        "get_with_max_staleness 2 1 1; advance 700"
    ),
    "counts from when": (
        "slow 1 900"
        + "; put 0 0 0; advance 700; forget 2; get_with_max_staleness 2 1 1" * 5
    ),
    "client that reconnects": "k 0 3; advance 2500",
    "a dropped seal leaves no": (
        "put 0 0 0; advance 200; watch 2 0 True; watch 2 0 True; watch 2 2 True; "
        "delete_and_compact 0 0; advance 5000; advance 5000"
    ),
    "below the horizon": (
        "batch 0 0 0; advance 200; watch 2 0 True; advance 1; watch 2 2 True; "
        "delete_and_compact 0 0; delete_and_compact 0 1; delete_and_compact 0 2; "
        "advance 5000; replace 1; advance 2500"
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
    "expired by one clock": (
        "skew 0 3600; put_with_ttl 0 1 0 5; advance 2500; advance 2500"
    ),
    "by an ordinary tombstone": "put_with_ttl 0 0 0 1; advance 5000; advance 5000",
    "at its node only": (
        "put_with_ttl 0 1 0 5; advance 200; skew 0 3600; delete 0 0 0; advance 200; "
        "get 0 1 0; advance 200"
    ),
    "(H23)": "return_deleted_write 0 0",
    "only assumes": "reinstall 0; advance 2500",
    "reads stay at": "race 0 0 False; race 1 0 False; race 2 0 True",
    "blind writes stay": "race 0 0 False; race 1 0 False; race 2 0 True",
    "of a READONLY client": "race 0 0 False; race 1 0 False; race 2 0 True",
    "does not see the earlier": "race 0 0 False; race 1 0 False; change_crdts_at_all 2",
    "its long step has not seen": "advance 2000; delete_during_long_step 0 0",
    "a renewal gets a new": "put 0 0 0; advance 200; renew 0",
    "stopping primary goes on": "restart_primary 0 True; restart_primary 1 True",
    "increment without an answer": (
        "change_crdts_at_all 0; cut_one_way 0 1; cut_one_way 0 2; cut_one_way 0 3; "
        "change_crdts_at_all 1; change_crdts_at_all 2"
    ),
    "does not copy fences": "split_at_state 'fence' 2 0; restore_deleted_key 0 0",
    "does not copy graves": (
        "put 0 0 0; advance 200; watch 2 0 True; watch 2 0 True; watch 2 2 True; "
        "delete_and_compact 0 0; advance 5000; advance 5000; split_all 0 2 0; "
        "advance 700"
    ),
    "does not name its value": "advance 2000; evict_beside_slow_clock 0 0",
    "pasts beside an eviction": "advance 2000; evict_beside_slow_clock 0 0",
    "share an offset": "take_ids_apart 0 0 False",
    "ignores ordered keys": "race 0 0 False; race 1 0 False; script 0 False",
    "without its data increments": "take_ids_apart 0 0 True",
    "a trim spares nothing": _TRIMS,
    "spares no element in a row": _TRIMS,
    "does not send its record": _TRIMS,
    "keeps no record": _TRIMS,
    "every unseen insertion": "; ".join(f"edit_list {n} {n}" for n in range(6)),
    "lacks what was read": "; heal; advance 2500; ".join(
        f"trim_in_partition 2 {draw}" for draw in range(4)
    ),
    "does not move the cursor": _STREAMS,
    "goes by the last delivered id": "; advance 2500; ".join(
        f"work_stream_apart {n} {n}" for n in range(6)
    ),
    "forgets the pending entry": _STREAMS,
    "XACK leaves the item": _STREAMS,
    "ignores the journal": "advance 2000; fail_owing 'crash' 0 1",
    "early answer names": "advance 2000; fail_owing 'not' 0 1",
    "only gossip commits": "; ".join(
        f"change_crdt 0 {n}; advance 700" for n in range(6)
    ),
    "lacks early writes": "advance 2000; fail_owing 'crash' 4000 1",
    "stay open after a loss": "advance 2000; fail_owing 'power-cut' 4000 1",
    "keeps foreign graves": (
        "use_any_group 0 0 0; use_any_group 0 0 1; advance 200; batch 0 0 0; "
        "advance 200; delete_and_compact 0 0; delete_and_compact 0 1; "
        "delete_and_compact 0 2; advance 5000; advance 5000; split_all 0 4 0; "
        "advance 700"
    ),
}
"""By words of their mutation.  Nodes 0 and 1 are replicas, 2 and 3 proxies."""


def history_for(mutation: Mutation) -> list[Op]:
    """Return the history that shows a mutation; empty: histories are drawn."""
    text = next((one for words, one in WRITTEN.items() if words in mutation.says), "")
    steps = [step.split() for step in text.split(";") if step]
    return [(name, *map(literal_eval, arguments)) for name, *arguments in steps]
