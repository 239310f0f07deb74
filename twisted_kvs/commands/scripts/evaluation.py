"""
EVAL: runs a Lua script atomically, with all its commands on one ``Keyspace`` (R57).

The script can handle an error that Redis would raise too, and its earlier writes stay.
It can also catch the refusal of a command that this store lacks.  Any other error, or a
refusal that ends the script, aborts its transaction, and nothing is written.

Rule: R57, steps.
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
    """
    EVAL, EVALSHA and their read-only forms: run a Lua script, which may use keys that
    it has not declared.

    The client's node turns EVALSHA into EVAL, unless it lacks the script or an earlier
    command of the step has it.
    """
    return _Script(keyspace, args, commands, may_write=may_write).run()


def kill(keyspace: Keyspace, args: Args) -> Reply:
    """KVS.KILL: end the scripts of this node's long steps; return how many run."""
    if token := keyspace.access.token:
        token.check_right("write")
        token.check_key("")
    return keyspace.scripts.lua.kill()


class _Script:
    """One run of a script."""

    def __init__(
        self, keyspace: Keyspace, args: Args, commands: _Commands, *, may_write: bool
    ) -> None:
        self._keyspace, self._args, self._commands = keyspace, args, commands
        self._request, writes = _read_request(args, keyspace.scripts.sources)
        self._may_write = may_write and writes
        self._refusals: set[str] = set()

    def run(self) -> Reply:
        scripts, access = self._keyspace.scripts, self._keyspace.access

        def serve(words: list[bytes], protocol: int) -> object:
            converted = to_lua(self._call(words), protocol, scripts.meter)
            scripts.end_call()
            return converted

        access.has_written = False
        try:
            value = scripts.run(self._request, serve)
        finally:
            access.has_written = None
        result, refusals = from_lua(value, scripts.meter), tuple(self._refusals)
        if isinstance(result, RedisError) and str(result).startswith(refusals):
            # The script was written for Redis, where it would not have stopped halfway.
            raise BadRequest(str(result).removeprefix("ERR "))
        return result

    def _call(self, words: list[bytes]) -> Reply:
        """Run one command of the script."""
        name, args = words[0].upper(), self._args
        entry = self._commands.get(name) or EXTRAS.get(name)
        try:
            command = _checked(entry, words, may_write=self._may_write)
        except RedisError as error:
            if name in REASONS:
                self._refusals.add(str(error))
            return error
        inner = args.of(command.name, words[1:])
        reply = run_command(command, self._keyspace, inner)
        args.database = inner.database  # SELECT has changed it.
        return reply


def _read_request(
    args: Args, sources: dict[bytes, bytes]
) -> tuple[Sequence[object], bool]:
    """
    Parse EVAL or EVALSHA; return the script for ``Lua.run``, and whether it may write.

    :param sources: the scripts of the step so far, by their hashes; this adds to them.
    """
    name = args.take()
    if not args.name.startswith("evalsha"):
        source, name = name, script_hash(name)
        sources[name] = source
    keys, rest = _split(args)
    if name not in sources:
        raise RedisError("NOSCRIPT No matching script. Please use EVAL.")
    script = parse_script(sources[name])
    return (script.code, name, keys, rest), script.may_write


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
    reads_stream = command.keys is not None and command.keys.streams
    if reads_stream and command.timeout and command.timeout(words[1:]) is not None:
        raise RedisError(
            f"ERR {words[0].decode()} command is not allowed with BLOCK option from "
            "scripts"
        )
    return command
