"""
Reads from this node's store beyond a single GET: listings and counts of keys, the
versions of a key, and read-only Redis commands.

Rules: R21, batches; R24, lists; R32, join; R42, sequences and rows; R47, pages;
R52, long steps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TypeVar, cast

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import TimeoutError as DeferredTimeoutError

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.collection_chunks import CollectionChunk, read_chunk
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.keyspace.keyspace import Keyspace, run_command
from twisted_kvs.commands.list_chunks import SequenceChunk, is_sequence, read_first
from twisted_kvs.commands.meter import RunLater
from twisted_kvs.commands.node_state.list_reads import made_by
from twisted_kvs.commands.node_state.step_context import (
    NO_POPS,
    READ_ONLY,
    NodeParts,
    StateReader,
    StepContext,
)
from twisted_kvs.commands.patches import changed_pages
from twisted_kvs.commands.replies import Reply
from twisted_kvs.commands.steps import run_steps
from twisted_kvs.core.causality import Dot, Name, covers, join, leq
from twisted_kvs.core.crdt.contents import has_field_ttls, has_rows, is_paged, kind_of
from twisted_kvs.core.crdt.field_ttls import key_expiry
from twisted_kvs.core.crdt.sequences.consumer_groups import count_groups
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import DiskFull, Overloaded, TooLarge, ValueDamaged
from twisted_kvs.core.keys.databases import in_words
from twisted_kvs.core.messages.requests import Hidden
from twisted_kvs.core.messages.results import (
    NEEDS_MORE_TIME,
    ChangedPages,
    Entry,
    FateName,
    Listed,
    Read,
    Rejected,
    Replied,
    Sibling,
    VersionsResult,
)
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.queries.listing import (
    KeyPage,
    find_names,
    find_page,
    join_upto,
    read_keys,
)
from twisted_kvs.core.replica.operations.hidden_siblings import hidden_versions
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import DAMAGED, VALUE_BYTES_MAX, merges, shown_bytes
from twisted_kvs.core.versions import (
    Antichain,
    Outline,
    Outlines,
    Version,
    competing,
    count_siblings,
    effective_ts,
    has_crdt,
    rank,
    siblings_etag,
    visible,
    winner,
)
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.execution.long_steps import LongStep, LongSteps
from twisted_kvs.requests.execution.slow_scripts import SlowScripts
from twisted_kvs.requests.execution.state_readers import (
    applied_state,
    durable_state,
    unchanged_state,
)
from twisted_kvs.requests.read_state import APPLIED, DURABLE, UNCHANGED, ReadState
from twisted_kvs.requests.request import SEVERAL_KEYS, TOO_BUSY, KeyRequest
from twisted_kvs.requests.site_rules import SiteRules
from twisted_kvs.requests.store_reads.counts import StoredCounts
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.turn_budget import TURN_BUDGET_S
from twisted_kvs.storage.committer import Committer

from .query_reads import QueryReads

_T = TypeVar("_T")


@define(eq=False, repr=False, slots=False)
class LocalQueries:
    """Lists keys and versions, and runs read-only steps, on this node's store."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _counts: StoredCounts
    _parts: NodeParts
    _may_block: Callable[[float], bool]
    _site_rules: SiteRules
    _long_steps: LongSteps
    _slow_scripts: SlowScripts

    def __attrs_post_init__(self) -> None:
        self._wall_us = self._runtime.wall_us
        replica = self._replica
        self._values = replica.antichains.values
        self._durable, self._applied = durable_state(replica), applied_state(replica)

    async def wait_for_turn(self, request: KeyRequest) -> None:
        """
        Wait until a turn of the reactor has time for a listing or for read-only steps.

        :raises Overloaded: if the request could not be answered in time any more.
        """
        runtime = self._runtime
        if runtime.turn.has_time():
            return
        # Allow some time even if the request has spent all its time waiting for missing
        # writes.
        limit_s = max(request.starts_by - runtime.now(), 2 * TURN_BUDGET_S)
        try:
            await runtime.turn.next_turn().addTimeout(limit_s, runtime.clock)
        except DeferredTimeoutError:
            raise Overloaded(TOO_BUSY) from None

    def query(self, request: KeyRequest, state: ReadState) -> Replied:
        """
        Run read-only Redis commands on a state of the store, and return their replies.

        The result ``needs_more_time`` if the request was forwarded with a short time
        limit and reads too much for it.

        :raises ValueDamaged: if a value is damaged here; another replica should be
            asked.
        :raises RunLater: if the commands must run again in a later turn.
        :raises RunLong: if ``query_long`` must run them.
        """
        replica, (vector, lamport) = self._replica, request.payload
        source = self._durable if state is DURABLE else self._reader_of(state)
        reads = QueryReads(source, request)

        def after_all(read: Callable[..., _T], *args: object) -> _T:
            nonlocal vector
            # Depend on all writes, since a search or count skips deleted keys unread.
            vector = join(vector, replica.durable.clock)
            return read(*args)

        reader = StateReader(
            siblings=reads.siblings,
            load=reads.load,
            values=source.values,
            listed=reads.listed,
            search=partial(after_all, source.search),
            unstored_keys=partial(after_all, source.unstored_keys),
            prepare=source.prepare,
            rows=source.rows,
            has_all=self._durable.has_all,
        )
        context = self._step_context(reader, request)
        try:
            replies, _ = run_steps(
                request.options.steps,
                context,
                self._runtime.turn.piece(),
                is_alone=self._long_steps.may_become_long(request),
            )
            if state is APPLIED:
                # Keep uncommitted writes out of the payload: they may yet be lost.
                applied_vv = replica.applied_vv
                return Replied(
                    replies=replies,
                    payload=request.payload,
                    fresh=leq(vector, applied_vv) and not context.lacks_rows,
                    list_reads=made_by(context.list_reads),
                    early=applied_vv,
                )
            upto = join_upto([*reads.cached.values(), *reads.examined])
            if request.is_barrier:
                upto = replica.durable.closed  # A barrier returns this node's vector.
        except RunLater:
            if state is not DURABLE or reads.left_us >= 0:
                raise
            # Ask for more time, with a payload that has this node's state.  The replica
            # that runs the next try then shows at least that state.
            replies, upto = NEEDS_MORE_TIME, replica.durable.closed
        seen = replica.seen((), Payload(join(vector, upto), lamport))
        lacks_rows = context.lacks_rows or self._lacks_pages(reads.cached.values())
        fresh = not (replica.lacks(request.key, vector) or lacks_rows)
        made = made_by(context.list_reads)
        return Replied(replies=replies, payload=seen, fresh=fresh, list_reads=made)

    def _reader_of(self, state: ReadState) -> StateReader:
        if state is UNCHANGED:
            return unchanged_state(self._replica)
        return self._applied if state is APPLIED else self._durable

    def reply(self, call: RedisCall, state: ReadState) -> Reply:
        """
        Run a simple read that ``Door`` has allowed, without a request.

        :raises RunLong: if it must become a long step.
        """
        reader = self._durable if state is DURABLE else self._reader_of(state)
        context = _plain_context(self._parts, reader, self._wall_us())
        keyspace = Keyspace(context, {}, None, may_be_long=True)
        return run_command(call.command, keyspace, call.args(keyspace.meter))

    async def query_long(self, request: KeyRequest) -> Replied | Rejected:
        """
        Run the first read-only step of a request as a long step, and return its reply.

        A step that takes too long is rejected.  If the request was forwarded with a
        short time limit, the result ``needs_more_time`` instead.
        """
        replica, (vector, lamport) = self._replica, request.payload

        async def attempt(step: LongStep) -> Replied:
            context = self._step_context(self._durable, request)
            replies, _ = await step.run_commands(context)
            if (reads := context.list_reads) is not None:
                reads.end_step()
            seen = replica.seen((), Payload(join(vector, step.seen), lamport))
            has_all = leq(seen.vector, step.snapshot.frontier.vv)
            fresh = has_all and not context.lacks_rows
            return Replied(
                replies=replies, payload=seen, fresh=fresh, list_reads=made_by(reads)
            )

        try:
            with self._slow_scripts.timing(request) as timer:
                return await self._long_steps.run(timer, attempt)
        except TooLarge as error:
            if not request.is_hurried:
                # Return the error, so that no other replica is asked: it would agree.
                return Rejected.of(error)
        closed = join(vector, replica.durable.closed)
        return Replied(
            replies=NEEDS_MORE_TIME, payload=replica.seen((), Payload(closed, lamport))
        )

    def _step_context(self, state: StateReader, request: KeyRequest) -> StepContext:
        return StepContext(
            node=self._parts,
            state=state,
            writes=READ_ONLY,
            pops=NO_POPS,
            wall_us=self._wall_us(),
            may_block=partial(self._may_block, self._runtime.now()),
            lacks_votes=not request.options.placement.majority,
            long=None,
            check_script=self._slow_scripts.checker(request),
            list_reads=self._site_rules.begin_reads(request.payload.vector),
        )

    def _lacks_pages(self, keys: Iterable[Outlines]) -> bool:
        """
        Whether one of these keys is a large collection or a stream whose head (its top
        record) depends on writes that this node lacks.  Those writes may contain its
        pages, or the pending entries of its consumer groups.
        """
        durable = self._replica.durable
        return durable.closed is not durable.vv and any(
            has_rows(one.value)
            and not leq(one.upto, durable.vv)
            and (is_paged(one.value) or count_groups(self._values.load(one).value))
            for one in chain(*keys)
        )

    def keyspace(self) -> Keyspace:
        """
        Open the durable state for internal reads, which do not count as uses of a key.
        """
        context = self._durable_context()
        context.wall_us = self._wall_us()
        return Keyspace(context, {}, None)

    def _durable_context(self) -> StepContext:
        # The time is 0, because the caller has checked that the value has not expired.
        parts = replace(self._parts, holds=None, reads=None)
        return _plain_context(parts, self._durable, 0)

    def context_of(self, state: StateReader) -> StepContext:
        """Return the context for internal reads of another state, with the time 0."""
        parts = replace(self._parts, holds=None, reads=None, open_values=None)
        return _plain_context(parts, state, 0)

    def _with_items(self, shown: Version) -> bytes | None:
        """
        Return a version's value.  For a paged collection, return its packed items
        instead of the stored head.  Return None if it has no items.
        """
        if not is_paged(shown.value):
            return self._unexpired(shown)
        keyspace = Keyspace(self._durable_context(), {}, None)
        chunk = read_chunk(keyspace, shown.key)
        return chunk and chunk.pack()

    def _unexpired(self, version: Version) -> bytes | None:
        """Return a version's value without expired fields; None if none is left."""
        value = _intact(version)
        if not (value and has_field_ttls(value)) or is_paged(value):
            return value
        chunk = CollectionChunk.of(value).unexpired(self._wall_us())
        return chunk.pack() if chunk.items else None

    def with_elements(self, read: Read) -> Read:
        """
        Return a read's result with the content of a large collection instead of its
        stored head: the first elements of a list or stream, or the items of a
        paged collection.  A hash is returned without its expired fields.
        """
        head = read.version
        if head is None or not (has_rows(head.value) or has_field_ttls(head.value)):
            return read
        if not is_sequence(head.value):
            value = self._with_items(head)
            siblings = self._replica.antichains.durable(head.key)
            lacks_rows = self._lacks_pages([siblings])
        else:
            context, kind = self._durable_context(), kind_of(head.value or b"")
            value = read_first(Keyspace(context, {}, None), head.key, kind).pack()
            lacks_rows = context.lacks_rows
        read = replace(read, fresh=read.fresh and not lacks_rows)
        if value is None:
            return replace(read, version=None, etag="")
        return replace(read, version=replace(head, value=value, expires=_ttl(head)))

    def list_keys(self, request: KeyRequest) -> Listed:
        """
        Return one page of a listing, or the keys that the client has named.

        :raises TooLarge: if the named keys are too large together.
        """
        replica, selection = self._replica, request.options.read.selection
        wall_us, names = self._wall_us(), list[str]()
        if selection.names and not replica.antichains.hides_readable(wall_us):
            names, end = find_names(replica.antichains, selection, wall_us=wall_us)
            page = KeyPage([], [], end, None)
        elif selection.keys:
            page = read_keys(replica.antichains, selection)
            if replica.recent_reads and selection.values:
                for key in selection.keys:
                    replica.recent_reads.record_read(key, wall_us)
        else:
            page = find_page(replica.antichains, selection, wall_us=wall_us)
        upto = replica.durable.clock if page.upto is None else page.upto
        vector = join(request.payload.vector, upto)
        fresh = not replica.lacks(SEVERAL_KEYS, vector)
        seen = replica.seen((), Payload(vector, request.payload.lamport))
        entries = [
            self.entry(key, siblings, values=selection.values, wall_us=wall_us)
            for key, siblings in page.keys
        ]
        if selection.conflicts:
            entries = [
                replace(
                    entry,
                    has_conflict=_has_conflict(self._values.whole(siblings), wall_us),
                )
                if entry.siblings > 1
                else entry
                for entry, (_, siblings) in zip(entries, page.keys, strict=True)
            ]
        if not selection.keys:
            entries = [*map(Entry, names), *[one for one in entries if one.etag]]
        return Listed(
            entries=entries,
            folders=page.folders,
            next=page.next,
            payload=seen,
            fresh=fresh,
        )

    async def count_keys(self, request: KeyRequest) -> Listed:
        """Answer the selection ``COUNTS`` from the counts of the store."""
        replica, committer = self._replica, self._committer
        counts, began_us = None, self._wall_us()
        while self._counts.are_kept:
            counts = self._counts.at(began_us)
            left_s = request.starts_by - self._runtime.now()
            if counts is not None or left_s <= 0 or committer.is_failing:
                break
            replica.count_expired(self._wall_us())
            with suppress(DiskFull, DeferredTimeoutError):
                counted = committer.durable(replica.last_commit)
                await counted.addTimeout(left_s, self._runtime.clock)
            await self._runtime.turn.wait_for_time()
        # Use the causal clock for the payload: no other vector covers all deletes.
        vector = join(request.payload.vector, replica.durable.clock)
        return Listed(
            entries=[],
            folders=[],
            next=None,
            counts=counts,
            payload=replica.seen((), Payload(vector, request.payload.lamport)),
            fresh=not replica.lacks(SEVERAL_KEYS, vector),
        )

    def entry(
        self, key: str, siblings: Outlines, *, values: bool, wall_us: int = 0
    ) -> Entry:
        """
        Return the entry of a key for a listing or the change feed: the visible value of
        its siblings, with ETag, TTL and timestamp.

        :param wall_us: hides a value that has expired by then.
        :raises ValueDamaged: if another replica should be asked for the value.
        """
        load = self._values.load
        version, value = (
            visible(siblings, wall_us=wall_us, load=load),
            cast("bytes | None", b""),
        )
        if version and values:
            value = self._with_items(version := load(version))
        if version is None or value is None:
            return Entry(key)
        return Entry(
            key,
            value,
            _ttl(version),
            siblings_etag(siblings),
            version.ts,
            self._node_id(version.origin),
            count_siblings(siblings),
        )

    def entry_with_patch(
        self,
        key: str,
        siblings: Outlines,
        rows: list[str],
        *,
        above_bytes: int,
        bytes_max: int,
    ) -> tuple[Entry, ChangedPages | None]:
        """
        Return the entry of a key for the change feed.  A collection in pages with more
        than ``above_bytes`` has no items in it, but a patch for the written ``rows``.
        """
        version = self._values.shown(siblings)
        value = version.value if version else None
        paging = State.of(value).history.paging if value and is_paged(value) else None
        if not (value and paging and paging.stored_bytes > above_bytes):
            return self.entry(key, siblings, values=True), None
        keyspace = Keyspace(self._durable_context(), {}, None)
        if (patch := changed_pages(keyspace, key, rows, bytes_max)) is None:
            return Entry(key), None
        entry = self.entry(key, siblings, values=False)
        return replace(entry, value=CollectionChunk.of(value).pack()), patch

    def whole_entry(
        self, key: str, siblings: Outlines, *, values: bool = True
    ) -> Entry:
        """
        Return the entry of a key with the values of all siblings, also the losing ones,
        as a backup needs them.

        :param values: False leaves out the value that reads show.
        """
        entry = self.entry(key, siblings, values=values)
        if len(siblings) < 2:
            return entry
        versions, omitted = hidden_versions(self._values.whole(siblings))
        hidden = [
            Hidden(value, _ttl(one)) if (value := self._unexpired(one)) else Hidden()
            for one in versions
            # Omit values with rows: commands cannot read the rows of a losing sibling.
            if not (is_paged(one.value) or count_groups(one.value))
            and not (
                is_sequence(one.value) and SequenceChunk.of(one.value or b"").after
            )
        ]
        omitted += len(versions) - len(hidden)
        return replace(entry, hidden=tuple(hidden), omitted=omitted)

    def list_versions(self, request: KeyRequest) -> VersionsResult:
        """
        Return the siblings of a key.  If the request names a write by its dot, also say
        whether that write is shown, hidden, replaced or unknown.

        :raises TooLarge: if the versions are too large together.
        """
        replica, key, wall_us = self._replica, request.key, self._wall_us()
        read = replica.read(key, request.payload, wall_us=wall_us)
        siblings = [
            *competing(self._values.whole(replica.antichains.durable(key))).values()
        ]
        won = winner(tuple(siblings))
        shown = _contributing(siblings, won) if won else []
        siblings.sort(key=lambda one: (one in shown, rank(one)), reverse=True)
        merged = None
        if won and _is_merged(siblings, shown):
            value = None if won.is_over(wall_us) else self._with_items(won)
            merged = Hidden(value, _ttl(won)) if value else Hidden()
        size = sum(shown_bytes(version.value) for version in siblings)
        if len(siblings) > 1 and size > VALUE_BYTES_MAX:
            raise TooLarge(
                f"the {len(siblings)} versions of this key have {size} bytes together; "
                f"the limit is {VALUE_BYTES_MAX}"
            )
        # List the items only of a single version: siblings share their pages.
        value_of = self._with_items if len(siblings) == 1 else self._unexpired
        described = [
            Sibling(
                version.dot,
                None if version.is_over(wall_us) else value_of(version),
                0 if version.is_over(0) else _ttl(version),
                max(effective_ts(version, tuple(siblings)), 0),
                self._node_id(version.origin),
                joined=merged is not None and version in shown,
            )
            for version in siblings
        ]
        dot = request.options.read.dot
        return VersionsResult(
            siblings=described,
            etag=read.etag,
            fate=self._fate(dot, siblings, shown) if dot else None,
            held_by=sorted(map(self._node_id, self._replica_set.holders(dot)))
            if dot
            else [],
            merged=merged,
            payload=read.payload,
            fresh=read.fresh,
        )

    def _fate(
        self, dot: Dot, siblings: list[Version], contributing: list[Version]
    ) -> FateName:
        if any(version.dot == dot for version in contributing):
            return "shown"
        if any(version.dot == dot for version in siblings):
            return "hidden"
        return "replaced" if covers(self._replica.durable.vv, dot) else "unknown"

    def _node_id(self, name: Name) -> int:
        # A node that was started without a view has the number 0.
        return self._members.view.numbers.get(name, 0)


def _plain_context(parts: NodeParts, state: StateReader, wall_us: int) -> StepContext:
    """Return the context of a read that has no request."""
    return StepContext(
        node=parts,
        state=state,
        writes=READ_ONLY,
        pops=NO_POPS,
        wall_us=wall_us,
        may_block=lambda: True,
        lacks_votes=False,
        long=None,
        check_script=None,
        list_reads=None,
    )


def _contributing(siblings: list[Version], won: Version) -> list[Version]:
    """
    Return the siblings that make up a key's visible value: the winner, or those that
    are merged into a CRDT.
    """
    if not has_crdt(tuple(siblings)):
        return [won]
    plain = winner(tuple(one for one in siblings if not merges(one.value)))
    shown = kind_of(won.value or b"").type
    return [
        one
        for one in siblings
        if (one is plain or merges(one.value))
        and (one.is_over(0) or kind_of(one.value or b"").type == shown)
    ]


def _is_merged(siblings: list[Version], contributing: list[Version]) -> bool:
    """Whether a key shows a join of siblings, and not just the highest ranked one."""
    return has_crdt(tuple(siblings)) and contributing != [max(siblings, key=rank)]


def _has_conflict(stored: Antichain, wall_us: int) -> bool:
    """Whether reads hide one of a key's siblings, as ``list_versions`` shows it."""
    siblings = list(competing(stored).values())
    won = winner(tuple(siblings))
    shown = _contributing(siblings, won) if won else []
    if won and _is_merged(siblings, shown):
        return any(not (one in shown or one.is_over(wall_us)) for one in siblings)
    return True


def _ttl(version: Outline) -> int:
    """Return when a key expires; for an unread hash, no later than its last field."""
    if not isinstance(version, Version):
        return version.expires
    return key_expiry(version.value, version.expires)


def _intact(version: Version) -> bytes | None:
    if version.value == DAMAGED:
        raise ValueDamaged(
            "a value is damaged on the disk of this node: that of key "
            + in_words(version.key)
        )
    return version.value
