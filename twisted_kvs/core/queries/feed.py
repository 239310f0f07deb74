"""
The change feed: lets a reader keep a copy of the keys, and resume at any replica.

A reader of ``GET /v1/watch`` cannot resume at a position in a log: replicas get writes
in different orders, and keep no overwritten values.  So its checkpoint has a version
vector, ``done``.  Each answer, a page, has keys with writes above ``done``, each in its
current durable state.  A node keeps nothing for a reader that is away.

``done`` alone is not enough, because the current state may be newer::

    node 1 writes b = 1, node 2 writes b = 2.  Node 1 has both, node 3 only the first.
    A page at node 1 has room for one change:    done = {1: 1}, but it shows b = 2
    The reader moves to node 3, which has all of done and shows b = 1.

Node 3 would call the reader up to date, although the reader's copy differs from its
own.  So the checkpoint also has ``seen``, the version vector (VV) of the node that made
the page.  Node 3 ``lacks`` a write of ``seen``, and must pull it first.  If it cannot,
the page begins with ``reset``: the reader discards its copy, and gets all keys again.
So does a reader that may have missed deletes of which no record is left, or whose keys
``FLUSHDB`` has deleted.

A new feed also begins with a listing of all keys, in their order.  Then it scans the
changes again and again.  Each scan goes by actor and counter, up to the VV that the
node had when the scan began, so a busy writer cannot hold back the other changes.

Invariant: once ``done`` covers a change, the reader has been told a state of its key
that includes the change.  So when ``done`` covers VV, the copy of the reader is what
the node shows.

``Watches`` in ``requests/feed/watching.py`` creates a ``Feed`` for a request, and calls
``read`` for each page.  ``test_page_may_show_more_than_its_checkpoint`` in
``core/queries/test_feed.py`` plays the case.  All cases:
``docs/internals/protocol/requests.md``.

Rules: R15, roles; R26, feed; R28, lost writes; R35, databases and other keys;
R47, pages; R50, consumer groups; R65, clears.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from twisted_kvs.core.causality import Dot, VersionVector, join, leq, restrict
from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.crdt.sequences.consumer_groups import GROUP_ROW, count_groups
from twisted_kvs.core.keys.databases import (
    DATABASES,
    FIRST_PLAIN,
    encoded_key,
    in_all_databases,
    is_encoded,
    ranges_of,
)
from twisted_kvs.core.keys.rows import ROWS, head_of, is_internal, outside, rows_of
from twisted_kvs.core.keys.validation import NO_KEY
from twisted_kvs.core.pages.paths import is_named_by, is_page
from twisted_kvs.core.payload import Checkpoint
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.core.versions import (
    Load,
    Outlines,
    deciding_bytes,
    has_any_value,
    visible,
)

from .listing import PAGE_BYTES_MAX, READ_BYTES_MAX, answer_bytes, join_upto

EXAMINED_MAX = 500
"""Limit for the changes that one ``FeedPage`` examines.  Each of their keys is read by
itself, which takes 13 ms of CPU time in total for small values."""
SPARSE_FACTOR = 4
"""A ``FeedPage`` examines up to this many times ``EXAMINED_MAX`` changes if few of them
match the reader's prefix.  Otherwise a reader could not catch up while other clients
write many keys that it does not follow."""
_EVERY_PREFIX = "", *[encoded_key(database, b"") for database in range(DATABASES)]


class FeedPage(NamedTuple):
    """
    Changed keys, and the checkpoint after them.  The reader applies the keys once it
    has received the checkpoint, too.
    """

    reset: bool
    """Whether the reader must discard its copy of the keys before it applies this
    page."""
    keys: list[tuple[str, Outlines]]
    """The changed keys, each once with its siblings; a deleted key shows no value."""
    checkpoint: Checkpoint
    live: bool
    """Whether the reader has caught up with this node; otherwise more pages follow."""
    upto: VersionVector
    """For the reader's causal payload: covers every version examined and its past, also
    for keys without a value."""
    written_pages: Mapping[str, list[str]]
    """
    If the feed ``names_pages``: for each large collection, the internal keys of its
    written pages.  These are the pieces in which the store keeps its items, not pages
    of the feed.
    """


class FeedCursor(NamedTuple):
    """A cursor in the feed: the checkpoint, and the end of the current scan."""

    since: Checkpoint | None
    round: VersionVector | None
    """The vector up to which the current scan reports changes; None between scans."""


class _PageBuilder:
    """Collects the keys for one ``FeedPage``, up to a limit in bytes."""

    def __init__(self, bytes_max: int, load: Load) -> None:
        self._load = load
        self.keys: dict[str, Outlines] = {}
        self.written_pages: dict[str, list[str]] = {}
        self._free_bytes = bytes_max

    def add(self, key: str, siblings: Outlines, *, values: bool) -> bool:
        """
        Add a key; return False if there is no room.  The first key always fits.

        :param values: whether the key's values count towards the limit.
        """
        size = answer_bytes(key, siblings, self._load, values=values)
        if self.keys and size > self._free_bytes:
            return False
        self._free_bytes -= size
        self.keys[key] = siblings
        return True


class Feed:
    """One reader's cursor in the change feed of one node; reads it page by page."""

    def __init__(
        self,
        prefix: str,
        since: Checkpoint | None = None,
        *,
        values: bool = True,
        hidden: bool = False,
        lists: bool = True,
        everywhere: bool = False,
        names_pages: bool = False,
        bytes_max: int = PAGE_BYTES_MAX,
        examined_max: int = EXAMINED_MAX,
    ) -> None:
        """
        :param prefix: only keys that begin with this are reported; a prefix that begins
            with the number of a Redis database stands for names in that database.
        :param since: None: report everything.  To report future changes only, begin
            where ``done`` and ``seen`` are the durable version vector.
        :param values: False: the reader needs no values, so they stay unread.
        :param hidden: whether the listing also has keys whose values have lost to a
            concurrent delete.
        :param lists: whether the feed may begin with a listing of all keys.  If False,
            the reader keeps no copy of the keys, and is never reset.
        :param everywhere: whether the prefix stands for names in all databases.
        :param names_pages: whether to report each written page of a large collection,
            and not only its key.
        :param bytes_max: limit for the keys and values of a page; a larger value comes
            alone.
        :param examined_max: limit for the changes that a page examines, > 0; see
            ``SPARSE_FACTOR``.
        """
        self.prefix = prefix
        self.prefixes = in_all_databases(prefix) if everywhere else ranges_of(prefix)
        """The prefixes of the stored keys that this feed reports, in key order."""
        self._first_key = "" if everywhere and not prefix else FIRST_PLAIN
        """The first key that an empty prefix matches.  It excludes the keys that only
        Redis clients can name, unless the feed has all databases."""
        self._database_prefixes = tuple(filter(is_encoded, self.prefixes))
        self._since = since
        self._values = values
        self._lists_hidden = hidden
        self._keeps_copy = lists
        self._names_pages = names_pages
        self._bytes_max = bytes_max
        self._examined_max = examined_max
        self._scan_end: VersionVector | None = None

    def lacks(self, vv: VersionVector) -> bool:
        """
        Return whether a node with the version vector ``vv`` lacks writes that the
        feed's reader may have received elsewhere.

        Pull these writes before you call ``read``; otherwise its result begins with
        ``reset``.
        """
        return self._since is not None and not leq(self._since.seen, vv)

    def notice_cuts(self, cuts: VersionVector) -> None:
        """Start over if the reader has received writes that were just given up."""
        if self._since is not None and _is_beyond(self._since, cuts):
            self._since = self._scan_end = None

    def continues(self, antichains: PendingSiblings, durable: Frontier) -> bool:
        """Return whether this node can report all changes since the checkpoint."""
        since = self._since
        if since is None or self.lacks(durable.vv):
            return False
        prefixes = self.prefixes if self._first_key else _EVERY_PREFIX
        is_flushed = antichains.clears.has_flushed(prefixes, since.done)
        return leq(durable.horizon, since.done) and not is_flushed

    @property
    def checkpoint(self) -> Checkpoint | None:
        """
        The checkpoint after the last page that was read; before the first page, the
        checkpoint that the feed began with, or None.
        """
        return self._since

    @property
    def place(self) -> FeedCursor:
        """
        The feed's current cursor.  Feeds with equal cursors read equal results at the
        same moment, so their readers can share one result.
        """
        return FeedCursor(self._since, self._scan_end)

    def jump_to(self, place: FeedCursor) -> None:
        """
        Move to the cursor of another feed, after this feed's reader was sent the last
        page of that feed.
        """
        self._since, self._scan_end = place

    def is_live(self, vv: VersionVector) -> bool:
        """Return whether the reader has caught up with a node that has ``vv``."""
        since = self._since
        return since is not None and since.after is None and leq(vv, since.done)

    def skip(self, vv: VersionVector) -> None:
        """
        Advance the checkpoint to ``vv`` without reading a page, because no key of this
        feed has changed until then.  Call this only while the reader has caught up.
        """
        assert self._since is not None and self._since.after is None
        self._since = self._since._replace(done=vv, seen=vv)
        self._scan_end = None

    def read(self, antichains: PendingSiblings, durable: Frontier) -> FeedPage:
        """
        Return the next page, read at one instant.  Call this only at a replica that has
        caught up.
        """
        vv, since = durable.vv, self._since
        # A reader below ``Frontier.horizon`` may have missed compacted deletes, and
        # starts over.
        if (
            since is None
            or self.lacks(vv)
            or (self._keeps_copy and not self.continues(antichains, durable))
        ):
            reset, since = self._keeps_copy, Checkpoint(self.prefix, vv, vv)
            since = since._replace(after="") if reset else since
            self._scan_end = None
        else:
            reset, since = False, since._replace(seen=vv)
        page = _PageBuilder(self._bytes_max, antichains.values.load)
        if since.after is None:
            since = since._replace(done=self._report(antichains, since.done, vv, page))
            upto = join_upto(page.keys.values())
        else:
            after, upto = self._list(antichains, since.after, page)
            since = since._replace(after=after)
        is_caught_up = since.after is None and leq(vv, since.done)
        if is_caught_up:
            # Give the same vectors to all readers that have received everything.
            since = since._replace(done=vv, seen=vv)
        self._since = since
        keys, upto = list(page.keys.items()), join(upto, antichains.clears.upto)
        return FeedPage(reset, keys, since, is_caught_up, upto, page.written_pages)

    def _list(
        self, antichains: PendingSiblings, after: str, page: _PageBuilder
    ) -> tuple[str | None, VersionVector]:
        """
        Fill a page from the initial listing of all keys.  Return the last key, None at
        the end; and the version vector of what was read.
        """
        all_read: list[Outlines] = []
        load, loaded_bytes = antichains.values.load, 0
        for key, siblings in self._keys_after(antichains, after):
            if len(all_read) == self._examined_max or loaded_bytes > READ_BYTES_MAX:
                return after, join_upto(all_read)
            loaded_bytes += deciding_bytes(siblings)
            # Skip a deleted key: the reader has no copy of it.
            is_listed = (
                has_any_value(siblings)
                if self._lists_hidden
                else visible(siblings, load=load)
            )
            if is_listed and not page.add(key, siblings, values=self._values):
                return after, join_upto(all_read)
            all_read.append(siblings)
            after = key
        return None, join_upto(all_read)

    def _keys_after(
        self, antichains: PendingSiblings, after: str
    ) -> Iterator[tuple[str, Outlines]]:
        list_from = antichains.lister(values=self._values)
        for prefix in self.prefixes:
            first = max(prefix or self._first_key, after + "\0")
            for key, siblings in list_from(outside(first)):
                if not key.startswith(prefix):
                    break
                yield key, siblings

    def _report(
        self,
        antichains: PendingSiblings,
        done: VersionVector,
        vv: VersionVector,
        page: _PageBuilder,
    ) -> VersionVector:
        """Fill a page with the keys of the next changes; return the new ``done``."""
        if self._scan_end is None:
            self._scan_end = vv
        upto = self._scan_end
        for _ in range(SPARSE_FACTOR):
            changes, last = antichains.changed(
                done, upto, examined_max=self._examined_max
            )
            previous: Dot | None = None
            for dot, stored in changes:
                key = head_of(stored) if stored.startswith(ROWS) else stored
                prefixes = (
                    self.prefixes if key >= self._first_key else self._database_prefixes
                )
                wanted = key.startswith(prefixes)
                wanted = wanted and key != NO_KEY and not is_internal(key)
                names_page = (
                    wanted and self._names_pages and _is_page(stored, antichains)
                )
                wanted = wanted and key not in page.keys
                if wanted and key != stored and not names_page:
                    wanted = self._is_changed_by(
                        stored, dot, antichains.durable(key), antichains.values.load
                    )
                # Values count even if the reader does not want them: events may
                # need them.
                if wanted and not page.add(key, antichains.durable(key), values=True):
                    return (
                        done if previous is None else join(done, until(upto, previous))
                    )
                if names_page:
                    page.written_pages.setdefault(key, []).append(stored)
                previous = dot
            if last is None:
                self._scan_end = None
                return join(done, upto)
            done = join(done, until(upto, last))
            if len(page.keys) * SPARSE_FACTOR > self._examined_max:
                break
        return done

    def _is_changed_by(self, row: str, dot: Dot, heads: Outlines, load: Load) -> bool:
        """
        Whether the write of a row, an internal key with a part of a large value, may
        change that value although no write of the value's own key (its head) follows.
        """
        # A page of a collection may arrive after another actor's head has replaced the
        # head that was written with it.
        if any(is_paged(head.value) and head.actor != dot[0] for head in heads):
            return True
        # A new consumer, a claim or an acknowledgement may write only rows.
        return (
            self._keeps_copy
            and row.startswith(rows_of(head_of(row)) + GROUP_ROW)
            and any(count_groups(load(head).value) for head in heads)
        )


def _is_page(stored: str, antichains: PendingSiblings) -> bool:
    """
    Whether a key is a page of a collection whose items may have changed.

    A deleted page counts only if the sweeper has sealed it because it was empty: a
    reader that was away has missed the write that emptied it.  It does not count if its
    items have moved to pages below it, or its whole tree is gone.
    """
    if not is_page(stored):
        return False
    if _has_value(stored, antichains):
        return True
    heads = [one for one in antichains.durable(head_of(stored)) if is_paged(one.value)]
    if not is_named_by(stored, [antichains.values.load(one).value for one in heads]):
        return False
    below = antichains.durable_rows.listed(stored, stored)
    return not any(_has_value(row, antichains) for row in below)


def _has_value(stored: str, antichains: PendingSiblings) -> bool:
    return any(one.value for one in antichains.durable(stored))


def for_reader(checkpoint: Checkpoint, durable: Frontier) -> Checkpoint:
    """
    Return a checkpoint to send to the reader: without the writes that were given up.
    So if a checkpoint names such a write, its reader has really received the
    write.
    """
    return checkpoint.convert(lambda vector: below(vector, durable.cuts))


def from_reader(checkpoint: Checkpoint, durable: Frontier) -> Checkpoint | None:
    """
    Return a reader's checkpoint for use at this node: extended over the writes that
    were given up as lost, so that the feed does not wait for them.

    :returns: None if the reader must start over: it has received writes that were given
        up.
    """
    cuts, vv = durable.cuts, durable.vv
    if _is_beyond(checkpoint, cuts):
        return None

    def extend(vector: VersionVector) -> VersionVector:
        passed = [actor for actor, cut in cuts.items() if vector.get(actor, 0) >= cut]
        return join(vector, restrict(vv, passed))

    return checkpoint.convert(extend)


def _is_beyond(checkpoint: Checkpoint, cuts: VersionVector) -> bool:
    return any(checkpoint.seen.get(actor, 0) > cut for actor, cut in cuts.items())


def until(vector: VersionVector, last: Dot) -> VersionVector:
    """
    Return the part of a version vector up to the dot ``last``, in the order of actor,
    then counter.
    """
    return {a: n for a, n in vector.items() if a < last[0]} | dict([last])
