"""
The state of a node for operators: ``GET /kvs/status``.

``requests/reports.py`` makes the fields about the node; this adds those about groups,
and the warning about the names of sites.
"""

from __future__ import annotations

from typing import cast

from twisted_kvs.service.group_counts import GroupCounts
from twisted_kvs.service.site_names import similar_sites


def describe_groups(counts: GroupCounts) -> dict[str, object]:
    """
    Return the fields of the status that are about groups.

    Only the process of a group has ``group``, its number.  ``other_group_counts`` maps
    unreachable members and seeds to their ``group_count``, if it differs from ours.
    """
    number, groups = counts.slot_range
    return {
        **({"group": number} if groups > 1 else {}),
        "group_count": groups,
        "other_group_counts": counts.others,
    }


def describe_sites(status: dict[str, object]) -> dict[str, object]:
    """Return the field ``similar_sites``: the sites in a status that look mistyped."""
    sites = cast(dict[str, dict[str, list[str]]], status["sites"])
    sizes = {site: len(one["members"]) for site, one in sites.items()}
    return {"similar_sites": similar_sites(sizes)}
