"""
The pause that a restore puts on the rules of links, as a cluster stores it.

A link copies keys and moves list elements between a shop and its head office, by rules.
While a backup is imported, a rule must not run: the import could replace a list to
which the link has just moved new orders.  ``links/restores/restore.py`` has that case,
and begins and ends the pause.

The pause is one key, so it outlasts restarts, and each node sees it.  A write of a link
checks that key atomically with the write (``links/ends/pauses.py``).  The key lists
scopes.  A scope is a database with a list or prefix, and pauses the rules that use it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec

from twisted_kvs.core.keys.link_rules import PARTS, RECORDS, Rule

PAUSE = f"{RECORDS}pause"
CHECK = f"{RECORDS}check"
"""
This key gets a new value when a pause ends.  Each link then compares the keys at its
two ends, and repairs what differs.
"""
_TRANSIENT_KINDS = (
    *("report", "streams", "count", "preview", "resume"),
    *("cluster", "upload", "piece"),
)
TRANSIENT = PARTS, PAUSE, CHECK, *(f"{RECORDS}{one}:" for one in _TRANSIENT_KINDS)
"""
The prefixes of the keys that a backup does not bring back.  An old report would show a
wrong status.  An old decision of an operator would resume a held rule that no operator
has looked at.  A copied identity of a cluster would hide that two shops use one file.
The transfers of large values (parts and uploads) begin anew.
"""
ALL_RULES = "*"
"""The scope that pauses all rules, for a restore that writes the state of links."""
SCOPES_MAX = 100
"""A restore with more scopes pauses all rules: each call of a link reads the pause."""


def scope_of(db: int, name: bytes) -> str:
    """Return the scope of the rules that have this list or prefix in this cluster."""
    return f"{db}/{name.decode()}"


class Pause(NamedTuple):
    """The paused rules; an example is ``{"0/shop7:jobs": "5f0c2a9e"}``."""

    restores: Mapping[str, str]
    """For each scope, the id of the restore that has last begun to write it."""

    @classmethod
    def decode(cls, value: bytes | None) -> Pause:
        with suppress(msgspec.DecodeError):  # Without links, clients may write the key.
            return cls(msgspec.json.decode(value or b"{}", type=dict[str, str]))
        return cls({})

    def encode(self) -> bytes | None:
        """Return the value of the key; None if no rule is paused."""
        return msgspec.json.encode(self.restores) if self.restores else None

    def reason(self, shop: str, rule: Rule) -> str:
        """
        Return why a rule is paused; empty if it is not.

        :param shop: the name of the shop if this cluster is its head office.
        """
        if self.restores.keys().isdisjoint(
            (ALL_RULES, scope_of(rule.db, rule.name_at(shop)))
        ):
            return ""
        return (
            f"paused until an import {'at head office' if shop else 'in the shop'} has "
            "finished; if it has broken off, run it again there, or give it up with: "
            "kvs link unpause"
        )

    def begun(self, restore: str, scopes: Collection[str]) -> Pause:
        """Return the pause after a restore has taken over these scopes."""
        if ALL_RULES in scopes or self.restores.get(ALL_RULES) == restore:
            return Pause({ALL_RULES: restore})
        restores = {**self.restores, **dict.fromkeys(scopes, restore)}
        if len(restores) > SCOPES_MAX:
            return Pause({ALL_RULES: self.restores.get(ALL_RULES, restore)})
        return Pause(restores)

    def finished(self, restore: str) -> Pause:
        """Return the pause without the scopes of a restore."""
        return Pause({k: one for k, one in self.restores.items() if one != restore})
