"""
``POST /v1/commands``: run Redis commands on keys as one transaction.

As in a batch, all of them are executed or none: an error in one command discards the
writes of the others.

Rules: R22, repeated requests; R57, steps.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Annotated, Literal, NamedTuple, TypeAlias

import msgspec

from twisted_kvs.commands.args import quoted
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.refusals import REASONS
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped, unpack_reply
from twisted_kvs.commands.steps import StepPlan, plan
from twisted_kvs.commands.table import KEY_COMMANDS, UNNAMED
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge
from twisted_kvs.core.keys.databases import database_and_name, is_encoded
from twisted_kvs.core.keys.validation import check_key, check_not_reserved
from twisted_kvs.core.messages.requests import WRITES_MAX, StepKind, Write
from twisted_kvs.core.values import is_readable

from .batches import parse_expected
from .kinds import Bytes
from .names import Database, key_in
from .parsing import Fields

COMMANDS_MAX, WORDS_MAX = 1000, 50_000
"""Limits for one ``POST /v1/commands``: the number of Redis commands, and of their
names and arguments together.  They allow writing the largest hash in one request."""
_EXPECTED = "expected one for keys, strings, counters, hashes, sets, lists or streams"


Word: TypeAlias = str | int | float | Bytes


class Commands(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Commands of Redis that use keys: all of them are executed, or none."""

    commands: Annotated[
        list[Annotated[list[Word], msgspec.Meta(min_length=1)]],
        msgspec.Meta(min_length=1, max_length=COMMANDS_MAX),
    ]
    """Each command is a list of its name and its arguments."""
    if_match: Annotated[dict[str, str], msgspec.Meta(max_length=WRITES_MAX)] = {}
    """Only if these keys have these ETags; ``*``: any value."""
    if_none_match: Annotated[
        dict[str, Literal["*"]], msgspec.Meta(max_length=WRITES_MAX)
    ] = {}
    """Only if these keys have no value."""
    db: Database | msgspec.UnsetType = msgspec.UNSET
    """The database, 0 by default.  With it, keys may be any bytes."""
    causal_payload: str | None = None


class Planned(NamedTuple):
    """A checked ``POST /v1/commands``: the transaction to run, and its conditions."""

    step: StepPlan
    conditions: tuple[Write, ...]


_decode = msgspec.json.Decoder(Commands).decode


def parse_commands(
    fields: Fields, token: AccessToken | None, *, value_bytes_max: int
) -> Planned:
    """
    Parse and authorize the body of ``POST /v1/commands``, and plan its execution.

    :param fields: the fields of the JSON body.
    :raises KVSError: if it is invalid or not allowed; ``at`` names a bad command.
    """
    try:
        body = _decode(msgspec.json.encode(fields))
    except msgspec.ValidationError as error:
        raise BadRequest(str(error)) from None
    if (words := sum(map(len, body.commands))) > WORDS_MAX:
        raise TooLarge(f"the commands have {words} words; the limit is {WORDS_MAX}")
    database = None if isinstance(body.db, msgspec.UnsetType) else body.db
    calls = []
    for at, command in enumerate(body.commands):
        try:
            calls.append(_call(command, database, value_bytes_max))
            calls[-1].allowed(token)
        except KVSError as error:
            raise _error_in_command(at, error) from None
    conditions = _conditions(body, database)
    planned = plan(calls, {}, token)
    if token is not None:
        for condition in conditions:
            # Require "read": a condition reveals something about the value.
            token.check_right("read")
            token.check_key(condition.key)
    step = msgspec.structs.replace(planned.step, whole=True)
    needs = StepKind.DECISION if conditions else planned.needs
    return Planned(msgspec.structs.replace(planned, step=step, needs=needs), conditions)


def _call(words: list[Word], database: int | None, value_bytes_max: int) -> RedisCall:
    name, *arguments = [
        word.base64 if isinstance(word, Bytes) else str(word).encode() for word in words
    ]
    command = KEY_COMMANDS.get(name.upper())
    if command is None or command.name == "watch" or command.keys is UNNAMED:
        why = REASONS.get(name.upper(), _EXPECTED)
        raise BadRequest(f"unknown command {quoted(name)!r}: {why}")
    command.check(len(words))
    call = RedisCall(command, arguments, value_bytes_max, database=database or 0)
    if database is not None:
        return call
    for key in filter(is_encoded, call.named()):
        # Refuse the key, which needs ``db``; one of these checks raises the reason.
        try:
            check_not_reserved(check_key(database_and_name(key)[1].decode()))
        except UnicodeDecodeError:
            raise BadRequest("the key is not valid UTF-8") from None
    return call


def _conditions(body: Commands, database: int | None) -> tuple[Write, ...]:
    if in_both := body.if_match.keys() & body.if_none_match.keys():
        raise BadRequest(f"{min(in_both)[:200]!r} is in if_match and in if_none_match")
    expected: Mapping[str, tuple[str, ...]] = {
        **{key: parse_expected(etag) for key, etag in body.if_match.items()},
        **dict.fromkeys(body.if_none_match, ()),
    }
    return tuple(
        Write(key_in(database, key), None, etags, checks_only=True)
        for key, etags in expected.items()
    )


def _error_in_command(at: int, error: KVSError) -> KVSError:
    kind = BadRequest if isinstance(error, RedisError) else type(error)
    return kind(f"commands[{at}]: {str(error).removeprefix('ERR ')}", at=at)


def results_of(packed: bytes) -> list[object] | KVSError | None:
    """
    Return the replies of a transaction as JSON values, or the error that aborted it.

    :returns: None if the request repeats an ``Idempotency-Key``, and the replies of its
        first run were too long to be remembered.
    """
    if not packed:
        return None
    outcome = unpack_reply(packed)
    if isinstance(outcome, KVSError):
        return outcome
    assert isinstance(outcome, list), outcome
    if isinstance(outcome[-1], KVSError):
        return _error_in_command(len(outcome) - 1, outcome[-1])
    return list(map(json_of_reply, outcome))


def json_of_reply(reply: Reply) -> object:
    """Convert a reply for JSON.  Maps become lists, so every object is ``Bytes``."""
    match reply:
        case bytes():
            return reply.decode() if is_readable(reply) else Bytes(reply)
        case float() if math.isinf(reply):
            return str(reply)
        case Shaped(shape=Shape.STREAMS, items=items):
            return json_of_reply([items[at : at + 2] for at in range(0, len(items), 2)])
        case Shaped(shape=Shape.DECIMAL, items=[bytes(digits)]):
            return float(digits)
        case Shaped():
            return None if reply.shape is Shape.MISSING else json_of_reply(reply.items)
        case dict():
            return json_of_reply([one for pair in reply.items() for one in pair])
        case list():
            texts = [one for one in reply if isinstance(one, bytes)]
            # Check a list of texts in one piece, which is five times as fast.
            if len(texts) == len(reply) and is_readable(b" ".join(texts)):
                return list(map(bytes.decode, texts))
            return list(map(json_of_reply, reply))
    return reply
