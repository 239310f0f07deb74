"""What Redis commands get from their node, and the writes that they return to it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from msgspec import Struct

from twisted_kvs.core.crdt.decoded import DecodedValues
from twisted_kvs.core.errors import (
    CapReached,
)
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.replica.pending import KeyFilter
from twisted_kvs.core.replica.recent_reads import RecentReads
from twisted_kvs.core.values import Converted
from twisted_kvs.core.versions import (
    SEAL_TS,
    Antichain,
    Version,
)

from .waiting import WaitingRoom


class Held(NamedTuple):
    """The value of a key in its stored encoding, with its expiry time."""

    value: bytes
    expires: int = 0
    """When the value expires, in microseconds since the epoch; 0: never."""


class Edit(Struct, frozen=True):
    """The buffered write of Redis commands to one key: a new value, or a delete."""

    held: Held | None
    """The key's new value with its expiry time; None deletes the key."""
    changes: bool = True
    """Whether this buffered write changes the key, as WATCH sees it: False for a delete
    that has found no value."""
    renewed_ts: int | None = None
    """For a write that changes only a key's TTL, such as EXPIRE: the original write
    timestamp, which the value keeps.  None for a new value (R31)."""
    merged: bool = False
    """Whether the new value is a CRDT state derived from the stored one (R33)."""


SEALED = Edit(None, renewed_ts=SEAL_TS)
"""The buffered write that deletes a key by a seal: a tombstone that loses against every
concurrent write (R9)."""


class Lua(Protocol):
    """The interface of the Lua interpreter; ``lua/process.py`` implements it."""

    spent_s: float
    """The CPU seconds that Lua scripts and the Redis commands that they call have used
    on this node, less any extensions; the clock for the scripts' time limit."""

    def extend(self, seconds: float) -> None:
        """
        Extend the CPU time limit of the running Lua script, by setting back the clock
        that it is checked against (``spent_s``).
        """

    def run(
        self,
        script: Sequence[object],
        call: Callable[[list[bytes], int], object],
        *,
        since_s: float,
    ) -> object:
        """
        Run a Lua script, and return its result, or its error as a table.

        :param script: its code, its SHA-1 hash, KEYS and ARGV.
        :param call: serves ``redis.call``, given the command's words and the RESP
            version; an exception ends the script.
        :param since_s: the value of ``spent_s`` from which the CPU limit counts.
        :raises KVSError: if the script has exceeded a limit, or cannot run.
        """


@dataclass(slots=True)
class StoreView:
    """
    All that one request's Redis commands get from their node: read access to the stored
    keys, the time, the Lua interpreter, and facts about the cluster.
    """

    siblings: Callable[[str], Antichain]
    wall_us: int
    rng: random.Random
    lua: Lua
    may_renew: Callable[[Version], bool] = lambda version: True
    """
    Returns whether this node may change the TTL of a stored version.  It may not if it
    could have missed a delete whose tombstone is already compacted: the rewrite would
    bring the deleted value back (R31).
    """
    editor: CrdtEditor | None = None
    """Opens stored CRDT values, such as hashes, so that Redis commands can change them;
    None if the request has only read-only commands."""
    listed: Callable[[str], Iterable[tuple[str, Antichain]]] = lambda first: ()
    """Lists the stored keys from a given key on, without their values; it finds the
    internal keys (rows) that hold a list's elements."""
    holds: Callable[[str], bool] | None = None
    """Whether a key belongs to this node's group (shard); None: every key does."""
    search: Callable[[str, KeyFilter], Iterable[tuple[str, Antichain]]] = lambda *_: ()
    """Yields the keys with a prefix that a filter chooses, with their siblings; for
    KEYS and SCAN in Lua scripts."""
    decoded: DecodedValues = field(default_factory=DecodedValues)
    """The node's cache of decoded hashes, sets and sorted sets, which saves Redis
    commands from decoding the same stored value again."""
    may_block: Callable[[], bool] = lambda: True
    """Returns whether a long transaction or script may block this node now, because the
    peers were warned; if not, it warns them (``KeepAlive.may_block``)."""
    is_repeat: bool = False
    """Whether the request's Redis commands were sent before to a replica that did not
    answer, and may have executed them; if so, INCR and the like must not run again."""
    is_stable: Callable[[str], bool] = lambda key: False
    """Returns whether every member has the versions of a list's key.  Then no element
    that is missing here can still be on its way by replication."""
    lacks_rows: bool = False
    """Set when a command has left out list or stream elements because their contents
    have not been replicated to this node yet (R42)."""
    origin: str = ""
    """The node to which the clients of this request's Redis commands are connected.  It
    confirms that they have got the elements that they popped (R43)."""
    repeatable: bool = False
    """Whether the client has sent the Redis commands with an ``Idempotency-Key``, so
    that its retry may still fetch the elements that they have popped."""
    room: WaitingRoom | None = None
    """The queue of clients blocked in BLPOP or the like; None unless this node is the
    cluster's primary (R44)."""
    refusal: CapReached | None = None
    """The error to raise for commands that add data; None unless the node has reached
    the cap on its data size (R45)."""
    reads: RecentReads | None = None
    """Records which keys the commands read; None unless the node evicts by LRU."""
    converted: Converted = ()
    """The large string values in a request's SET and similar commands, each paired with
    its stored encoding.  The node encodes them beforehand in pieces, so that the
    commands do not block it for that."""
