"""The bodies of the requests by which an operator changes and removes links."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from twisted_kvs.core.keys.link_rules import RULES_MAX, Rule

CA_CHARACTERS_MAX = 32 * 1024
"""About twenty certificates.  They travel in one answer, also on the slowest line."""
_Rules = Annotated[list[Rule], Meta(max_length=RULES_MAX)]


class _OfLinks(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    links: list[str] = []
    """The names of some shops."""
    all: bool = False
    """Whether the request is for all shops instead."""
    dry_run: bool = False
    """Whether to answer only what would change."""


class LinkChange(_OfLinks, frozen=True):
    """The body of ``POST /kvs/links/set``; a missing field changes nothing."""

    add: _Rules = []
    """A rule replaces the one of its kind that has the same name in the shop."""
    drop: _Rules = []
    quota: Annotated[int, Meta(ge=0, lt=2**53)] | None = None
    """In bytes; 0 removes the quota."""
    paused: bool | None = None
    office: Annotated[list[str], Meta(max_length=100)] = []
    """The URLs of head office."""
    ca: Annotated[str, Meta(max_length=CA_CHARACTERS_MAX)] = ""
    """The certificates that the shops are to trust, as PEM."""
    keep: Literal["shop", "office"] | None = None
    """
    If a shop's rules, addresses or CA differ from what head office has stored for it:
    which of the two versions stays.
    """


class LinkRemoval(_OfLinks, frozen=True):
    """The body of ``POST /kvs/links/remove``."""

    delete_keys: bool = False
    """Whether to delete what the shops have pushed, and the lists that they receive."""


class ChangedLink(Struct, frozen=True):
    """What a request has changed for one shop."""

    name: str
    changes: list[str]
    """One line each, such as ``add pull offer:``."""
    warnings: list[str]
    """Why the shop will not apply all of these changes, as far as head office knows."""


class ChangedLinks(Struct, frozen=True, kw_only=True):
    """The answer to both requests; it has each shop that was asked for."""

    result: Literal["success"] = "success"
    links: list[ChangedLink]
    for_all: list[str] = []
    """What is set for all shops after the request, also for those that open later."""
    deleted_keys: int = 0
    has_more: bool = False
    """Whether keys are left to delete, so that the request must be sent again."""
