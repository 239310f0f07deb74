"""Checks whether a step may run a command, and use a key, at this node."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.databases import in_words
from twisted_kvs.core.errors import MAYBE_EXECUTED, BadRequest, NotServing, Unanswered
from twisted_kvs.core.versions import Version

from .command import Command, Trait
from .store_view import StoreView


class Access(Struct, gc=False):
    """What one step may do.  Each check raises a ``KVSError`` that ends the step."""

    _store_view: StoreView
    token: AccessToken | None
    """That of the client; None allows all keys."""

    def check_command(self, command: Command[Any, Any]) -> None:
        """Raise ``CapReached`` at the cap if the command may add data (R45)."""
        refusal = self._store_view.refusal
        if refusal and command.writes and Trait.AT_CAP not in command.traits:
            raise refusal.with_traceback(None)

    def check_key(self, key: str, right: str) -> None:
        """Check that the token allows a key, and that it belongs to this group."""
        if self.token is not None:
            self.token.check_right(right)
            self.token.check_key(key)
        holds = self._store_view.holds
        if holds is not None and not holds(key):
            # Only scripts and SORT get here.  Clients know the first words from Redis.
            raise BadRequest(
                "Script attempted to access a non local key in a cluster node: "
                f"{in_words(key)}; nothing was written"
            )

    def check_listing(self, prefix: str) -> None:
        """Check that the token may read all keys with a prefix."""
        if self.token is not None:
            self.token.check_right("read")
            self.token.check_key(prefix)

    def check_first_run(self) -> None:
        """
        Raise ``Unanswered`` if another replica may have run this request already.

        Call this before a change that is not idempotent, such as an increment (R33).
        """
        if self._store_view.is_repeat:
            raise Unanswered(MAYBE_EXECUTED)

    def check_renewal(self, version: Version) -> None:
        """Raise ``NotServing`` if a new TTL might revive a deleted value (R31)."""
        if not self._store_view.may_renew(version):
            raise NotServing(
                "this node reaches no replica that serves, so the value may have "
                "been deleted; ask another node"
            )
