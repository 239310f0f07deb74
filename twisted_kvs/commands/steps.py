"""
Plans and runs steps: the atomic units of Redis commands (R30).

A step is one command, one MULTI transaction or one script.  It sees the keys at one
moment, and writes all or nothing.  The caller turns the writes into versions in the
same turn of the reactor, so no step runs twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import BadRequest, KVSError, ValueDamaged
from twisted_kvs.core.messages.requests import WRITES_MAX, Needs, Step

from .args import VISITS_MAX, Args
from .command import RedisCall
from .keyspace import Edit, Keyspace, MustDivide, StoreView
from .replies import RedisError, Reply, pack_reply
from .table import KEY_COMMANDS, UNNAMED

WORK_BYTES_MAX = 4 * 2**20
"""
The work budget of one request with Redis commands, in bytes read and replied.  When it
is used up, the remaining commands of the request are not run.
"""
_VISIT_BYTES = 4 * WORK_BYTES_MAX // VISITS_MAX
"""
The bytes that visiting one field or member counts against ``WORK_BYTES_MAX``.  A
quarter of the visits that one command may make uses that budget up.
"""
DIVIDE = 0
"""The outcome that tells the client's node to split a large multi-key command."""
_WITH_MERGES = {Needs.MERGES, Needs.WRITES}, {Needs.MERGES, Needs.READS}


class LongRead(Exception):
    """
    A read-only command loads more bytes than its forwarded request has time for.

    ``StoreView.siblings`` raises it.
    """


class StepPlan(Struct, frozen=True):
    """A step (one command or transaction), with the keys and needs that route it."""

    step: Step
    keys: list[str]
    needs: Needs
    uses_others: bool = False
    """Whether the step may use keys that it does not name, as a Lua script does."""


def plan(
    calls: Sequence[RedisCall],
    watched: Mapping[str, str],
    token: AccessToken | None,
    *,
    divisible: bool = False,
) -> StepPlan:
    """
    Build the step (atomic unit) for one Redis command or one MULTI transaction.

    :param watched: the WATCH fingerprint of each watched key.
    :param divisible: whether the caller can run its one command key by key.
    :raises KVSError: if a key is invalid, or the client's token does not allow it.
    """
    keys, needs = list(watched), {Needs.READS} if watched else set()
    commands, others = [], False
    for call in calls:
        command = call.command
        keys += call.allowed(token)
        needs.add(call.needs())
        commands.append((command.name.encode(), call.words, call.database))
        others |= command.keys is UNNAMED
    limit = calls[0].value_bytes_max if calls else 0
    # Writes that go with reads are as good as conditional: the client acts on both.
    if len(needs) == 1:
        need = needs.pop()
    else:
        need = Needs.MERGES if needs in _WITH_MERGES and not watched else Needs.DECISION
    divisible = divisible and len(keys) > 1
    step = Step(commands, limit, dict(watched), token, divisible=divisible)
    return StepPlan(step, keys, need, others)


def run_steps(
    steps: Iterable[Step], store_view: StoreView, goes_on: Callable[[], bool]
) -> tuple[list[bytes], dict[str, Edit]]:
    """
    Run steps (Redis commands or transactions) in order, until a budget is used up.

    At least the first step runs.

    :param goes_on: returns whether there is time for another step.
    :returns: the packed outcome of each step that has run, and what they write.  An
        outcome is a list with the reply to each command, and then what scripts have
        published; None if a watched key has changed; or an error, and then the step
        writes nothing.  ``DIVIDE`` is always the only outcome.
    :raises ValueDamaged: if the first step should run at another replica.
    :raises LongRead: if the store view raises it for the first step.
    """
    outcomes: list[bytes] = []
    edits: dict[str, Edit] = {}
    size = 0
    for step in steps:
        keyspace = Keyspace(store_view, edits, step.token, divisible=step.divisible)
        outcome: Reply
        try:
            outcome = _run(step, keyspace)
            failed = step.whole and outcome and isinstance(outcome[-1], KVSError)
            more = {} if failed else keyspace.finish(step.value_bytes_max)
            may_exceed = edits and len(edits) + len(more) > WRITES_MAX
            if may_exceed and len(edits.keys() | more) > WRITES_MAX:
                break  # Only after a script; the step runs again with the next request.
            edits.update(more)
        except (LongRead, ValueDamaged):
            if outcomes:
                break
            raise
        except MustDivide:
            return outcomes or [pack_reply(DIVIDE)], edits
        except KVSError as error:
            outcome = error
        outcomes.append(pack_reply(outcome))
        size += len(outcomes[-1]) + keyspace.used.spent + keyspace.stored_bytes
        size += _VISIT_BYTES * keyspace.used.visits
        if size > WORK_BYTES_MAX or not goes_on():
            break
    return outcomes, edits


def _run(step: Step, keyspace: Keyspace) -> list[Reply] | None:
    for key, mark in step.watched.items():
        if keyspace.has_changed(key, mark):
            return None
    replies: list[Reply] = []
    for name, words, database in step.commands:
        command = KEY_COMMANDS.get(name.upper())
        if command is None:
            raise BadRequest(f"the replica does not know the command {name!r}")
        try:
            limit, used = step.value_bytes_max, keyspace.used
            args = Args(command.name, words, limit, used, database=database)
            keyspace.begin(command.name, writes=command.writes)
            replies.append(command.run(keyspace, args))
        except RedisError as error:
            replies.append(error)
            if step.whole:
                break
    return replies + keyspace.messages
