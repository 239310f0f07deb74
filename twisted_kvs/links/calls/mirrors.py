"""The calls that copy the keys of a mirror."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Raw

from .base import Count, Message, RuleCall

NAMES_MAX = 1000
"""The limit for the names in one call."""


class Change(Message, frozen=True):
    """The state of one key at the source."""

    name: str
    """What follows the prefix, percent-encoded."""
    write: Raw = Raw()
    """The value's fields, as in a line of a bulk load; empty for a deleted key."""
    is_large: bool = False
    """Whether ``write`` lacks the items; fetch them with ``ReadPart``."""


class Page(Message, frozen=True, eq=False, weakref=True):
    """The changes in the source's change feed up to one checkpoint."""

    changes: list[Change]
    checkpoint: str
    live: bool
    """Whether the feed has caught up with the source."""
    reset: bool = False
    """Whether the feed starts over with all keys; the keys that it omits are gone."""
    read_at: float = 0.0
    """In a stream from head office: when it has read the page, by its monotonic
    clock."""


class Progress(Message, frozen=True):
    """The progress record of a mirror, stored at its target."""

    id: str = ""
    """Random, so that the records of two sides of a partition differ."""
    since: str = ""
    """The checkpoint of the source that the target has reached."""
    large: dict[str, Change] = {}
    """The large values that are still to be copied, by name."""
    sweep: str | None = None
    """After a reset of the feed: the cursor from which the target's keys must still be
    checked for existence at the source.  None if no such check is pending."""


class Stored(Message, frozen=True):
    """The record of a mirror with its ETag; a partition may leave several records."""

    records: list[Progress]
    etag: str


class Part(Message, frozen=True):
    """Some items of a large value."""

    changes: list[Change]
    cursor: str
    """Where the next part begins; ``0`` after the last."""
    offset: int
    """How many items this part and the earlier ones have."""
    etag: str = ""
    """The key's ETag; empty if the key has changed while this part was read."""


class Names(Message, frozen=True):
    """Some names of a listing, and the cursor at which the listing continues."""

    names: list[str]
    next: str | None = None


class Follow(RuleCall[Page], frozen=True):
    """Stream the changes of a mirror's source, or the names of a list that changes."""

    since: str = ""
    allowed = "pull", "push", "receive"
    is_repeatable = True


class ReadPart(RuleCall[Part | None], frozen=True):
    """Return items of a large value; None if the key no longer has such a value."""

    since: str
    change: Change
    cursor: str = "0"
    offset: Count = 0
    allowed = "pull", "push"
    is_repeatable = True


class FindMissing(RuleCall[Names], frozen=True):
    """Return the names without a value; fail if writes of ``since`` are missing."""

    since: str
    names: Annotated[list[str], Meta(max_length=NAMES_MAX)]
    allowed = "pull", "push"
    is_repeatable = True


class ListNames(RuleCall[Names], frozen=True):
    """Return the names at the target that follow the cursor ``after``."""

    after: str = ""
    is_repeatable = True


class Load(RuleCall[Stored], frozen=True):
    """Return the record of a mirror."""

    is_repeatable = True


class Apply(RuleCall[Stored], frozen=True):
    """Write changes and replace the record; fail unless the record is ``stored``."""

    stored: Stored
    record: Progress
    changes: list[Change]
    is_part: bool = False
    """Whether the changes build a large value, which stays hidden until ``Publish``."""
    only_new: bool = False
    """Whether keys that have a value stay as they are."""


class Publish(RuleCall[None], frozen=True):
    """Give a large value its name; fail if the record has another ETag."""

    etag: str
    name: str
    only_new: bool = False


CALLS = Follow, ReadPart, FindMissing, ListNames, Load, Apply, Publish
