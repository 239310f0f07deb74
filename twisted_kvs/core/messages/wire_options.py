"""
The options of a request as they travel between nodes: one flat map, without defaults.

Nodes of all releases read this form, so its names must stay.  ``options.py`` says what
each field means; only the limits for what a peer may send are here.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from twisted_kvs.core.causality import Dot, Name
from twisted_kvs.core.formats.wire import SiteName, WireVector

from .options import (
    Attempt,
    OwnerOptions,
    Placement,
    ReadOptions,
    Repeat,
    RequestOptions,
)
from .quotas import Quota, UsageQuestion
from .requests import (
    ALL_KEYS,
    EVERYTHING,
    REQUEST_ID_MAX,
    Hidden,
    Selection,
    Step,
    WatchOptions,
)

_Seconds = Annotated[float, msgspec.Meta(ge=0)]


class WireOptions(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """A node refuses a forwarded request with an option that it does not know."""

    id: Annotated[str, msgspec.Meta(max_length=REQUEST_ID_MAX)] = ""
    copies: Annotated[int, msgspec.Meta(ge=1)] = 1
    unless: tuple[str, ...] = ()
    tried: tuple[Name, ...] = ()
    selection: Selection = ALL_KEYS
    following: WatchOptions = EVERYTHING
    dot: Dot | None = None
    max_staleness_s: _Seconds | None = None
    hidden: dict[str, tuple[Hidden, ...]] | None = None
    bare: bool = False
    steps: tuple[Step, ...] = ()
    decided: bool = False
    once: bool = False
    ordered: bool = False
    skipped: tuple[Name, ...] = ()
    patient: bool = False
    repeats_after_s: _Seconds | None = None
    fetch_s: _Seconds | None = None
    site: SiteName = ""
    origin: Name | None = None
    majority: bool = False
    is_owner: bool = False
    leaves_room: bool = msgspec.field(default=False, name="for_mirror")
    asks_room: bool = False
    quota: Quota | None = None
    asks_usage: UsageQuestion | None = None
    early: WireVector | None = None
    repeat: Repeat | None = None
    unfinished: tuple[int, ...] = ()


NO_WIRE_OPTIONS = WireOptions()


def to_wire(options: RequestOptions) -> WireOptions:
    """Return the options in the form in which they are sent."""
    read, placement = options.read, options.placement
    attempt, owner = options.attempt, options.owner
    return WireOptions(
        id=options.id,
        copies=options.copies,
        max_staleness_s=options.max_staleness_s,
        hidden=options.hidden,
        steps=options.steps,
        origin=options.origin,
        early=options.early,
        unless=read.unless,
        selection=read.selection,
        following=read.following,
        dot=read.dot,
        bare=read.bare,
        ordered=placement.ordered,
        decided=placement.decided,
        site=placement.site,
        once=placement.once,
        majority=placement.majority,
        tried=attempt.tried,
        skipped=attempt.skipped,
        repeats_after_s=attempt.repeats_after_s,
        repeat=attempt.repeat,
        unfinished=attempt.unfinished,
        fetch_s=attempt.fetch_s,
        patient=attempt.patient,
        is_owner=owner.is_owner,
        leaves_room=owner.leaves_room,
        asks_room=owner.asks_room,
        quota=owner.quota,
        asks_usage=owner.asks_usage,
    )


def from_wire(wire: WireOptions) -> RequestOptions:
    """Return the options that a peer has sent, grouped by subject."""
    return RequestOptions(
        id=wire.id,
        copies=wire.copies,
        max_staleness_s=wire.max_staleness_s,
        hidden=wire.hidden,
        steps=wire.steps,
        origin=wire.origin,
        early=wire.early,
        read=ReadOptions(
            unless=wire.unless,
            selection=wire.selection,
            following=wire.following,
            dot=wire.dot,
            bare=wire.bare,
        ),
        placement=Placement(
            ordered=wire.ordered,
            decided=wire.decided,
            site=wire.site,
            once=wire.once,
            majority=wire.majority,
        ),
        attempt=Attempt(
            tried=wire.tried,
            skipped=wire.skipped,
            repeats_after_s=wire.repeats_after_s,
            repeat=wire.repeat,
            unfinished=wire.unfinished,
            fetch_s=wire.fetch_s,
            patient=wire.patient,
        ),
        owner=OwnerOptions(
            is_owner=wire.is_owner,
            leaves_room=wire.leaves_room,
            asks_room=wire.asks_room,
            quota=wire.quota,
            asks_usage=wire.asks_usage,
        ),
    )
