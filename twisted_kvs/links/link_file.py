"""The file that ``kvs link add`` prints, and that ``KVS_LINK`` names."""

from __future__ import annotations

import re
from typing import Annotated

import msgspec
from twisted.internet.ssl import Certificate

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.service.configuration.text_files import read_text

from .link import REPORT_S

URL_PATH = r"(/[A-Za-z0-9._~%+@:=-]+)*"
"""The path under which a web server passes requests on to head office."""
_URL = rf"^https?://(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(:[0-9]{{1,5}})?{URL_PATH}\Z"
_CERTIFICATE = re.compile(
    "-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL
)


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

    def encode(self) -> str:
        return msgspec.json.format(msgspec.json.encode(self)).decode()

    def certificates(self) -> list[Certificate]:
        """Return the certificates in ``ca``, or raise ``BadConfiguration``."""
        try:
            parsed = [*map(Certificate.loadPEM, _CERTIFICATE.findall(self.ca))]
        except Exception:  # pyOpenSSL and cryptography have errors of their own.
            parsed = []
        if self.ca and not parsed:
            raise BadConfiguration("got a CA without a valid certificate, expected PEM")
        return parsed


def parse_link_file(text: str) -> LinkFile:
    """Return the content of a file, or raise ``BadConfiguration``."""
    try:
        file = msgspec.json.decode(text.encode(errors="replace"), type=LinkFile)
    except (msgspec.DecodeError, RecursionError) as error:
        reason = (_find_wrap(text) or str(error)) if text.strip() else "it is empty"
        raise BadConfiguration(
            f"got an invalid file ({reason}), expected the output of kvs link add"
        ) from None
    file.rules.check()
    file.certificates()
    return file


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
