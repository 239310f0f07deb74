"""A row of the table of commands, and a call of one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Flag, auto
from typing import Any, Generic, NamedTuple, TypeVar

from msgspec import Struct

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.keys import stored_key
from twisted_kvs.core.messages.requests import Needs
from twisted_kvs.metrics import Kind

from .args import Args, Quota, wrong_count

_Subject = TypeVar("_Subject")
_Result = TypeVar("_Result")


class Runs(Flag):
    """When a command runs although others are refused or queued."""

    NORMALLY = 0
    BEFORE_LOGIN = auto()
    IN_MULTI = auto()
    SUBSCRIBED = auto()
    WAITING = auto()
    """It waits for others without a bound, so EXEC cannot run it."""
    ALWAYS = BEFORE_LOGIN | IN_MULTI | SUBSCRIBED


class KeyPlaces(NamedTuple):
    """Which arguments are keys, counted from 1; ``last`` is -1 for the last one."""

    first: int
    last: int
    step: int = 1
    counted: bool = False
    """Whether the number of further keys comes behind these, and then those keys."""

    def find(self, words: list[bytes]) -> list[bytes]:
        """Return the keys among the arguments of a command."""
        first, last, step, counted = self
        named = words[first - 1 : last if last >= 0 else None : step]
        if counted and words[last].isdigit() and len(words[last]) < 10:
            named += words[last + 1 :][: int(words[last])]
        return named


class Command(NamedTuple, Generic[_Subject, _Result]):
    """A command of Redis."""

    name: str
    """In lower case."""
    arity: int
    """The number of arguments, name included; negative: at least so many."""
    run: Callable[[_Subject, Args], _Result]
    kind: Kind = Kind.OTHER
    keys: KeyPlaces | None = None
    """With keys the command is a function of a ``Keyspace``, else of its client."""
    needs: Needs | Callable[[Sequence[bytes]], Needs] = Needs.READS
    """Of a command with keys; it may depend on the arguments."""
    runs: Runs = Runs.NORMALLY

    @property
    def writes(self) -> bool:
        """Whether it may change the keys that it names."""
        return self.needs is not Needs.READS

    def check(self, count: int) -> None:
        """Raise an error if the number of arguments, name included, is wrong."""
        if count != self.arity if self.arity > 0 else count < -self.arity:
            raise wrong_count(self.name)


class RedisCall(Struct, frozen=True):
    """A command with the arguments that a client has sent."""

    command: Command[Any, Any]
    words: list[bytes]
    """Without the name."""
    value_bytes_max: int
    database: int

    def args(self) -> Args:
        """Return a new cursor."""
        return Args(
            self.command.name,
            self.words,
            self.value_bytes_max,
            Quota(),
            database=self.database,
        )

    def needs(self) -> Needs:
        """Return what the call needs as a step."""
        needs = self.command.needs
        return needs if isinstance(needs, Needs) else needs(self.words)

    def allowed(self, token: AccessToken | None) -> list[str]:
        """
        Return the keys that the call names, if the client may use them so.

        Whether a write also needs the right to read shows when it runs.
        """
        keys = self.named()
        if token is not None and keys:
            token.check_right("write" if self.command.writes else "read")
            for key in keys:
                token.check_key(key)
        return keys

    def named(self) -> list[str]:
        """
        Return the keys that the call names.

        :raises KVSError: if this store cannot have one of them.
        """
        if self.command.keys is None:
            return []
        named = self.command.keys.find(self.words)
        return [stored_key(self.database, raw) for raw in named]


def by_name(
    *commands: Command[_Subject, _Result],
) -> dict[bytes, Command[_Subject, _Result]]:
    """Return commands by their names in upper case."""
    return {command.name.upper().encode(): command for command in commands}
