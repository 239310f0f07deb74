"""The optional request log of the Redis port: one line for each command."""

from __future__ import annotations

from twisted.logger import Logger

from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.resp.client import RedisClient

_ANONYMOUS = "{asker} {command}: {status} in {ms} ms"
_NAMED = "{asker} ({token}) {command}: {status} in {ms} ms"


class RequestLog:
    """Logs commands, without their arguments."""

    _log = Logger()

    def write(
        self, client: RedisClient, args: list[bytes], status: int, seconds: float
    ) -> None:
        try:
            token = client.token()
        except Unauthorized:
            token = None
        self._log.info(
            _ANONYMOUS if token is None else _NAMED,
            asker=client.address.rpartition(":")[0],
            token=None if token is None else token.name,
            command=args[0][:50].decode("latin-1").upper(),
            status=status,
            ms=round(seconds * 1000, 1),
        )
