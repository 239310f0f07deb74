"""
The feed: which keys have changed since a reader was last told (R26).

The server keeps nothing for a reader that is away.  Each page shows the *current*
durable state, and its checkpoint says what the reader has received with it.  Any node
that covers the checkpoint can continue from there.

A feed begins with a listing of all keys, in their order.  Then come *rounds*: each one
reports the keys of all changes up to the VV that the node had when the round began, in
the order of dots.

Invariant: once ``done`` covers a change, the reader has been told a state of its key
that includes the change.  So when ``done`` covers VV, the copy of the reader is what
the node shows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from twisted_kvs.core.causality import Dot, VersionVector, join, leq, restrict
from twisted_kvs.core.databases import (
    FIRST_PLAIN,
    in_all_databases,
    is_marked,
    ranges_of,
)
from twisted_kvs.core.keys import NO_KEY
from twisted_kvs.core.payload import Checkpoint
from twisted_kvs.core.replica.cuts import below
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import Antichain, has_any_value, visible

from .listing import PAGE_BYTES_MAX, answer_bytes, join_upto

EXAMINED_MAX = 500
"""Limit for the changes that one page examines.  Each of their keys is read by itself,
which takes 13 ms of CPU time for small values."""
FRUITLESS_MAX = 4
"""A page examines up to so many times more changes if it finds few keys.  Otherwise a
reader could not catch up while others write many keys that it does not follow."""


class FeedPage(NamedTuple):
    """Keys for a reader, which apply them when it has received the checkpoint, too."""

    reset: bool
    """Whether the reader must first discard its copy."""
    keys: list[tuple[str, Antichain]]
    """Each key once, with its siblings; a deleted one shows no value."""
    checkpoint: Checkpoint
    live: bool
    """Whether the copy is now what this node shows; otherwise more pages follow."""
    upto: VersionVector
    """The join of ``upto`` of everything examined, also of keys without a value."""


class Place(NamedTuple):
    """How far a feed has come."""

    since: Checkpoint | None
    round: VersionVector | None
    """The end of the round that is under way."""


class _Page:
    """The keys of a page, until it is full."""

    def __init__(self, bytes_max: int) -> None:
        self.keys: dict[str, Antichain] = {}
        self._room = bytes_max

    def add(self, key: str, siblings: Antichain, *, values: bool) -> bool:
        """Add a key, with or without values; return False if there is no room."""
        size = answer_bytes(key, siblings, values=values)
        if self.keys and size > self._room:
            return False
        self._room -= size
        self.keys[key] = siblings
        return True


class Feed:
    """The place of one reader in the feed of one node."""

    def __init__(
        self,
        prefix: str,
        since: Checkpoint | None = None,
        *,
        values: bool = True,
        hidden: bool = False,
        lists: bool = True,
        everywhere: bool = False,
        bytes_max: int = PAGE_BYTES_MAX,
        examined_max: int = EXAMINED_MAX,
    ) -> None:
        """
        :param prefix: only keys that begin with this are reported; a marked one stands
            for the names of its database.
        :param since: None: report everything.  To report future changes only, begin
            where ``done`` and ``seen`` are the durable VV.
        :param values: False: the reader needs none, so ``UNREAD`` may take their place.
        :param hidden: whether the listing has keys whose values a deletion hides.
        :param lists: False: the reader keeps no copy, so it is never reset.
        :param everywhere: whether the prefix stands for names in all databases (R35).
        :param bytes_max: limit for the keys and values of a page; a larger value comes
            alone.
        :param examined_max: limit for the changes that a page examines, > 0; see
            ``FRUITLESS_MAX``.
        """
        self.prefix = prefix
        self.prefixes = in_all_databases(prefix) if everywhere else ranges_of(prefix)
        """Those of the stored keys, in their order."""
        self._least = "" if everywhere and not prefix else FIRST_PLAIN
        """Where the empty prefix begins."""
        self._marked = tuple(filter(is_marked, self.prefixes))
        self._since = since
        self._values = values
        self._listed = has_any_value if hidden else visible
        self._lists = lists
        self._bytes_max = bytes_max
        self._examined_max = examined_max
        self._round: VersionVector | None = None
        """The end of the round that is under way."""

    def lacks(self, vv: VersionVector) -> bool:
        """
        Return whether a node lacks writes that the reader may have received.

        Pull them before you read a page, because otherwise it begins with ``reset``.
        """
        return self._since is not None and not leq(self._since.seen, vv)

    @property
    def checkpoint(self) -> Checkpoint | None:
        """What the reader has received; None before the first page."""
        return self._since

    @property
    def place(self) -> Place:
        """Where it is; pages read at the same moment from the same place are equal."""
        return Place(self._since, self._round)

    def go_on(self, place: Place) -> None:
        """Continue where another feed has ended that began at the same place."""
        self._since, self._round = place

    def is_live(self, vv: VersionVector) -> bool:
        """Return whether the copy of the reader is what a node with this VV shows."""
        since = self._since
        return since is not None and since.after is None and leq(vv, since.done)

    def skip(self, vv: VersionVector) -> None:
        """
        Go on to a later VV, because no key of the feed has changed until then.

        Only while the feed is live.
        """
        assert self._since is not None and self._since.after is None
        self._since = self._since._replace(done=vv, seen=vv)
        self._round = None

    def read(self, antichains: PendingSiblings, durable: Frontier) -> FeedPage:
        """
        Return the next page, read in this turn.  Ask only a replica that serves (R15).

        :param antichains: the keys of the replica.
        :param durable: its durable vectors.
        """
        vv, since = durable.vv, self._since
        # Above the horizon all deletions are known.
        if (
            since is None
            or self.lacks(vv)
            or (self._lists and not leq(durable.horizon, since.done))
        ):
            reset, since = self._lists, Checkpoint(self.prefix, vv, vv)
            since = since._replace(after="") if reset else since
            self._round = None
        else:
            reset, since = False, since._replace(seen=vv)
        page = _Page(self._bytes_max)
        if since.after is None:
            since = since._replace(done=self._report(antichains, since.done, vv, page))
            upto = join_upto(page.keys.values())
        else:
            after, upto = self._list(antichains, since.after, page)
            since = since._replace(after=after)
        live = since.after is None and leq(vv, since.done)
        if live:
            # The same vectors for all readers that have received everything.
            since = since._replace(done=vv, seen=vv)
        self._since = since
        return FeedPage(reset, list(page.keys.items()), since, live, upto)

    def _list(
        self, antichains: PendingSiblings, after: str, page: _Page
    ) -> tuple[str | None, VersionVector]:
        """Add the next keys of the listing; return the last one and what was read."""
        antichains_read: list[Antichain] = []
        for key, siblings in self._following(antichains, after):
            if len(antichains_read) == self._examined_max or (
                # The reader has no copy of a deleted key.
                self._listed(siblings)
                and not page.add(key, siblings, values=self._values)
            ):
                return after, join_upto(antichains_read)
            antichains_read.append(siblings)
            after = key
        return None, join_upto(antichains_read)

    def _following(
        self, antichains: PendingSiblings, after: str
    ) -> Iterator[tuple[str, Antichain]]:
        listed = antichains.lister(values=self._values)
        for prefix in self.prefixes:
            for key, siblings in listed(max(prefix or self._least, after + "\0")):
                if not key.startswith(prefix):
                    break
                yield key, siblings

    def _report(
        self,
        antichains: PendingSiblings,
        done: VersionVector,
        vv: VersionVector,
        page: _Page,
    ) -> VersionVector:
        """Add the keys of the next changes of the round; return what is done then."""
        if self._round is None:
            self._round = vv
        upto = self._round
        for _ in range(FRUITLESS_MAX):
            changes, last = antichains.changed(
                done, upto, examined_max=self._examined_max
            )
            before: Dot | None = None
            for dot, key in changes:
                prefixes = self.prefixes if key >= self._least else self._marked
                wanted = key.startswith(prefixes) and key not in page.keys
                wanted = wanted and key != NO_KEY
                # Values count even if the reader does not want them: they are read.
                if wanted and not page.add(key, antichains.durable(key), values=True):
                    return done if before is None else join(done, until(upto, before))
                before = dot
            if last is None:
                self._round = None
                return join(done, upto)
            done = join(done, until(upto, last))
            if len(page.keys) * FRUITLESS_MAX > self._examined_max:
                break
        return done


def for_reader(checkpoint: Checkpoint, durable: Frontier) -> Checkpoint:
    """
    Return a checkpoint as it leaves a node: it names no write that was given up (R28).

    A reader that names one has received it from a node that had it.
    """
    return checkpoint.convert(lambda vector: below(vector, durable.cuts))


def from_reader(checkpoint: Checkpoint, durable: Frontier) -> Checkpoint | None:
    """
    Return the checkpoint of a reader that continues at a node.

    :returns: None if it must begin anew: it has received writes that were given up.
    """
    cuts, vv = durable.cuts, durable.vv
    if any(checkpoint.seen.get(actor, 0) > cut for actor, cut in cuts.items()):
        return None

    def whole(vector: VersionVector) -> VersionVector:
        passed = [actor for actor, cut in cuts.items() if vector.get(actor, 0) >= cut]
        return join(vector, restrict(vv, passed))

    return checkpoint.convert(whole)


def until(vector: VersionVector, last: Dot) -> VersionVector:
    """Return the part of a vector up to a dot, in the order of dots."""
    return {a: n for a, n in vector.items() if a < last[0]} | dict([last])
