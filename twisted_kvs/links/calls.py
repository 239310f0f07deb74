"""
What a link asks of its two ends, and their answers.

A rule is one mirrored prefix or moved list.  A held rule waits for an operator.

Calls and answers are also the JSON bodies of ``POST /v1/link``.  The two ends may run
different releases: add only fields with defaults, and change none.  Unknown fields are
ignored.
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Generic, Literal, Protocol, TypeAlias, TypeVar

from msgspec import Meta, Raw, Struct

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import RULES_MAX, Rule, RuleKind

Answer = TypeVar("Answer")
State: TypeAlias = Literal["live", "behind", "cut", "held"]
"""The state of a link or rule, from the best to the worst: up to date, behind, cut off
from head office, or waiting for an operator."""
Choice: TypeAlias = Literal["continue", "fill"]
"""How an operator resumes a held rule."""
Text: TypeAlias = Annotated[str, Meta(max_length=1000)]
Count: TypeAlias = Annotated[int, Meta(ge=0, lt=2**53)]
NAMES_MAX, ELEMENTS_MAX = 1000, 100
"""The limits for the names in one call, and for the elements in a batch of a queue."""


class Message(Struct, frozen=True, omit_defaults=True):
    """A part of a call or of an answer."""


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


class Batch(Message, frozen=True):
    """Describes some elements of a queue that move together."""

    id: Text = ""
    number: Count = 0
    total: Count = 0
    """How many elements this batch and all earlier ones have."""
    parent: Text = ""
    """The id of the batch before."""
    digests: Annotated[list[bytes], Meta(max_length=ELEMENTS_MAX)] = []
    """At the source, until the elements are removed: a hash of each element."""


class Offered(Message, frozen=True):
    """What the source of a queue has for its target."""

    waiting: int
    """The length of the list."""
    batch: Batch | None = None
    elements: list[bytes] = []
    is_repeat: bool = False
    """Whether the elements were offered before, so that a node may have them."""
    conflict: Batch | None = None
    """The source's last batch, if it differs from the target's last batch."""


class Hold(Message, frozen=True):
    """Why a rule waits for an operator, and what it would do when it goes on."""

    id: Text
    """Stays the same until the rule goes on."""
    counted_at: float = 0.0
    deletes: Count = 0
    """How many keys only the target has."""
    replaces: Count = 0
    """How many keys both ends have."""
    examples: Annotated[list[Text], Meta(max_length=10)] = []
    """The names of some keys that only the target has."""
    repeats: Count = 0
    """How many elements of the source's list may have arrived before."""
    lost: Count = 0
    """How many elements have left the source, and are missing at the target."""


class RuleStatus(Message, frozen=True):
    """The state and the backlog of one rule."""

    rule: Rule
    state: State
    reason: Text = ""
    waiting: Count = 0
    """The elements in the source's list, or the large values that are not copied."""
    hold: Hold | None = None


class Reported(Message, frozen=True):
    """The answer to ``Report``."""

    choices: dict[str, Choice] = {}
    """What operators have chosen, by the id of the hold."""
    token: str = ""
    """A renewed access token for the shop."""
    wait_s: float = 0.0
    """How long the rules must wait after an outage, as many shops reconnect at once."""


class Call(Message, Generic[Answer], frozen=True, tag_field="call", tag=str.lower):
    """A request to one end of a link."""


class Report(Call[Reported], frozen=True):
    """Store the status of the link, for operators."""

    release: Text
    every_s: Annotated[float, Meta(gt=0, le=3600)]
    """The longest time until the next ``Report``."""
    contact: float
    """When the shop has last reached head office, by the shop's clock; 0: never."""
    rules: Annotated[list[RuleStatus], Meta(max_length=RULES_MAX)]
    is_back: bool = False
    """Whether this is the first ``Report`` after an outage of the line."""


class RuleCall(Call[Answer], frozen=True):
    """A request about the keys of one rule."""

    rule: Rule
    allowed: ClassVar[tuple[RuleKind, ...]] = ("push",)
    """The kinds of rule for which head office answers this call."""


class Follow(RuleCall[Page], frozen=True):
    """Stream the changes of a mirror's source, or the names of a list that changes."""

    since: str = ""
    allowed = "pull", "push", "receive"


class ReadPart(RuleCall[Part | None], frozen=True):
    """Return items of a large value; None if the key no longer has such a value."""

    since: str
    change: Change
    cursor: str = "0"
    offset: Count = 0
    allowed = "pull", "push"


class FindMissing(RuleCall[Names], frozen=True):
    """Return the names without a value; fail if writes of ``since`` are missing."""

    since: str
    names: Annotated[list[str], Meta(max_length=NAMES_MAX)]
    allowed = "pull", "push"


class ListNames(RuleCall[Names], frozen=True):
    """Return the names at the target that follow the cursor ``after``."""

    after: str = ""


class Load(RuleCall[Stored], frozen=True):
    """Return the record of a mirror."""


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


class Offer(RuleCall[Offered], frozen=True):
    """Remove the elements that the target has, and return the next ones."""

    received: list[Batch]
    """The target's last batch; a partition may leave several."""
    id: Text
    """The id to use if the source begins a new batch."""
    count_max: Annotated[int, Meta(ge=1, le=ELEMENTS_MAX)] = ELEMENTS_MAX
    overrides: str | None = None
    """The id of a ``conflict`` that an operator has chosen to go on from."""
    allowed = ("receive",)


class LastReceived(RuleCall[list[Batch]], frozen=True):
    """Return the last batch of a queue's target."""

    allowed = ("send",)


class Accept(RuleCall[list[Batch]], frozen=True):
    """Add the elements of a batch that is next in order; return the last batch."""

    batch: Batch
    elements: Annotated[list[bytes], Meta(min_length=1, max_length=ELEMENTS_MAX)]
    needs_all: bool = False
    """Whether the target refuses while any of its members is away, since that member
    may have accepted the batch."""
    allowed = ("send",)


ANSWERS: dict[type, object] = {
    Report: Reported,
    Follow: Page,
    ReadPart: Part | None,
    FindMissing: Names,
    ListNames: Names,
    Load: Stored,
    Apply: Stored,
    Publish: None,
    Offer: Offered,
    LastReceived: list[Batch],
    Accept: list[Batch],
}
"""The type of the answer to each call."""


class Closed(KVSError):
    """The link has closed a feed itself."""

    code = "closed"


class Feed(Protocol):
    """The stream of ``Page`` messages that answers ``Follow``."""

    async def next(self, wait_s: float | None = None) -> Page | None:
        """Return the next changes, or None after ``wait_s``; raise if the feed ends."""

    def close(self) -> None:
        """Stop following; ``next`` then raises ``Closed``."""


class End(Protocol):
    """One end of a link.  Its methods fail only with a ``KVSError``."""

    async def ask(self, call: Call[Answer]) -> Answer:
        """Return the answer to any call but ``Follow``."""

    async def follow(self, call: Follow) -> Feed:
        """Open the change feed of a rule."""
