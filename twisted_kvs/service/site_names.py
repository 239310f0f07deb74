"""Finds names of sites that look mistyped: such a name silently makes a new site."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import permutations

_NUMBERING = re.compile(r"[0-9]|(?<![A-Za-z])[A-Za-z]$|(?<=[a-z])[A-Z]$")
"""Matches the digits or final letter that number a site, as in dc1, eu-west-1a and
zoneB.  Site names that differ only in these are not reported as typos."""
_LETTERS_MIN = 4
"""The minimum length of a site name for a one-letter difference to count as a typo.
Shorter names, such as us and uk, differ by one letter on purpose."""


def similar_sites(sizes: Mapping[str, int]) -> dict[str, str]:
    """
    Find likely typos in the names of sites (data centers or zones): map each site that
    has only one node to another site with a similar name, if there is one.

    :param sizes: the number of nodes of each site.
    """
    return {
        site: other
        for site, other in permutations(sorted(sizes), 2)
        if sizes[site] == 1 and _resembles(site, other)
    }


def _resembles(site: str, other: str) -> bool:
    if _plain(site) == _plain(other):
        return True
    a, b = (_plain(_NUMBERING.sub("", name)) for name in (site, other))
    return a != b and max(len(a), len(b)) >= _LETTERS_MIN and _is_one_edit(a, b)


def _plain(name: str) -> str:
    return re.sub("[._-]", "", name.lower())


def _is_one_edit(a: str, b: str) -> bool:
    """Whether two texts differ by one wrong, missing or transposed letter."""
    while a and a[:1] == b[:1]:
        a, b = a[1:], b[1:]
    return a[1:] == b[1:] or a[1:] == b or a in (b[1:], b[1::-1] + b[2:])
