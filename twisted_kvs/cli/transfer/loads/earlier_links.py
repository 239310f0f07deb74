"""
Guards the links of a cluster of 0.8.0 during an import, as far as a client can.

A link mirrors keys and moves lists between a shop and its head office.  Later releases
pause their links during an import.  A cluster of 0.8.0 cannot, and writes every line
that it gets.  So this module changes the lines in three ways:

* With ``kvs import --keep``, it leaves out the lists and mirrored keys of links.  The
  import would otherwise put jobs back into a list from which they were delivered.
* In a restore, it sends the records of links, which hold their progress, last.  An
  empty head office holds its links until it has these records.  If they came first,
  orders would arrive in a list that the import has yet to replace.
* It leaves out setups, the rules that head office has stored for a shop.  Head office
  gets the rules of each shop's link file instead, since 0.8.0 runs only those.  0.8.0
  would take a shop's stored setup for a link without a name, and keep the keys that it
  pulls read-only for ever.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

import msgspec

from twisted_kvs.client import Client
from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_pause import TRANSIENT
from twisted_kvs.core.keys.link_rules import KINDS, MIRRORS, QUEUES, RECORDS
from twisted_kvs.core.queries.linked_keys import SHOPS, LinkedKeys, rules_of_records
from twisted_kvs.web.bulk.lines import LINE_BYTES_MAX, LineSplitter

_SKIPPED = b'{"type":"checkpoint"}\n'
_UNPAUSED = (
    "a member runs a release that cannot pause links, so elements that shops send "
    "during the import may be lost; keep the shops away until it has ended"
)
_NO_SETUPS = (
    "0.8.0 cannot hold what kvs link set and kvs link rm have changed: a shop whose "
    "rules have changed needs a new file, and a removed one must be revoked"
)
_SETUP_FIELDS = {"changes", "quota", "is_paused", "state", "wanted"}


class _KeyOrCheckpoint(msgspec.Struct, gc=False):
    key: str = ""
    key_base64: bytes = b""
    db: int = 0
    checkpoint: str = ""
    live: bool = False


_decode = msgspec.json.Decoder(_KeyOrCheckpoint).decode


def linked_keys(client: Client) -> LinkedKeys:
    """Return the keys of a cluster's links; none if the token cannot read them."""
    with suppress(Forbidden):
        records = [*client.keys(f"{QUEUES}:"), *client.keys(f"{MIRRORS}:")]
        linked = LinkedKeys(rules_of_records(records))
        linked.set_shops(msgspec.json.encode(one) for _, one in client.items(SHOPS))
        return linked
    return LinkedKeys(None)


class LinkGuard:
    """Rewrites the lines of all bulk loads of one import."""

    def __init__(
        self, kept: LinkedKeys | None, end: str, warn: Callable[[str], object]
    ) -> None:
        """
        :param kept: with ``--keep``, the keys of the cluster's links.
        :param end: the checkpoint of the last backup; empty if that is unknown.
        """
        self._kept, self._end, self._warn = kept, end, warn
        self._records: list[bytes] = []
        self._warnings: set[str] = set()

    def pieces(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield one chunk of whole lines for each chunk of the input."""
        splitter = LineSplitter()
        for piece in pieces:
            yield b"".join(map(self._convert, splitter.feed(piece)))
            if splitter.partial_bytes > 2 * LINE_BYTES_MAX:
                break  # The node refuses such a line.
        yield b"".join(map(self._convert, splitter.end()))

    def _convert(self, text: bytes) -> bytes:
        try:
            line = _decode(text)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return text + b"\n"  # The node says what is wrong with it.
        name = "" if line.db else line.key
        if name.startswith(TRANSIENT if self._kept is None else RECORDS):
            return _SKIPPED
        if self._kept is not None:
            key = encoded_key(line.db, line.key_base64 or line.key.encode())
            if self._kept.written_scope(key):
                self._warn_once(
                    "left out the lists and mirrored keys of links: elements could "
                    "arrive twice, and deleted keys return"
                )
                return _SKIPPED
        elif name.startswith((QUEUES, MIRRORS)):
            self._warn_once(_UNPAUSED)
            self._records.append(text)
            return b""
        elif name.startswith(SHOPS):
            return self._without_setup(text)
        elif line.live and self._end in ("", line.checkpoint):
            records, self._records = self._records, []
            return b"\n".join([*records, text, b""])
        return text + b"\n"

    def _without_setup(self, text: bytes) -> bytes:
        """Return the line of a shop's record as 0.8.0 would have stored it."""
        line = msgspec.json.decode(text)
        record = line.get("value")
        if not isinstance(record, dict) or _SETUP_FIELDS.isdisjoint(record):
            return text + b"\n"
        self._warn_once(_NO_SETUPS)
        if "state" in record or not record.get("name"):
            return _SKIPPED
        rules = file if isinstance(file := record.get("file"), dict) else record
        kept = {one: rules[one] for one in ("name", *KINDS) if one in rules}
        line["value"] = kept | {"issued": record.get("issued", 0)}
        return msgspec.json.encode(line) + b"\n"

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            self._warn(text)
