"""Finds names of sites that look mistyped: such a name silently makes a new site."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import permutations

_NUMBERING = re.compile(r"[0-9]|(?<![A-Za-z])[A-Za-z]$|(?<=[a-z])[A-Z]$")
"""Matches what tells sites apart on purpose, as in dc1, eu-west-1a and zoneB."""
_LETTERS_MIN = 4
"""Shorter names, such as us and uk, differ by one letter on purpose."""


def similar_sites(sizes: Mapping[str, int]) -> dict[str, str]:
    """
    Map each site with one node to a site whose name it resembles, if there is one.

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
