"""
The state of a node for operators: ``GET /kvs/status``.

``requests/reports.py`` makes the fields about the node; this adds those about groups.
"""

from __future__ import annotations

from twisted_kvs.service.group_counts import GroupCounts


def describe_groups(counts: GroupCounts) -> dict[str, object]:
    """
    Return the fields of the status that are about groups.

    Only the process of a group has ``group``, its number.  ``other_group_counts`` maps
    silent members and seeds to their ``group_count``, if that is another one.
    """
    number, groups = counts.slot_range
    return {
        **({"group": number} if groups > 1 else {}),
        "group_count": groups,
        "other_group_counts": counts.others,
    }
