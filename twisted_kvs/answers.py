"""
Answers requests about keys in HTTP: JSON fields, headers, and the causal payload.

Every answer about a key is made here, for clients of this node and for nodes that have
forwarded a request, so that all look alike.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping

import msgspec
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Actor, actor_name
from twisted_kvs.core.errors import (
    DiskFull,
    KVSError,
    MethodNotAllowed,
    NotFound,
    NotServing,
    Removed,
    Unauthorized,
    ValueDamaged,
)
from twisted_kvs.core.forwards import (
    GETS_BYTES_MAX,
    Forward,
    ForwardAnswer,
    ForwardGets,
    GetAnswers,
    Got,
)
from twisted_kvs.core.messages import Refused, Standing
from twisted_kvs.core.outcomes import Read
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica import Replica
from twisted_kvs.core.requests import NO_OPTIONS, Operation, RequestOptions, Write
from twisted_kvs.core.values import JSON, VALUE_BYTES_MAX, unpack
from twisted_kvs.core.versions import etag, etag_of_name
from twisted_kvs.replication.deciders import Deciders
from twisted_kvs.replication.standing import OwnStanding
from twisted_kvs.requests.api import NOT_DECIDING, NOT_SERVING, Answer
from twisted_kvs.requests.bodies import stamp, to_json
from twisted_kvs.requests.forwarding import STALENESS, KeyRequest, staleness
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.results import Changed, Dated, Looked, Rejected, Result, meets
from twisted_kvs.requests.tokens import ClientTokens
from twisted_kvs.requests.writes import WriteRequests

TEXT = "text/plain; charset=utf-8"
INERT = (
    ("Content-Security-Policy", "default-src 'none'; sandbox"),
    ("X-Content-Type-Options", "nosniff"),
)
"""Keeps a browser from running a stored HTML file as a page of the node."""
EXPIRES = "KVS-Expires"
RETRY_AFTER_S = 1
"""How long a client should wait after a 503, in whole seconds."""
UNAVAILABLE = 503
NO_FIELDS: Mapping[str, object] = {}
_STALE = ("KVS-Stale", "true")
_OF_ONE_KEY = frozenset({Operation.GET, Operation.PUT, Operation.DELETE})


def error_answer(
    error: KVSError, *, detailed: bool = False, more: Mapping[str, object] = NO_FIELDS
) -> Answer:
    """
    Return the answer for an error.

    :param detailed: whether to add the error's code, as paths under ``/v1/`` do.
    :param more: fields to add.
    """
    fields: dict[str, object] = {"result": "error", "msg": str(error)}
    if detailed:
        fields["code"] = error.code
        if error.at is not None:
            fields["at"] = error.at
    fields.update(more)
    headers = []
    if isinstance(error, Unauthorized):
        headers.append(("WWW-Authenticate", "Bearer"))
    if error.status == UNAVAILABLE:
        headers.append(("Retry-After", str(RETRY_AFTER_S)))
    if isinstance(error, MethodNotAllowed):
        headers.append(("Allow", error.allow))
    # ASCII escapes lone surrogates, which UTF-8 cannot encode.
    body = f"{json.dumps(fields)}\n".encode("ascii")
    return Answer(error.status, body, tuple(headers))


class Answers:
    """
    Answers the requests that one node gets.

    Its methods raise or fail only with a ``KVSError``.  Every Deferred fires within
    ``request_s``; do not cancel it, not even when the client hangs up.
    """

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        replica: Replica,
        *,
        standing: OwnStanding,
        deciders: Deciders,
        tokens: ClientTokens,
        keys: ReadRequests,
        changes: WriteRequests,
    ) -> None:
        """Answer what ``keys`` find and ``changes`` do."""
        self._runtime = runtime
        self._header_bytes_max = runtime.settings.payload_header_sent_bytes_max
        self._header_bytes_accepted = runtime.settings.payload_header_bytes_max
        self._members = members
        self._replica = replica
        self._standing = standing
        self._deciders = deciders
        self._tokens = tokens
        self._keys = keys
        self._changes = changes
        self.stale = 0
        """How many answers were flagged as stale."""

    def get(
        self, key: str, payload: Payload, options: RequestOptions = NO_OPTIONS
    ) -> Answer | Deferred[Answer]:
        """Read a key: 200 or 404; 304 if ``options.unless`` names its ETag."""
        found = self._keys.get(key, payload, options)
        if isinstance(found, Read):
            return self._of_read(key, found, options)
        return found.addCallback(self.write, Operation.GET, (Write(key),), options)

    def forwarded_gets(self, message: ForwardGets) -> GetAnswers:
        """Answer those GETs of another node for which this one need not wait (R13)."""
        answers: list[Got | None] = [None] * len(message.gets)
        # Without a view, this node would answer as if it was the only member.
        if self._standing.serves and self._members.view.entries:
            room = GETS_BYTES_MAX if len(message.gets) > 1 else VALUE_BYTES_MAX
            for place, get in enumerate(message.gets):
                read = self._keys.at_once(get.key, Payload(get.vector, get.lamport))
                if read is None:
                    continue
                if read.version is not None and read.version.value is not None:
                    if len(read.version.value) > room:
                        continue
                    room -= len(read.version.value)
                options = NO_OPTIONS
                if get.unless or get.bare:
                    options = RequestOptions(unless=get.unless, bare=get.bare)
                answers[place] = Got(*self._of_read(get.key, read, options))
        return GetAnswers(self._replica.applied.lamport, answers)

    def look(
        self, operation: Operation, key: str, payload: Payload, options: RequestOptions
    ) -> Deferred[Answer]:
        """List keys, or the versions of a key: 200."""
        looking = self._keys.look(operation, key, payload, options)
        return looking.addCallback(self.write, operation, (), options)

    def change(
        self,
        operation: Operation,
        writes: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions = NO_OPTIONS,
    ) -> Deferred[Answer]:
        """
        Write: PUT answers 201 or 200, DELETE 200 or 404, BATCH 200.

        412 if a condition fails.
        """
        changing = self._changes.change(operation, writes, payload, options)
        return changing.addCallback(self.write, operation, writes, options)

    def put(self, key: str, value: bytes, payload: Payload) -> Deferred[Answer]:
        """Write a key: 201 or 200."""
        return self.change(Operation.PUT, (Write(key, value),), payload)

    def delete(self, key: str, payload: Payload) -> Deferred[Answer]:
        """Delete a key: 200, or 404 if it is absent."""
        return self.change(Operation.DELETE, (Write(key),), payload)

    async def forwarded(
        self, forward: Forward, asker_left: Callable[[], bool]
    ) -> ForwardAnswer | Refused:
        """
        Answer a request that another node has forwarded, or refuse it (R13).

        :param asker_left: returns whether that node has closed its connection.
        """
        limit_s = min(forward.budget_ms / 1000, self._runtime.settings.request_s)
        deadline = self._runtime.now() + limit_s
        # The sender knows no replica that serves, so wait until this one may.
        await self._standing.search_ended()
        me, view = self._members.me, self._members.view
        if self._members.removed:
            return Refused(Removed.status, f"{me} was removed from the view")
        if not view.entries:
            # Just added, but the view has not arrived: this node would answer as if it
            # was the only member.
            return Refused(NOT_SERVING, f"{me} has no view yet")
        if not self._members.is_replica or self._standing.level is Standing.LAGGING:
            return Refused(NOT_SERVING, f"{me} is not a serving replica")
        request = KeyRequest(
            operation=forward.operation,
            writes=forward.writes,
            options=forward.options,
            payload=Payload(forward.vector, forward.lamport),
            deadline=deadline,
            upto=forward.upto,
            asker_left=asker_left,
        )
        needs_all = request.conditional or request.operation is Operation.WATCH
        if needs_all and not self._standing.serves:
            return Refused(NOT_SERVING, f"{me} may lack writes")
        if request.conditional:
            await self._deciders.settled()
            queue = self._deciders.queue(forward.options.tried)
            if me not in queue:
                return Refused(DiskFull.status, f"{me} cannot write now")
            if me != queue[0]:
                return Refused(NOT_DECIDING, f"{queue[0]} decides about conditions")
        result: Result
        if request.operation.reads:
            try:
                result = await self._keys.read(request)
            except ValueDamaged:
                # Not its text, which may have a key: both nodes log refusals.
                return Refused(ValueDamaged.status, f"{me} has a damaged value")
        else:
            try:
                result = await self._changes.execute(request)
            except NotServing as error:
                return Refused(NOT_SERVING, str(error))
        if isinstance(result, ForwardAnswer):
            return result
        answer = self.write(result, request.operation, request.writes, request.options)
        vector, executed = {}, None
        if isinstance(result, Changed):
            vector, executed = dict(result.payload.vector), result.executed
        return ForwardAnswer(
            status=answer.status,
            body=answer.body,
            headers=list(answer.headers),
            vector=vector,
            lamport=self._replica.applied.lamport,
            executed=executed if executed and executed.digest else None,
            content_type=answer.content_type,
        )

    def write(
        self,
        result: Result,
        operation: Operation,
        writes: tuple[Write, ...],
        options: RequestOptions,
    ) -> Answer:
        """Return the answer to a request."""
        match result:
            case Changed():
                return self._of_change(result, operation, writes, options)
            case Read():
                return self._of_read(writes[0].key, result, options)
            case ForwardAnswer(headers=headers):
                kind = result.content_type
                return Answer(result.status, result.body, tuple(headers), kind)
            case Rejected():
                detailed = options.bare or operation not in _OF_ONE_KEY
                return self._of_refusal(result, detailed=detailed)
            case Looked(found=looked, payload=payload, fresh=fresh):
                token = self._tokens.encode(payload)
                body = to_json(msgspec.structs.replace(looked, causal_payload=token))
                return Answer(200, body, tuple(self._headers(token, stale=not fresh)))
            case Dated():
                answer = self.write(result.found, operation, writes, options)
                late = result.late and _STALE not in answer.headers
                flags = (*answer.headers, *((_STALE,) if late else ()))
                dated = STALENESS, staleness(result.late_s)
                return answer._replace(headers=(*flags, dated))

    def _of_read(self, key: str, read: Read, options: RequestOptions) -> Answer:
        token, version = self._tokens.encode(read.payload), read.version
        unchanged = (
            bool(options.unless)
            and meets(read.etag, options.unless)
            and len(token) <= self._header_bytes_accepted
        )
        alone = options.bare or unchanged or version is None
        headers = self._headers(token, stale=not read.fresh, alone=alone)
        if version is None:
            error = NotFound(f"no such key: {key!r}")
            _, body, _, _ = error_answer(error, detailed=options.bare)
            return Answer(404, body, tuple(headers))
        assert version.value is not None, "a read returned a tombstone"
        headers.append(("ETag", f'"{read.etag}"'))
        if unchanged:
            return Answer(304, b"", tuple(headers))
        if read.siblings > 1:
            headers.append(("KVS-Siblings", str(read.siblings)))
        if version.expires:
            headers.append((EXPIRES, stamp(version.expires)))
        if options.bare:
            return _bare(version.value, headers)
        value, binary = version.value, unpack(version.value)
        if binary is not None:
            value = msgspec.json.encode(binary.content)
            headers.append(("KVS-Encoding", "base64"))
        fields = self._fields(version.actor, version.ts, token)
        body = b'{"result":"success","value":%b,%b}\n' % (value, fields)
        return Answer(200, body, tuple(headers))

    def _of_change(
        self,
        change: Changed,
        operation: Operation,
        writes: tuple[Write, ...],
        options: RequestOptions,
    ) -> Answer:
        token, done = self._tokens.encode(change.payload), change.executed
        headers = self._headers(token, stale=change.stale)
        results = b""
        if operation is Operation.BATCH:
            results = b",".join(_results(change, writes, bare=options.bare))
        if done is None:
            body = (
                b'{"result":"success","node_id":null,"causal_payload":"%b",'
                b'"timestamp":null,"writes":[%b]}\n'
            ) % (token.encode(), results)
            return Answer(200, body, tuple(headers))
        actor, counter = done.first
        fields = self._fields(actor, done.ts, token)
        status, dot = 200, f"{actor}:{counter}"
        if operation is Operation.BATCH:
            fields = b'%b,"writes":[%b]' % (fields, results)
        else:
            headers.append(("KVS-Dot", dot))
        headers.append(("KVS-Acks", f"{change.copies}/{self._members.replicas_wanted}"))
        if operation is Operation.PUT:
            status = done.statuses[0]
            headers.append(("ETag", f'"{etag_of_name(dot)}"'))
            if expires := writes[0].expires_at(done.ts):
                headers.append((EXPIRES, stamp(expires)))
        if change.repeated:
            headers.append(("KVS-Repeated", "true"))
        body = b'{"result":"success",%b}\n' % fields
        return Answer(status, body, tuple(headers))

    def _of_refusal(self, refusal: Rejected, *, detailed: bool) -> Answer:
        token = self._tokens.encode(refusal.payload)
        status, body, headers, _ = error_answer(refusal.error, detailed=detailed)
        headers = (*self._headers(token, stale=False, alone=True), *headers)
        if refusal.etag:
            headers = (*headers, ("ETag", f'"{refusal.etag}"'))
        return Answer(status, body, headers)

    def _fields(self, actor: Actor, ts: int, token: str) -> bytes:
        """Return the JSON fields about a write; nothing in them needs an escape."""
        number = self._replica.membership.view.numbers.get(actor_name(actor), 0)
        return (
            f'"node_id":{number},"causal_payload":"{token}","timestamp":"{stamp(ts)}"'
        ).encode()

    def _headers(
        self, token: str, *, stale: bool, alone: bool = False
    ) -> list[tuple[str, str]]:
        """
        Return the first headers of an answer with a payload.

        :param token: of the payload, which goes into a header, too, unless it is long.
        :param alone: whether the body does not contain it; then it may be longer.
        """
        limit = self._header_bytes_accepted if alone else self._header_bytes_max
        headers = [("KVS-Causal-Payload", token)] if 0 < len(token) <= limit else []
        if stale:
            self.stale += 1
            headers.append(_STALE)
        return headers


def _bare(value: bytes, headers: list[tuple[str, str]]) -> Answer:
    """Answer with a value and nothing else, in its own media type."""
    binary = unpack(value)
    if binary is not None:
        media_type, body = binary
    elif value.startswith(b'"'):
        media_type, body = TEXT, msgspec.json.decode(value, type=str).encode()
    else:
        media_type, body = JSON, value
    return Answer(200, body, (*headers, *INERT), media_type)


def _results(
    change: Changed, writes: tuple[Write, ...], *, bare: bool
) -> Iterator[bytes]:
    """Return the result of each write of a batch, as JSON."""
    done = change.executed
    actor, counter = done.first if done else (Actor(""), 0)
    statuses = done.statuses if done else ()
    for at, write in enumerate(writes):
        # Without any version, all writes were checks or found nothing to delete.
        status = statuses[at] if statuses else 200 if write.checks_only else 404
        if bare or not write.made_version(status):
            yield b'{"status":%d}' % status
            continue
        dot = f"{actor}:{counter}".encode()
        tag = b""
        if write.value is not None:
            tag = b'"etag":"%b",' % etag([(actor, counter)]).encode()
        yield b'{"status":%d,%b"dot":"%b"}' % (status, tag, dot)
        counter += 1
