"""
A bulk load: any number of writes in one request, as fast as the node stores them.

The lines become ordinary batches, so proxies, replication and access tokens work as for
all other writes.  Up to ``IN_FLIGHT`` batches are written at the same time.  A long
load buffers consecutive lines (a window) and sorts them into batches: see
``window.py``.

Invariants: if a load ends with an error, the error's field ``at`` names a line, and all
lines before it are stored.  An invalid line and the lines after it are not stored.
After an error of the node, some later lines may be stored.  Writes of one key are made
in the order of their lines.  Only one load at a time holds a line of more than
``LONG_BYTES``.  The lines of a large value follow each other in one load, and the first
line replaces the key's value.  So loading a list again does not duplicate its elements.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

import msgspec
from attrs import define
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, gatherResults
from twisted.internet.defer import TimeoutError as LockTimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.commands.list_chunks import chunk_of, is_sequence
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import (
    BadRequest,
    ConditionFailed,
    InternalError,
    KVSError,
    NotServing,
    Overloaded,
    TooLarge,
)
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import in_words
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import KEYS_MAX, WRITES_MAX, Selection, Write
from twisted_kvs.core.settings import NO_EVICTION, Settings
from twisted_kvs.core.status import CapUsage
from twisted_kvs.web.api import Answer, error_answer
from twisted_kvs.web.messages.bodies import Loaded, to_json
from twisted_kvs.web.port.incoming import IncomingBody

from .hooks import LoadHook, Work
from .lines import (
    LINE_BYTES_MAX,
    LineSplitter,
    check_line_nesting,
    parse_line,
)
from .target import LoadTarget
from .window import LoadBatch, LoadedValue, LoadLine, LoadWindow

LONG_BYTES = 4 * 2**20
"""Only one bulk load at a time may hold a longer line, which bounds memory."""
IN_FLIGHT = 2
"""How many batches of a bulk load are written at once, so that the node works while one
waits for the disk or for another node."""
RETRY_S = 30.0
"""How long a bulk load retries a batch while the node is overloaded."""
RETRY_FIRST_S = 0.05
RETRY_WAIT_MAX_S = 1.0
SILENCE_S = 1.0
"""A restore has finished if its client is silent for so long after the end of a backup.
A client that has a further backup sends it sooner."""
_RETRIED_STATUSES = frozenset({503, 504})
"""Statuses after which a batch is retried: nothing was written, or a replica recognizes
the batch by its idempotency key."""

_log = Logger()


@define(eq=False, repr=False, slots=False)
class Load:
    """One ``POST /v1/bulk`` in progress: reads its lines and writes them in batches."""

    _target: LoadTarget
    _clock: IReactorTime
    _body: IncomingBody
    _wall_us: Callable[[], int]
    """Wall clock, used to turn the write of an already expired value into a delete."""
    _settings: Settings
    _token: AccessToken | None
    """The access token, which must allow every key of the load; None: none is
    needed."""
    _only_new: bool
    """Whether to skip keys that have a value, unless this load has written it."""
    _client_left: Callable[[], bool]
    _long_line_lock: DeferredLock
    """Shared by all loads of this node; held while a load has a long line."""
    _hook: LoadHook | None
    """None if the node's keys have no owner."""
    _read_cap: Callable[[], CapUsage] | None = None
    """Given for the loads of an import, whose token may not allow ``/kvs/status``."""

    def __attrs_post_init__(self) -> None:
        self._has_long_line = False
        self._load_id = secrets.token_hex(8)
        self._batch_count = 0
        self._line_count = self._written = self._skipped = 0
        self._window = LoadWindow(0)
        self._large_value: LoadedValue | None = None
        """The value that the last line has written, if the next line may continue
        it."""
        self._in_flight: deque[tuple[LoadBatch, Deferred[list[None]]]] = deque()
        self._batch_error: KVSError | None = None
        """The error of the earliest failed batch; it names that batch's first line."""
        self._own_batches: set[tuple[int, int]] = set()
        """With ``only_new``: node number and timestamp of each written batch, by which
        the load recognizes its own writes.  It grows by some bytes per batch."""

    async def run(self) -> Answer:
        """Write the lines up to the first error, if any; return the HTTP answer."""
        error: KVSError | None = None
        try:
            await self._read()
        except KVSError as read_error:
            error = read_error
        except Exception:
            # Go on: the lines before the failed line must still be stored.
            number = self._line_count + 1
            _log.failure("internal error at line {number}", number=number)
            error = _error_at_line(number, InternalError("see this node's log"))
        with suppress(KVSError):
            await self._write_window()
        await self._end_long_line()
        error = self._batch_error or error
        if error is None and self._hook:
            try:
                await self._retrying(self._hook.finish)
            except KVSError as finish_error:
                error = _error_at_line(self._line_count + 1, finish_error)
        return self._answer(error)

    def _answer(self, error: KVSError | None) -> Answer:
        hook = self._hook
        notice = hook.pause_notice if hook else ""
        payload = self._target.token()
        if error is None:
            loaded = Loaded(
                lines=self._line_count,
                written=self._written,
                skipped=self._skipped,
                left_out=(hook and hook.left_out) or msgspec.UNSET,
                paused=bool(notice) or msgspec.UNSET,
                evicts=self._evicts(),
                causal_payload=payload,
            )
            answer = Answer(200, to_json(loaded))
        else:
            counts = {"written": self._written, "causal_payload": payload}
            if notice:
                error = type(error)(f"{error}. {notice}", at=error.at)
            answer = error_answer(error, detailed=True, more=counts)
        return answer._replace(headers=(*self._headers(payload), *answer.headers))

    def _evicts(self) -> bool | msgspec.UnsetType:
        if self._line_count or self._read_cap is None:
            return msgspec.UNSET
        cap = self._read_cap()
        return bool(cap.other_caps or (cap.bytes_max and cap.policy != NO_EVICTION))

    def _headers(self, payload: str) -> Iterator[tuple[str, str]]:
        bytes_max = self._settings.payload_header_sent_bytes_max
        if 0 < len(payload) <= bytes_max:
            yield "KVS-Causal-Payload", payload
        if self._target.stale:
            yield "KVS-Stale", "true"

    # Lines.

    async def _read(self) -> None:
        """Read to the end, or raise an error that names a line."""
        splitter, body_bytes_max = LineSplitter(), self._settings.small_body_bytes_max
        bytes_max = max(body_bytes_max, LINE_BYTES_MAX)
        while True:
            try:
                data = await self._next_piece()
            except KVSError as error:
                keys = [self._large_value.key] if self._large_value else []
                raise _error_at_line(self._line_count + 1, error, keys) from None
            if data == b"":
                await self._write_window()
                continue
            for line in splitter.end() if data is None else splitter.feed(data):
                await self._add_line(line, bytes_max)
                if self._has_long_line:
                    await self._write_window()
                    await self._end_long_line()
            if data is None:
                return
            if splitter.partial_bytes > bytes_max:
                raise _error_at_line(self._line_count + 1, _too_long(bytes_max))
            if splitter.partial_bytes > LONG_BYTES and not self._has_long_line:
                await self._begin_long_line()

    async def _next_piece(self) -> bytes | None:
        """
        Return more of the body; None at its end.  Return empty bytes if the buffered
        lines have waited long enough, and should be written.
        """
        limit_s = self._window.wait_s(self._clock.seconds())
        if limit_s is None and self._hook and self._hook.is_whole:
            if (data := await self._body.next(limit_s=SILENCE_S)) != b"":
                return data
            await self._after_earlier_lines(self._hook.finish)
        return await self._body.next(limit_s=limit_s)

    async def _begin_long_line(self) -> None:
        """Wait until no other load has a long line."""
        try:
            await self._long_line_lock.acquire().addTimeout(RETRY_S, self._clock)
        except LockTimeoutError:
            error = Overloaded("other loads have lines as long as this one")
            raise _error_at_line(self._line_count + 1, error) from None
        self._has_long_line = True

    async def _end_long_line(self) -> None:
        """Wait for all batches in flight, then release the lock for long lines."""
        await self._wait_for_batches(0)
        if self._has_long_line:
            self._has_long_line = False
            self._long_line_lock.release()

    async def _add_line(self, line: bytes, bytes_max: int) -> None:
        number = self._line_count + 1
        try:
            if len(line) > bytes_max:
                raise _too_long(bytes_max)
            for _ in check_line_nesting(line):
                await deferLater(self._clock, 0)
            parsed = parse_line(
                line, first=number == 1, value_bytes_max=self._settings.value_bytes_max
            )
            if isinstance(parsed, Library):
                await self._put_library(parsed)
                return
            if self._token is not None and parsed is not None:
                self._token.check_key(parsed.write.key)
            if (hook := self._hook) and parsed is None:
                await hook.note_other(line, self._for_all_keys)
            elif hook and parsed:
                # A live change feed goes on after its backup, and may never end.  So
                # end the owner's pause now.
                if hook.has_caught_up:
                    await self._after_earlier_lines(hook.finish)
                hook.note_key(parsed.etag)
            appends = parsed is not None and self._continues_value(parsed.write)
        except KVSError as error:
            raise _error_at_line(number, error) from None
        if parsed is None:
            self._line_count, self._skipped = number, self._skipped + 1
            return
        write, losers, _ = parsed
        if 0 < write.expires <= self._wall_us():
            write = Write(write.key)
        if not self._window.accepts(write.key, len(line)):
            await self._write_window()
        large_value = self._large_value if write.value else None
        load_line = LoadLine(number, len(line), write, losers, large_value, appends)
        self._window.add(load_line, self._clock.seconds())
        self._line_count = number

    async def _for_all_keys(self, work: Work) -> None:
        if self._token is not None:
            self._token.check_key("")
        await self._after_earlier_lines(work)

    async def _after_earlier_lines(self, work: Work) -> None:
        await self._write_window()
        await self._wait_for_batches(0)
        if self._batch_error is not None:
            raise self._batch_error
        await self._retrying(work)

    async def _retrying(self, work: Work) -> None:
        """Run idempotent work; retry it after overload, a timeout or a lost race."""
        until = self._clock.seconds() + RETRY_S
        while True:
            try:
                return await work()
            except KVSError as error:
                is_race = isinstance(error, ConditionFailed)
                must_stop = self._client_left() or self._clock.seconds() >= until
                if must_stop or not (is_race or error.status in _RETRIED_STATUSES):
                    raise
            await deferLater(self._clock, RETRY_WAIT_MAX_S)

    async def _put_library(self, library: Library) -> None:
        if self._token is not None:
            # Require all keys (the empty prefix), as FUNCTION LOAD does: other clients
            # will run this code.
            self._token.check_right("read")
            self._token.check_key("")
        is_stored = await self._target.put_library(library, self._only_new)
        self._line_count += 1
        self._written += is_stored
        self._skipped += not is_stored

    def _continues_value(self, write: Write) -> bool:
        """Whether a line continues a value; raise if its offset is wrong."""
        value, self._large_value = self._large_value, None
        if (chunk := chunk_of(write.value)) is None:
            return False
        if value is None or not chunk.before:
            value = LoadedValue(write.key)
        if (value.key, value.length) != (write.key, chunk.before):
            raise BadRequest(
                f"offset is {chunk.before}, but the line before does not end there; "
                "send all lines of a value in one load"
            )
        value.length, self._large_value = chunk.end, value
        return chunk.before > 0

    # Batches.

    async def _write_window(self) -> None:
        """
        Start writing the lines that were read, ``IN_FLIGHT`` batches at a time.

        :raises KVSError: if an earlier batch has failed, or the node is stopping.
        """
        window, self._window = self._window, LoadWindow(self._line_count)
        for batch in window.batches():
            await self._wait_for_batches(IN_FLIGHT - 1)
            keys = batch.writes.keys()
            if any(not keys.isdisjoint(b.writes) for b, _ in self._in_flight):
                await self._wait_for_batches(0)
            if isinstance(stop_error := self._body.error, NotServing):
                # Fail now: a stopping node would close the connection before the whole
                # window is written.
                self._fail(batch, stop_error)
            if self._batch_error is not None:
                break
            by_group = self._target.divide(tuple(batch.writes.values()))
            pending = [ensureDeferred(self._write(batch, part)) for part in by_group]
            self._in_flight.append((batch, gatherResults(pending, consumeErrors=True)))
            if len(window) > WRITES_MAX:
                # Let the event loop run: an in-memory store commits without waiting.
                await deferLater(self._clock, 0)
        if self._batch_error is not None:
            raise self._batch_error

    async def _wait_for_batches(self, in_flight_max: int) -> None:
        while len(self._in_flight) > in_flight_max:
            _, pending = self._in_flight.popleft()
            await pending

    async def _write(self, batch: LoadBatch, writes: tuple[Write, ...]) -> None:
        try:
            await self._write_retrying(batch, writes)
        except KVSError as error:
            self._fail(batch, error)

    def _fail(self, batch: LoadBatch, error: KVSError) -> None:
        if self._batch_error is None or batch.first_line < (self._batch_error.at or 0):
            self._batch_error = _error_at_line(batch.first_line, error, batch.appended)

    async def _write_retrying(
        self, batch: LoadBatch, writes: tuple[Write, ...]
    ) -> None:
        """Execute writes of a batch; retry while the node is overloaded."""
        until, wait_s = self._clock.seconds() + RETRY_S, RETRY_FIRST_S
        chosen: tuple[Write, ...] | None = None
        while True:
            if self._client_left():
                # Stop: this batch could overwrite what the client has since written at
                # another node (see ``web/port/answering.py``).
                raise Overloaded("the client no longer waits")
            try:
                if chosen is None:
                    new = await self._filter_new(batch, writes)
                    chosen = await self._hook.prepare(new) if self._hook else new
                    self._batch_count += 1
                    batch_id = f"bulk-{self._load_id}-{self._batch_count}"
                if chosen:
                    await self._send_writes(chosen, batch, batch_id)
                if self._hook:
                    self._hook.count_left_out(new, chosen)
                self._skipped += len(writes) - len(chosen)
                return
            except ConditionFailed:
                # Choose the writes again: another client has written a key first.
                chosen = None
                error: KVSError = Overloaded("other clients write the same keys")
            except KVSError as write_error:
                error = write_error
            is_late = self._clock.seconds() >= until
            must_stop = self._body.error or self._batch_error or is_late
            # Retry a batch with lists only after a 503, when nothing was written.
            # After a timeout another replica would not recognize the batch, and would
            # add its elements again.
            has_lists = any(is_sequence(write.value) for write in writes)
            may_duplicate = chosen and has_lists and error.status != Overloaded.status
            if must_stop or may_duplicate or error.status not in _RETRIED_STATUSES:
                raise error
            await deferLater(self._clock, wait_s)
            wait_s = min(2 * wait_s, RETRY_WAIT_MAX_S)

    async def _send_writes(
        self, writes: tuple[Write, ...], batch: LoadBatch, batch_id: str
    ) -> None:
        hidden = {w.key: batch.hidden[w.key] for w in writes if w.key in batch.hidden}
        result = await self._target.change(writes, hidden, batch_id)
        if self._only_new and result.origin is not None:
            self._own_batches.add(result.origin)
        large_keys = batch.large_values.keys() & [write.key for write in writes]
        for key in large_keys:
            batch.large_values[key].is_written = True
        self._written += result.versions - len(large_keys & batch.appended)
        self._skipped += len(writes) - result.versions

    async def _filter_new(
        self, batch: LoadBatch, writes: tuple[Write, ...]
    ) -> tuple[Write, ...]:
        """
        With ``only_new``, leave out the keys that another client has written.

        Each write has a condition, so it fails if another client writes the key first.
        """
        if not self._only_new:
            return writes
        chosen = []
        for start in range(0, len(writes), KEYS_MAX):
            portion = writes[start : start + KEYS_MAX]
            keys = tuple(write.key for write in portion)
            options = RequestOptions(
                read=ReadOptions(selection=Selection(keys=keys, values=False))
            )
            result = await self._target.list_page(options)
            entries = {entry.key: entry for entry in result.entries}
            for write in portion:
                current = entries[write.key]
                if write.key in batch.appended:
                    # Append without a condition, if the first line was written: clients
                    # may have popped since, which changes the ETag.
                    chosen += [write] * batch.large_values[write.key].is_written
                elif not current.etag:
                    chosen.append(msgspec.structs.replace(write, expects=()))
                elif (current.node, current.ts) in self._own_batches:
                    expects = (current.etag,)
                    chosen.append(msgspec.structs.replace(write, expects=expects))
        return tuple(chosen)


def _too_long(bytes_max: int) -> KVSError:
    return TooLarge(f"the line is too long; the limit is {bytes_max} bytes")


def _error_at_line(number: int, error: KVSError, keys: Iterable[str] = ()) -> KVSError:
    """
    Return an error that names the first line which is not stored.

    :param keys: the keys whose values this line may continue.
    """
    message = f"line {number}: {error}"
    for key in keys:
        message += (
            f". The value of {in_words(key)} may be incomplete: overwrite it by "
            "a load with all its lines"
        )
    return type(error)(message, at=number)
