"""
Counts the errors that Redis clients get, by command, and logs each refusal once.

A command counts as refused if Redis itself might have run it: the command is not
supported, exceeds a limit or is not allowed, or the node is overloaded or full.  Cache
libraries hide such errors, so a trial run would seem to work.  With any other error,
such as WRONGTYPE, the command counts as failed.

Invariants: the number of names and codes is limited.  A name has only letters, digits
and ``_.|-``.  A reason has no key and no value.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec
from twisted.logger import Logger

from twisted_kvs.commands.refusals import REASONS
from twisted_kvs.core.errors import BadRequest, KVSError, Unauthorized
from twisted_kvs.metrics import Metric, counter

from .refused_writes import CAUSES

NAMES_MAX = CODES_MAX = 100
"""Limits for the names that clients have made up, and for the codes of errors, which
scripts can make up."""
OTHER = "other"
"""Stands for a name that is beyond the limit, or does not look like a command."""
UNSUPPORTED = "unsupported"
_WORD = re.compile(rb"[A-Za-z_][\w.-]{0,30}")
_CONTAINERS = frozenset(
    b"CLIENT CLUSTER COMMAND CONFIG FUNCTION LATENCY MEMORY OBJECT PUBSUB SCRIPT "
    b"SENTINEL SLOWLOG XGROUP XINFO".split()
)
"""The commands with subcommands, of which this store may support only some."""
_REDIS_PY_PROBE = "client|maint_notifications"
"""A command that redis-py tries on each connection; it expects the error."""
# Recognize these errors by their text, since only the text travels between nodes.
_UNSUPPORTED = re.compile(
    r"(?:ERR )?((?:[A-Z_ -]{1,40}|this form of CLUSTER) is not supported: [ -~]{,200}"
    r"|unknown (?:sub)?command|only CONFIG GET[ -~]{,200})"
)
_REASONS = {
    UNSUPPORTED: "this store does not support these arguments",
    "forbidden": "the access token or a link does not allow it",
    "unavailable": (
        "the node was overloaded or reached no primary, or an equal script was running"
    ),
    "full": "the cap is reached, or the disk is full",
}
"""These replace the texts of errors that may quote a key or an argument."""


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """How often a node has refused a Redis command for one cause."""

    command: str
    cause: str
    """``unsupported``, ``too_large``, ``forbidden``, ``unavailable`` or ``full``."""
    reason: str
    """The reason that was logged for the first refusal."""
    count: int


class RefusedCommands:
    """The refusals and failures of the commands of a node's Redis clients."""

    _log = Logger()

    def __init__(self) -> None:
        self.codes = Counter[str]()
        """All errors, by their first word."""
        self.failures = Counter[str]()
        self._counts = Counter[tuple[str, str]]()
        self._reasons: dict[tuple[str, str], str] = {}
        self._unknown_names: set[str] = set()

    def record(
        self,
        words: Sequence[bytes],
        error: KVSError,
        *,
        code: bytes,
        is_known: bool,
        client: str,
    ) -> None:
        """
        Count an error that a client gets.

        :param words: the command; the first two words are enough.
        :param code: the first word of the error's reply.
        :param is_known: whether this store has a command of this name.
        """
        word = code.decode() if _WORD.fullmatch(code) else "ERR"
        has_room = word in self.codes or len(self.codes) < CODES_MAX
        self.codes[word if has_room else "ERR"] += 1
        if isinstance(error, Unauthorized):
            return  # A client without an access token must not use up the names.
        unsupported = _UNSUPPORTED.match(str(error))
        cause = CAUSES.get(error.status)
        if cause is None and (unsupported or isinstance(error, BadRequest)):
            cause = UNSUPPORTED
        if unsupported and words[0].upper() in _CONTAINERS:
            name = self._name(words[:2], is_known=False)
        else:
            name = self._name(words[:1], is_known or words[0].upper() in REASONS)
        if cause is None or name == _REDIS_PY_PROBE:
            self.failures[name] += 1
            return
        self._counts[name, cause] += 1
        if (name, cause) not in self._reasons:
            reason = unsupported[1] if unsupported else _REASONS.get(cause, str(error))
            self._reasons[name, cause] = reason
            self._log.warn(
                "refused the Redis command {command} of {client}: {reason}; further "
                "ones are only counted, in kvs_redis_commands_refused_total",
                command=name,
                client=client,
                reason=reason,
            )

    def _name(self, words: Sequence[bytes], is_known: bool) -> str:
        if not all(map(_WORD.fullmatch, words)):
            return OTHER
        name = b"|".join(words).decode().lower()
        if not (is_known or name in self._unknown_names):
            if len(self._unknown_names) >= NAMES_MAX:
                return OTHER
            self._unknown_names.add(name)
        return name

    def refusals(self) -> list[Refusal]:
        """Return the refusals since the start, the most frequent first."""
        return [
            Refusal(command=key[0], cause=key[1], reason=self._reasons[key], count=n)
            for key, n in self._counts.most_common()
        ]

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_redis_commands_refused",
            "Commands of this node's Redis clients that were refused.",
            self._counts,
            "command",
            "cause",
        )
