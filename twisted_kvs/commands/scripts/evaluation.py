"""
EVAL: runs a Lua script atomically, with all its commands on one ``Keyspace`` (R30).

The script can handle an error that Redis would raise too, and its earlier writes stay.
It can also catch the refusal of a command that this store lacks.  Any other error, or a
refusal that ends the script, aborts its transaction, and nothing is written.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.command import Command, Trait
from twisted_kvs.commands.keyspace import Keyspace, run_command
from twisted_kvs.commands.refusals import REASONS, unknown
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.errors import BadRequest

from .conversions import from_lua, to_lua
from .extras import EXTRAS
from .source import parse_script, script_hash

_Commands = Mapping[bytes, Command[Keyspace, Reply]]


def evaluate(
    keyspace: Keyspace, args: Args, *, commands: _Commands, may_write: bool
) -> Reply:
    """EVAL, EVAL_RO: run a Lua script, which may use keys that it has not declared."""
    request, script_writes = read_request(args)
    may_write, scripts = may_write and script_writes, keyspace.scripts
    refusals: set[str] = set()

    def call(words: list[bytes], protocol: int) -> object:
        reply: Reply
        name = words[0].upper()
        entry = commands.get(name) or EXTRAS.get(name)
        scripts.begin_call(flushes=entry is not None and Trait.FLUSHES in entry.traits)
        try:
            command = _checked(entry, words, may_write=may_write)
        except RedisError as error:
            reply = error
            if name in REASONS:
                refusals.add(str(error))
        else:
            inner = args.of(command.name, words[1:])
            reply = run_command(command, keyspace, inner)
            args.database = inner.database  # SELECT has changed it.
        scripts.end_call()
        return to_lua(reply, protocol)

    keyspace.access.has_written = False
    try:
        result = from_lua(scripts.run(request, call, may_write=may_write), args.meter)
    finally:
        keyspace.access.has_written = None
    if isinstance(result, RedisError) and str(result).startswith(tuple(refusals)):
        # The script was written for Redis, where it would not have stopped halfway.
        raise BadRequest(str(result).removeprefix("ERR "))
    return result


def evaluate_unknown(keyspace: Keyspace, args: Args) -> Reply:
    """
    EVALSHA of an unknown script: raise NOSCRIPT.

    If the client's node knows the script, it has already turned the call into EVAL.
    """
    args.take()
    _split(args)
    raise RedisError("NOSCRIPT No matching script. Please use EVAL.")


def read_request(args: Args) -> tuple[Sequence[object], bool]:
    """Parse EVAL; return the script for ``Lua.run``, and whether it may write."""
    source = args.take()
    keys, rest = _split(args)
    script = parse_script(source)
    return (script.code, script_hash(source), keys, rest), script.may_write


def _split(args: Args) -> tuple[list[bytes], list[bytes]]:
    count, rest = args.integer(), args.rest()
    if count > len(rest):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise RedisError("ERR Number of keys can't be negative")
    return rest[:count], rest[count:]


def _checked(
    command: Command[Keyspace, Reply] | None, words: list[bytes], *, may_write: bool
) -> Command[Keyspace, Reply]:
    if command is None and words[0].upper() in REASONS:
        raise unknown(words)
    if command is None:
        raise RedisError("ERR Unknown Redis command called from script")
    if Trait.NO_SCRIPT in command.traits:
        raise RedisError("ERR This Redis command is not allowed from script")
    try:
        command.check(len(words))
    except RedisError:
        raise RedisError(
            "ERR Wrong number of args calling Redis command from script"
        ) from None
    if command.writes and not may_write:
        raise RedisError("ERR Write commands are not allowed from read-only scripts.")
    return command
