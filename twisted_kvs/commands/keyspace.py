"""What a command sees of the store, and what it changes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from twisted_kvs.core.access_tokens import AccessToken
from twisted_kvs.core.errors import BadRequest, NotServing, ValueDamaged
from twisted_kvs.core.requests import WRITES_MAX
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Antichain, Version, etag, siblings_etag, visible

from .args import Quota

_ABSENT = "-"
"""Begins the mark of a key without a value."""


class Held(NamedTuple):
    """A value as it is stored."""

    value: bytes
    expires: int = 0
    """Microseconds since the epoch; 0: never."""


class Edit(NamedTuple):
    """What commands have done to a key."""

    held: Held | None
    """None deletes."""
    changes: bool = True
    """False for a delete that has found no value."""
    renewed_ts: int | None = None
    """If only the expiry has changed: the timestamp that the value keeps (R31)."""


class Stock(NamedTuple):
    """The keys of a node at one moment."""

    chain: Callable[[str], Antichain]
    wall_us: int
    may_renew: Callable[[Version], bool] = lambda version: True
    """Whether the node would know if a value had been deleted and forgotten (R31)."""


class Keyspace:
    """The keys as one step sees them: with its own edits and earlier ones."""

    def __init__(
        self, stock: Stock, earlier: Mapping[str, Edit], token: AccessToken | None
    ) -> None:
        """:param token: says which keys the client may use; None: all."""
        self._stock, self._earlier, self._token = stock, earlier, token
        self.wall_us = stock.wall_us
        self.edits: dict[str, Edit] = {}
        self.used = Quota()
        """Counts what the commands do with values."""
        self._read_quota = Quota()
        self._sizes: dict[str, int] = {}
        """The stored bytes of each key that was read or deleted."""

    @property
    def stored_bytes(self) -> int:
        """How much the step has loaded from the store."""
        return sum(self._sizes.values())

    def get(self, key: str) -> Held | None:
        """
        Return the value of a key.

        :raises ValueDamaged: if another replica should be asked.
        """
        self._read(key)
        held = self._held(key)
        if held is not None and held.value == DAMAGED:
            raise ValueDamaged("a value is damaged on the disk of this node")
        return held

    def has(self, key: str) -> bool:
        """Return whether a key has a value."""
        self._read(key)
        return self._held(key) is not None

    def put(self, key: str, value: bytes, expires: int = 0) -> None:
        """Write a key."""
        self._write(key)
        self.edits[key] = Edit(Held(value, expires))

    def renew(self, key: str, held: Held, expires: int) -> None:
        """Change only when the value of a key expires; 0: never."""
        self._write(key)
        edit = self._edit(key)
        if edit is None:
            version = self._version(key)
            assert version is not None, "there is no value to renew"
            if not self._stock.may_renew(version):
                raise NotServing(
                    "this node reaches no replica that serves, so the value may have "
                    "been deleted; ask another node"
                )
            edit = Edit(held, renewed_ts=version.ts)
        self.edits[key] = edit._replace(held=Held(held.value, expires))

    def delete(self, key: str) -> bool:
        """Delete a key; return whether it had a value."""
        self._write(key)
        self._load(key)
        had = self._held(key) is not None
        if had or self._edit(key) is None:
            self.edits[key] = Edit(None, changes=had)
        return had

    def mark(self, key: str) -> str:
        """Return a text by which ``has_changed`` knows the stored state of a key."""
        self._read(key)
        chain = self._stock.chain(key)
        if visible(chain, wall_us=self.wall_us):
            return siblings_etag(chain)
        return _ABSENT + " ".join([etag([version.dot]) for version in chain])

    def has_changed(self, key: str, mark: str) -> bool:
        """Return whether a key was written, or has expired, since it had a mark."""
        now, edit = self.mark(key), self._edit(key)
        if edit is not None and edit.changes:
            return True
        if now.startswith(_ABSENT) and mark.startswith(_ABSENT):
            # Compaction seals what was there, and then drops it; that is no change.
            return any(
                etag([version.dot]) not in mark
                for version in self._stock.chain(key)
                if mark == _ABSENT or not version.is_seal
            )
        return now != mark

    def _read(self, key: str) -> None:
        self._check(key, "read")
        self._read_quota.spend(self._load(key))

    def _write(self, key: str) -> None:
        self._check(key, "write")
        if len(self.edits) == WRITES_MAX and key not in self.edits:
            raise BadRequest(
                f"this writes too many keys at once; the limit is {WRITES_MAX}"
            )

    def _check(self, key: str, right: str) -> None:
        if self._token is not None:
            self._token.check_right(right)
            self._token.check_key(key)

    def _load(self, key: str) -> int:
        """Count the stored bytes of a key; return them the first time, else 0."""
        if key in self._sizes:
            return 0
        self._sizes[key] = sum([len(v.value or b"") for v in self._stock.chain(key)])
        return self._sizes[key]

    def _edit(self, key: str) -> Edit | None:
        return self.edits.get(key) or self._earlier.get(key)

    def _version(self, key: str) -> Version | None:
        return visible(self._stock.chain(key), wall_us=self.wall_us)

    def _held(self, key: str) -> Held | None:
        if edit := self._edit(key):
            return edit.held
        version = self._version(key)
        return (
            Held(version.value, version.expires) if version and version.value else None
        )
