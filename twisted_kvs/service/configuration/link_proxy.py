"""
The HTTP proxy through which a shop dials head office.

Invariant: no message and no ``repr`` has the proxy's user name or password.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field
from urllib.parse import unquote_to_bytes

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.names import PORT_MAX

from .variables import LINK_PROXY

_URL = re.compile(
    r"(?i:http://)?(?:(?P<user>[^:/\s]*)(?::(?!//)(?P<password>[^\r\n]*))?@)?"
    r"(?P<host>\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):(?P<port>[0-9]{1,5})/?"
)


@dataclass(frozen=True, slots=True)
class LinkProxy:
    """The value of ``KVS_LINK_PROXY``."""

    host: str
    port: int
    authorization: bytes = field(default=b"", repr=False)
    """The value of the header ``Proxy-Authorization``; empty without a user name."""

    def __str__(self) -> str:
        return f"{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


def parse_link_proxy(text: str) -> LinkProxy:
    """Return the proxy in a URL, or raise ``BadConfiguration``."""
    url = _URL.fullmatch(text.strip())
    if url is None or not 0 < int(url["port"]) <= PORT_MAX:
        raise BadConfiguration(
            f"{LINK_PROXY}: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT"
            "; the value is not shown, since it may have a password"
        )
    authorization = b""
    if url["user"] is not None:
        pair = f"{url['user']}:{url['password'] or ''}".encode(errors="surrogateescape")
        authorization = b"Basic " + base64.b64encode(unquote_to_bytes(pair))
    return LinkProxy(url["host"].strip("[]"), int(url["port"]), authorization)
