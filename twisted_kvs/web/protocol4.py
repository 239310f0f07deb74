"""
Forwarding while the cluster uses protocol version 4, whose answers are HTTP text.

Results become that text when they leave a node, and the text becomes results when it
arrives, so no other module sees it.  This module goes when version 4 does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail

from twisted_kvs.core.causality import Actor, Dot, Name
from twisted_kvs.core.errors import (
    BadPeerMessage,
    ConditionFailed,
    IdempotencyMismatch,
    KVSError,
    NotServing,
    PeerUnreachable,
    TooLarge,
)
from twisted_kvs.core.forwards import (
    TYPED_PROTOCOL,
    Forward,
    ForwardAnswer,
    Forwarded,
    ForwardGets,
    GetAnswers,
    Got,
)
from twisted_kvs.core.messages import PeerAnswer, PeerRequest
from twisted_kvs.core.payload import PayloadCodec
from twisted_kvs.core.protocol import PROTOCOL_VERSION
from twisted_kvs.core.requests import Executed, Hidden, Operation, RequestOptions, Write
from twisted_kvs.core.results import (
    Changed,
    Entry,
    Examined,
    Followed,
    Listed,
    Read,
    Rejected,
    Result,
    Sibling,
)
from twisted_kvs.core.values import Binary, pack
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.peers.api import PeerTransport, Reply

from .answers import Answers
from .bodies import (
    BatchStored,
    CheckpointLine,
    KeyLine,
    KeyState,
    Listing,
    ResetLine,
    Stored,
    Versions,
    VersionState,
)
from .kinds import parse_content
from .names import key_of

_REJECTIONS = {
    error.status: error.code
    for error in (ConditionFailed, IdempotencyMismatch, NotServing, TooLarge)
}
_UNREADABLE = KVSError, LookupError, TypeError, ValueError, msgspec.DecodeError
_decode = msgspec.json.decode
_read_line = msgspec.json.Decoder(KeyLine | ResetLine | CheckpointLine).decode


def answer_peer(
    node: Node,
    sender: Name,
    boot_id: int,
    request: PeerRequest,
    *,
    version: int,
    asker_left: Callable[[], bool] = lambda: False,
) -> Deferred[PeerAnswer]:
    """Answer as ``Node.answer_peer`` does, in the form that ``version`` has."""
    as_text = version < TYPED_PROTOCOL and isinstance(request, Forward | ForwardGets)
    answered = node.answer_peer(
        sender,
        boot_id,
        _with_values(request) if as_text else request,
        version=version,
        asker_left=asker_left,
    )
    return answered.addCallback(_to_text, node, request) if as_text else answered


def _with_values(request: PeerRequest) -> PeerRequest:
    """Ask for values even if the client has them: a 304 may be impossible."""
    if isinstance(request, ForwardGets):
        return ForwardGets([replace(get, unless=()) for get in request.gets])
    assert isinstance(request, Forward)
    return replace(request, options=replace(request.options, unless=()))


def _to_text(answer: PeerAnswer, node: Node, request: PeerRequest) -> PeerAnswer:
    if not isinstance(answer, Forwarded):
        return answer
    answer = node.messenger.read(answer)
    write = Answers(node).write
    if isinstance(request, ForwardGets):
        got: list[Got | None] = []
        for get, read in zip(request.gets, answer.results, strict=True):
            options = RequestOptions(unless=get.unless, bare=get.bare)
            keys = (Write(get.key),)
            got.append(
                Got(*write(read, Operation.GET, keys, options)) if read else None
            )
        return GetAnswers(answer.lamport, got)
    [result] = answer.results
    assert isinstance(request, Forward) and result is not None
    text = write(result, request.operation, request.writes, request.options)
    done = result.executed if isinstance(result, Changed) else None
    return ForwardAnswer(
        status=text.status,
        body=text.body,
        headers=list(text.headers),
        vector=dict(result.payload.vector) if isinstance(result, Changed) else {},
        lamport=answer.lamport,
        executed=done if done and done.digest else None,
        content_type=text.content_type,
    )


class TextReadingTransport:
    """A ``PeerTransport`` that returns results, also if a peer answers with text."""

    def __init__(self, transport: PeerTransport, payloads: PayloadCodec) -> None:
        self._transport = transport
        self._payloads = payloads

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        ask = self._transport.ask
        if version >= TYPED_PROTOCOL or not isinstance(request, Forward):
            return ask(
                peer, request, connect_s=connect_s, total_s=total_s, version=version
            )
        if request.options.steps or request.options.ordered or request.options.skipped:
            # The version has fallen since the request began (R29).
            return fail(PeerUnreachable(f"{peer} may not know this request"))
        sent = _exact(request)
        asked = ask(peer, sent, connect_s=connect_s, total_s=total_s, version=version)
        return asked.addCallback(self._from_text, request)

    def close(self) -> Deferred[None]:
        return self._transport.close()

    def _from_text(self, reply: Reply, request: Forward) -> Reply:
        text = reply.answer
        if not isinstance(text, ForwardAnswer):
            return reply
        try:
            result = self._read(text, request)
        except _UNREADABLE as error:
            raise BadPeerMessage(f"an answer cannot be read: {error}") from None
        return reply._replace(answer=Forwarded(text.lamport, [result]))

    def _read(self, text: ForwardAnswer, request: Forward) -> Result:
        headers, operation = dict(text.headers), request.operation
        staleness = headers.get("KVS-Staleness")

        def common(token: str = headers.get("KVS-Causal-Payload", "")) -> Any:
            return {
                "payload": self._payloads.decode(token),
                "fresh": "KVS-Stale" not in headers,
                "staleness_s": None if staleness is None else float(staleness),
            }

        if text.status == 404:
            return Read(version=None, etag="", siblings=0, **common())
        if text.status >= 400:
            fields, code = _decode(text.body), _REJECTIONS[text.status]
            at = fields.get("at", 0 if code == ConditionFailed.code else None)
            etag = headers.get("ETag", "").strip('"')
            return Rejected(
                code=code, message=fields["msg"], at=at, etag=etag, **common()
            )
        if operation is Operation.WATCH:
            *lines, end = map(_read_line, text.body.splitlines())
            return Followed(
                reset=any(isinstance(line, ResetLine) for line in lines),
                entries=[_entry(line) for line in lines if isinstance(line, KeyLine)],
                checkpoint=end.checkpoint,
                live=end.live,
                **common(end.causal_payload) | {"fresh": end.stale is UNSET},
            )
        if operation is Operation.KEYS:
            page = _decode(text.body, type=Listing)
            return Listed(
                entries=[_entry(state) for state in page.keys],
                folders=page.prefixes,
                next=page.next,
                **common(page.causal_payload),
            )
        if operation.reads:
            body = _decode(text.body, type=Versions)
            examined = _examined(body, common(body.causal_payload))
            if operation is Operation.VERSIONS:
                return examined
            return _as_read(examined, request.writes[0].key)
        stored = _decode(text.body, type=BatchStored if _batch(request) else Stored)
        return Changed(
            executed=text.executed or _executed(stored, text, headers, request),
            copies=int(headers.get("KVS-Acks", "0").partition("/")[0]),
            repeated="KVS-Repeated" in headers,
            **common(stored.causal_payload),
        )


def _batch(request: Forward) -> bool:
    return request.operation is Operation.BATCH


def _exact(request: Forward) -> Forward:
    """
    Return a request whose answer leaves nothing out.

    The answer to a GET does not say how its value is stored; that to VERSIONS does.
    """
    gets = request.operation is Operation.GET
    return replace(
        request,
        operation=Operation.VERSIONS if gets else request.operation,
        options=replace(request.options, bare=False, unless=()),
    )


def _executed(
    stored: Stored | BatchStored,
    text: ForwardAnswer,
    headers: Mapping[str, str],
    request: Forward,
) -> Executed | None:
    if stored.timestamp is None:
        return None
    if isinstance(stored, Stored):
        first, statuses = headers["KVS-Dot"], [text.status]
    else:
        first, *_ = [write.dot for write in stored.writes if write.dot]
        statuses = [write.status for write in stored.writes]
    ts = _microseconds(stored.timestamp)
    return Executed(request.options.id, b"", _dot(first), ts, statuses)


def _entry(state: KeyState) -> Entry:
    key = key_of(state, any_name=True)
    if state.deleted:
        return Entry(key)
    return Entry(
        key,
        _value(state),
        _microseconds(state.expires or ""),
        state.etag or "",
        _microseconds(state.timestamp or ""),
        state.node_id or 0,
        state.siblings or 1,
    )


def _examined(body: Versions, common: Mapping[str, Any]) -> Examined:
    siblings = [
        Sibling(
            _dot(one.dot),
            None if one.deleted else _value(one),
            _microseconds(one.expires or ""),
            _microseconds(one.timestamp),
            one.node_id,
            joined=one.shown,
        )
        for one in body.versions
    ]
    examined = Examined(siblings=siblings, etag=body.etag or "", **common)
    if body.merged:
        # The version has fallen since such values were written (R29).
        state = KeyState(key="", **body.merged)
        value = None if state.deleted else _value(state)
        merged = Hidden(value, _microseconds(state.expires or ""))
        examined = replace(examined, merged=merged)
    if not body.write:
        return examined
    return replace(examined, fate=body.write.fate, held_by=body.write.held_by)


def _as_read(examined: Examined, key: str) -> Read:
    version = None
    if examined.etag:
        won = examined.siblings[0]
        shown = examined.merged or won
        version = Version(*won.dot, key, shown.value, won.ts, {}, shown.expires)
    return Read(
        version=version,
        etag=examined.etag,
        siblings=len(examined.siblings),
        payload=examined.payload,
        fresh=examined.fresh,
        staleness_s=examined.staleness_s,
    )


def _value(state: KeyState | VersionState) -> bytes:
    if isinstance(state.base64, bytes):
        return pack(Binary(state.content_type or "", state.base64))
    text = bytes(state.value) if isinstance(state.value, msgspec.Raw) else b""
    return parse_content(state.kind, text, None) if state.kind else text


def _dot(name: str) -> Dot:
    actor, _, counter = name.rpartition(":")
    return Actor(actor), int(counter)


def _microseconds(stamp: str) -> int:
    return int(stamp.replace(".", "") or 0)
