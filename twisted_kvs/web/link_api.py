"""
The Klein routes of links, which connect shops to their head office.

The package ``links`` does the work.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Literal, Protocol, TypeAlias, TypeVar

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX, RULES_MAX, Rule
from twisted_kvs.core.messages.link_changes import ChangedLinks, LinkChange, LinkRemoval
from twisted_kvs.metrics import Kind, Metric

from .api import Answer, Stream
from .app import answers, app
from .bulk.hooks import LoadHook
from .bulk.target import NodeTarget
from .messages.bodies import Success, to_json
from .messages.parsing import parse_json, parse_query
from .port.request import HttpRequest, Right

PATH, GZIP = "/v1/link", "application/gzip"
BODY_BYTES_MAX = MESSAGE_BYTES_MAX
_PROXY_HEADERS = b"via", b"forwarded", b"x-forwarded-for", b"x-real-ip"
_T = TypeVar("_T")
_HoldId: TypeAlias = Annotated[str, msgspec.Meta(max_length=64)]


class Resume(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of ``POST /kvs/links/resume``."""

    holds: dict[str, list[str]]
    """For the name of each link, the ids of the holds to end."""
    choice: Literal["continue", "fill", "take-back"]


class Preview(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of ``POST /kvs/links/preview``."""

    holds: dict[str, Annotated[list[_HoldId], msgspec.Meta(max_length=RULES_MAX)]]
    """For the name of each link, the ids of the holds that an operator has seen."""


class SomeLinks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of ``POST /kvs/links/check`` and ``POST /kvs/links/count``."""

    links: list[str]
    """The names of some links; empty for all."""


class _GivenRule(Rule, frozen=True, forbid_unknown_fields=True):
    """
    A rule of an operator.  With ``as`` for ``at_office``, it would hand out other keys.
    ``Rule`` itself must take the fields of a newer shop.
    """


class _GivenRules(msgspec.Struct, frozen=True):
    add: list[_GivenRule] = []
    drop: list[_GivenRule] = []


class Counting(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to ``POST /kvs/links/count``."""

    result: Literal["success"] = "success"
    id: str
    """A hold has this in its ``counted_for`` when it has counted again."""


class Identities(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to ``GET /v1/link``."""

    result: Literal["success"] = "success"
    identities: list[str]
    """
    Empty until the first shop has reported.  There are several if that happened during
    a partition, because each side has made its own.
    """


class LinksApi(Protocol):
    """The operations on the cluster's links that these routes call."""

    async def answer_shop(
        self, authorization: bytes, body: bytes, dialled: str
    ) -> Answer | Stream:
        """
        Answer a request of a shop, whose access token the port has checked.

        :param dialled: the URL at which the request has arrived, without the path.
        """

    async def check_removal(self, member: str) -> None:
        """Raise ``BadRequest`` if some shop may reach no member without this one."""

    async def set_for_all(self) -> list[str]:
        """Describe what is set for all shops, in one line for each change."""

    async def identities(self) -> list[str]:
        """Return the identities by which shops may know this cluster."""

    async def status(self, *, shows_keys: bool) -> list[object]:
        """Return the status of each link, with or without names of keys."""

    async def resume(self, asked: Resume) -> None:
        """Store how an operator wants held links to go on; the shops then fetch it."""

    async def count(self, asked: SomeLinks) -> str:
        """Store a request that held rules count again; return its id."""

    async def note_preview(self, shown: Preview) -> None:
        """Store which holds an operator has seen; the status then names them."""

    async def check(self, asked: SomeLinks) -> None:
        """Store an operator's request for a check, which the shops then fetch."""

    async def change(self, asked: LinkChange) -> ChangedLinks:
        """Store new rules, quotas, pauses or addresses, which the shops then fetch."""

    async def remove(self, asked: LinkRemoval) -> ChangedLinks:
        """Remove shops, and delete some of their keys if that is asked for."""

    def load_hook(self, target: NodeTarget, only_new: bool, import_id: str) -> LoadHook:
        """Return what keeps one bulk load from disturbing the links."""

    def metrics(self, *, shows_names: bool) -> Iterator[Metric]:
        """
        Yield the metrics of the links, as they were some seconds ago.

        :param shows_names: if not, each shop has an alias, the same at all nodes.
        """


@dataclass(eq=False)
class LinkApi:
    """The endpoints for shops, and for their operators."""

    app = app

    links: LinksApi | None
    """None at a machine with groups."""

    def _links(self) -> LinksApi:
        if self.links is None:
            raise BadRequest("a cluster with groups (KVS_GROUPS) cannot have links")
        return self.links

    @app.route(PATH, methods=["POST"])
    @answers(Kind.LINK, Right.LINK, body_bytes_max=BODY_BYTES_MAX)
    def link(self, request: HttpRequest) -> Deferred[Answer | Stream]:
        """Answer one call of a shop's link."""
        parse_query(request.query)
        header = request.headers.get(b"authorization", b"")
        answering = self._links().answer_shop(header, request.body, _dialled(request))
        return ensureDeferred(answering)

    @app.route(PATH, methods=["GET"])
    @answers(Kind.STATUS, Right.NONE)
    def identify(self, request: HttpRequest) -> Deferred[Answer]:
        """Tell a shop which cluster this is, before it sends its access token."""
        parse_query(request.query)

        async def answer() -> Answer:
            found = await self.links.identities() if self.links else []
            return Answer(200, to_json(Identities(identities=found)))

        return ensureDeferred(answer())

    @app.route("/kvs/links", methods=["GET"])
    @answers(Kind.STATUS, Right.ADMIN)
    def list_links(self, request: HttpRequest) -> Deferred[Answer]:
        """Return the state of each link of this cluster."""
        parse_query(request.query)
        shows_keys = request.token is None or request.token.reads_all

        async def answer() -> Answer:
            links = await self.links.status(shows_keys=shows_keys) if self.links else []
            for_all = await self.links.set_for_all() if self.links else []
            body = {"result": "success", "links": links, "for_all": for_all}
            return Answer(200, to_json(body))

        return ensureDeferred(answer())

    @app.route("/kvs/links/resume", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def resume_links(self, request: HttpRequest) -> Deferred[Answer]:
        """Let held links go on."""
        parse_query(request.query)
        _check_rights(request, Right.WRITE)  # The resumed link may delete keys.
        body = _body(request, Resume, "holds and choice")
        pending = ensureDeferred(self._links().resume(body))
        return pending.addCallback(lambda _: Answer(200, to_json(Success())))

    @app.route("/kvs/links/count", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def count_holds(self, request: HttpRequest) -> Deferred[Answer]:
        """Let the held rules of links count again what each choice would do."""
        parse_query(request.query)
        body = _body(request, SomeLinks, "a list of links")
        pending = ensureDeferred(self._links().count(body))
        return pending.addCallback(lambda id_: Answer(200, to_json(Counting(id=id_))))

    @app.route("/kvs/links/preview", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def note_preview(self, request: HttpRequest) -> Deferred[Answer]:
        """Note which holds a preview has shown, for the choice that follows it."""
        parse_query(request.query)
        body = _body(request, Preview, "holds")
        pending = ensureDeferred(self._links().note_preview(body))
        return pending.addCallback(lambda _: Answer(200, to_json(Success())))

    @app.route("/kvs/links/check", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def check_links(self, request: HttpRequest) -> Deferred[Answer]:
        """Let the mirrors of links compare their keys, and repair what differs."""
        parse_query(request.query)
        body = _body(request, SomeLinks, "a list of links")
        pending = ensureDeferred(self._links().check(body))
        return pending.addCallback(lambda _: Answer(200, to_json(Success())))

    @app.route("/kvs/links/set", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def set_links(self, request: HttpRequest) -> Deferred[Answer]:
        """Change the rules, quota, pause or addresses of shops."""
        parse_query(request.query)
        # A rule can hand any keys to a shop, or let the shop replace them.
        _check_rights(request, Right.READ, Right.WRITE)
        body = _body(request, LinkChange, "links and a change")
        _body(request, _GivenRules, "rules")
        pending = ensureDeferred(self._links().change(body))
        return pending.addCallback(lambda changed: Answer(200, to_json(changed)))

    @app.route("/kvs/links/remove", methods=["POST"])
    @answers(Kind.STATUS, Right.ADMIN)
    def remove_links(self, request: HttpRequest) -> Deferred[Answer]:
        """Remove shops from the links, with or without their keys."""
        parse_query(request.query)
        _check_rights(request, Right.WRITE)
        body = _body(request, LinkRemoval, "a list of links")
        pending = ensureDeferred(self._links().remove(body))
        return pending.addCallback(lambda changed: Answer(200, to_json(changed)))


def _dialled(request: HttpRequest) -> str:
    """Return the URL that a shop has dialled, or say that a proxy hides it."""
    host = request.headers.get(b"host", b"")[:300].decode("ascii", "replace")
    # By default, nginx speaks HTTP/1.0, and puts the node's address into Host.
    if request.is_http_10 or any(one in request.headers for one in _PROXY_HEADERS):
        return f"a proxy for {host}"
    is_secure = request.connection is not None and request.connection.is_secure()
    return f"{'https' if is_secure else 'http'}://{host}"


def _check_rights(request: HttpRequest, *rights: Right) -> None:
    """Raise ``Forbidden`` unless the access token has these rights for all keys."""
    if request.token is not None:
        for right in rights:
            request.token.check_right(right)
        request.token.check_key("")


def _body(request: HttpRequest, kind: type[_T], content: str) -> _T:
    text = request.body.removeprefix(BOM_UTF8)
    try:
        parse_json(text)  # It refuses deep nesting, and a field that is given twice.
        return msgspec.json.decode(text, type=kind)
    except (BadRequest, msgspec.DecodeError) as error:
        raise BadRequest(f"expected JSON with {content}: {error}") from None
