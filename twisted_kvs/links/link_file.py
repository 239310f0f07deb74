"""The file that ``kvs link add`` prints, and that ``KVS_LINK`` names."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Annotated
from urllib.parse import urlsplit

import msgspec

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import KINDS, RULES_MAX, LinkRules, Rule
from twisted_kvs.service.configuration.text_files import read_text

from .authorities import bundle_of
from .calls.reports import REPORT_S, Route

URL_PATH = r"(/[A-Za-z0-9._~%+@:=-]+)*"
"""The path under which a web server passes requests on to head office."""
URL_CHARACTERS_MAX = 500
_URL = rf"^https?://(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(:[0-9]{{1,5}})?{URL_PATH}\Z"
_Fields = dict[str, msgspec.Raw]


class LinkFile(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """All that a shop needs to reach head office, including a secret access token."""

    rules: LinkRules
    office: Annotated[
        list[Annotated[str, msgspec.Meta(pattern=_URL)]],
        msgspec.Meta(min_length=1, max_length=100),
    ]
    """The URLs of head office's nodes, or of its load balancer."""
    token: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._-]+\Z")]
    ca: str = ""
    """The CA certificates to trust for head office; if empty, the system's."""
    report_s: Annotated[float, msgspec.Meta(ge=0.5, le=3600)] = REPORT_S
    """How often the shop reports to head office."""
    allow: Annotated[tuple[str, ...], msgspec.Meta(max_length=RULES_MAX)] | None = None
    """The prefixes under which head office may add ``--push`` and ``--send`` rules, as
    ``PREFIX`` or ``DATABASE/PREFIX``.  None, as in the files that 0.8.0 has written: it
    may add no rule of any kind."""

    @property
    def id(self) -> str:
        """An id that differs for each ``kvs link add``, and is no secret."""
        return hashlib.blake2b(self.token.encode(), digest_size=8).hexdigest()

    @property
    def route(self) -> Route:
        return Route(tuple(self.office), self.ca)

    def encode(self) -> str:
        text = msgspec.json.format(msgspec.json.encode(self)).decode()
        # A mail program or an editor may turn this into an ordinary space.
        return text.replace("\N{NO-BREAK SPACE}", "\\u00a0")


def _is_address(url: str) -> bool:
    if len(url) > URL_CHARACTERS_MAX or not re.match(_URL, url):
        return False
    try:
        return urlsplit(url).port != 0
    except ValueError:  # The port is too high, or no IPv6 address is in the brackets.
        return False


def check_route(route: Route) -> None:
    """Raise ``BadConfiguration`` unless a link's file could have this route."""
    for url in route.office:
        if not _is_address(url):
            raise BadConfiguration(
                f"got the address {url!r:.100}, expected one like https://HOST:PORT"
            )
    if "PRIVATE KEY" in route.ca:
        raise BadConfiguration("got a private key, expected only certificates")
    _check_has_certificate(route.ca)


def _check_has_certificate(ca: str) -> None:
    """
    Raise unless a CA is empty, or of some use.  ``kvs link`` refuses a CA with any
    fault, but the files of 0.9.0 may have one.
    """
    if ca and not bundle_of(ca).certificates:
        raise BadConfiguration("got a CA without a valid certificate, expected PEM")


def check_allowed(prefixes: Iterable[str], field: str) -> None:
    """Raise ``BadConfiguration`` unless a rule could have each of these prefixes."""
    try:
        for prefix in prefixes:
            Rule.parse("push", prefix).check()
    except BadConfiguration as error:
        reason = str(error).replace("push ", "", 1)
        raise BadConfiguration(f"{field}: {reason}") from None


def parse_link_file(text: str) -> LinkFile:
    """Return the content of a file, or raise ``BadConfiguration``."""
    content = text.encode(errors="replace")
    try:
        file = msgspec.json.decode(content, type=LinkFile)
    except (msgspec.DecodeError, RecursionError) as error:
        reason = (_find_wrap(text) or str(error)) if text.strip() else "it is empty"
        raise BadConfiguration(
            f"got an invalid file ({reason}), expected the output of kvs link add"
        ) from None
    _check_fields(msgspec.json.decode(content, type=_Fields))
    file.rules.check()
    check_allowed(file.allow or (), "allow")
    _check_has_certificate(file.ca)
    return file


def _check_fields(fields: _Fields) -> None:
    """
    Refuse a field that an operator has misnamed or misplaced.  With ``CA`` for ``ca``,
    the shop would trust all public CAs.  Other fields may be those of a later release.
    """
    of_file, of_rules = LinkFile.__struct_fields__, LinkRules.__struct_fields__
    for name in msgspec.json.decode(fields["rules"], type=_Fields):
        if name not in of_rules:
            raise BadConfiguration(
                f"rules: got the field {name!r:.100}, expected {', '.join(of_rules)}"
            )
    for name in fields:
        words = re.split(r"[\W_]+", name.lower())
        meant = get_close_matches(name.lower(), (*of_file, *KINDS), n=1, cutoff=0.75)
        meant += ["ca"] * ("ca" in words and "ca" not in fields)
        if meant and name not in of_file:
            where = " inside rules" * (meant[0] in KINDS)
            raise BadConfiguration(
                f"got the field {name!r:.100}, expected {meant[0]!r}{where}"
            )


def _find_wrap(text: str) -> str:
    """
    Say where a line break splits a string, if any does.

    The lines are not joined again: a break may have replaced a blank in a rule.
    """
    for number, line in enumerate(text.strip().split("\n")[:-1], 1):
        if re.sub(r"\\.", "", line).count('"') % 2:
            return (
                f"line {number} ends inside quotes; if a mail program or an editor has "
                "wrapped long lines, send the file again as an attachment"
            )
    return ""


def read_link_file(path: str) -> LinkFile:
    """Read a file in any usual encoding, or raise ``BadConfiguration``."""
    return parse_link_file(read_text(path))
