"""
The order in which operations are offered to the random draws of a history.

What a seed means depends on this order.  It is fixed here, and not alphabetical, so
that an operation can be renamed while each seed keeps its history.
"""

from __future__ import annotations

from collections.abc import Iterable

_NAMES = """
advance replace_at_message step_clock_back delete_during_commit backup
change_at_removed_member batch write_at_isolated_proxy list_crdts concurrent_requests
busy move_crdt_session change_crdt restart_and_count race_compare_and_set
pull_from_twins cut delay delete split_one give_up_on_both_sides duplicate downgrade
join_by_seeds delete_and_compact write_at_all_nodes return_after_compaction
remove_during_write remove_each_other fill forget suspend_vm full lose_only_copy
read_in_one_turn get empty_from_both_sides drop_writes_at_proxy heal
hear_of_missing_write reconnect_and_read isolate join k kill lock_in_partition
renew_compacted_value put_with_ttl list renew_deleted_value lose suspend_faults
empty_with_dead_member move move_primary cut_one_way noise remove_and_move
update_all_but_one partition pause publish put end_noise race get_with_max_staleness
copy_without_snapshots count_during_delete add_new_node fold_in_partition readd_removed
reinstall restore_deleted_key rejoin_with_empty_disk seal_without_loser
return_after_failover import_siblings remove_primary renew reorder repeat replace
overwrite_crdt restart restart_primary restore return_deleted_write change_in_old_backup
repair_nodes rewind restart_in_partition read_own_write split_all rollback corrupt_disk
rotate readd_on_both_sides script close_snapshots skew slow change_on_both_sides
corrupt_messages start stop count_at_isolated_proxy isolate_proxies use_any_group
remove_all_replicas compare_and_set change_crdts_at_all write_in_one_turn
write_at_same_time restart_at_message twin stop_twin update view watch split_at_state
send_only_vectors wipe
"""
_PLACES = {name: place for place, name in enumerate(_NAMES.split())}


def in_draw_order(operations: Iterable[str]) -> list[str]:
    """
    Sort names of simulator operations into the fixed order in which random draws see
    them, so that a seed keeps its meaning.  Names not in ``_NAMES`` come last, by name.
    """
    return sorted(operations, key=lambda name: (_PLACES.get(name, len(_PLACES)), name))
