"""
The output of ``kvs link ls``, ``set`` and ``rm``.

These commands report for each shop what has changed, or why its link is behind.  Among
a thousand shops, most of these texts differ only in the shop's name.  So each text is
shown once, with the shops that have it.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from twisted_kvs.core.keys.link_rules import SHOP

from . import link_table
from .link_table import Fields, counted, one_line, span, state_of
from .status_table import aligned, size_text

NAMES_MAX = 3
"""How many of the shops with the same text are named."""


def shop_lines(links: Sequence[Fields], now: float) -> Iterator[str]:
    """
    Yield a table of links, then why any of them is not live; for one link, its rules.
    """
    heading = "NAME", "STATE", "LAG", "WAITING", "BYTES", "RELEASE", "SETUP", "CONTACT"
    yield aligned([heading, *(_row(link, now) for link in links)])
    yield ""
    if len(links) == 1:
        yield from _details(links[0], now)
    else:
        yield f"{counted(len(links), 'link')}: {link_table.state_counts(links)}"
        yield from grouped({one["name"]: link_table.reasons_of(one) for one in links})


def _row(link: Fields, now: float) -> Sequence[str]:
    state, since = state_of(link), link.get("behind_since")
    size = "-" if link.get("bytes") is None else size_text(int(link["bytes"]))
    if quota := link.get("quota"):
        size += f" of {size_text(int(quota))}"
    return (
        link["name"],
        state + ", paused" * (bool(link.get("is_paused")) and state != "paused"),
        span(now - since) if since else "-",
        _waiting(link),
        size,
        one_line(link["release"]) or "-",
        link.get("setup") or "-",
        link_table.ago(link["last_contact"], now),
    )


def _waiting(status: Fields) -> str:
    return f"{status.get('waiting', 0):,.0f}" + "+" * bool(status.get("more_may_wait"))


def _details(link: Fields, now: float) -> Iterator[str]:
    rows = [("RULE", "AT HEAD OFFICE", "STATE", "WAITING")]
    for status in link["rules"]:
        rule = link_table.rule_of(status)
        at_office = rule.name_at(link["name"]).decode() + "*" * rule.is_mirror
        names = one_line(str(rule.in_shop)), one_line(at_office)
        rows.append((*names, status["state"], _waiting(status)))
    yield aligned(rows)
    yield ""
    if addresses := one_line(", ".join(addresses_of(link))):
        is_partial = link["addresses"].get("is_partial")
        yield f"it dials{' at least' if is_partial else ''}: {addresses}"
    elif link["end"] == "office" and "addresses" in link:
        yield "its addresses are unknown until it reports"
    if office := link.get("office"):
        yield f"addresses from kvs link set: {', '.join(office)}"
    if (allow := link.get("allow")) is not None:
        prefixes = one_line(", ".join(allow)) or "no prefix"
        yield f"its file allows new --push and --send rules under: {prefixes}"
    yield from (line[2:] for line in link_table.lines_of(link, now))


def addresses_of(link: Fields) -> Sequence[str]:
    """Return the URLs that a shop is known to dial."""
    known = link.get("addresses") or {}
    return [*(known.get("trusted") or known.get("in_file", ()))]


def common_lines(for_all: Sequence[str]) -> Iterator[str]:
    """Yield what is set for all shops, if anything is."""
    if for_all:
        yield "set for all shops, also for those that open later:"
        yield from (f"  {one_line(one)}" for one in for_all)


def grouped(texts: Mapping[str, Iterable[str]]) -> Iterator[str]:
    """
    Yield one line for each distinct text, after the names of the shops that have it.

    :param texts: the texts of each shop.  Texts that differ only in the shop's name
        count as one.
    """
    groups = defaultdict[str, dict[str, str]](dict)
    pairs = [(shop, text) for shop, own in texts.items() for text in own]
    counts = Counter(text for _, text in pairs)
    for shop, text in pairs:
        groups[text if counts[text] > 1 else _for_any_shop(text, shop)][shop] = text
    for common, by_shop in [*groups.items()][: link_table.SHOWN_MAX]:
        first, *others = by_shop.values()
        text = first if all(one == first for one in others) else common
        # An operator copies a command as it stands, and no shell expands ``SHOP``.
        names = " ".join(by_shop) if len(by_shop) <= NAMES_MAX else "NAME..."
        text = text.replace(f"kvs link set {SHOP} ", f"kvs link set {names} ")
        yield f"{shop_names([*by_shop])}: {one_line(text)}"
    if (hidden := len(groups) - link_table.SHOWN_MAX) > 0:
        yield f"and {counted(hidden, 'more line')}; --json has all"


def _for_any_shop(text: str, shop: str) -> str:
    """Replace the shop's name in a text by ``SHOP``, wherever it is a whole word."""
    return re.sub(r"[\w.@-]+", lambda word: SHOP if word[0] == shop else word[0], text)


def shop_names(names: Sequence[str]) -> str:
    """Return some names, or the first few and the number of the others."""
    more = f" and {len(names) - NAMES_MAX:,} more" * (len(names) > NAMES_MAX)
    return ", ".join(names[:NAMES_MAX]) + more
