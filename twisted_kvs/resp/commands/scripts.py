"""SCRIPT; the commands that run scripts are in ``commands/scripts/``."""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.replies import OK, RedisError, Reply, Status
from twisted_kvs.commands.scripts.source import parse_script
from twisted_kvs.resp.client import RedisClient

_HELP = (
    "SCRIPT <subcommand> [<arg> ...]. It concerns only this node. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Say which of these scripts the node knows.",
    "FLUSH [ASYNC|SYNC]",
    "    Forget all scripts.",
    "KILL",
    "    Do nothing: the node itself ends a script that takes too long.",
    "LOAD <script>",
    "    Keep a script for EVALSHA, and return its hash.",
)


def script(client: RedisClient, args: Args) -> Reply:
    """SCRIPT: load, look up or flush the Lua scripts in this node's script cache."""
    known = client.shared.scripts
    match args.take().upper(), args.rest():
        case b"LOAD", [source]:
            if why := client.shared.node.lua.compile(parse_script(source).code):
                raise RedisError(why.decode(errors="replace"))
            return known.add(source)
        case b"EXISTS", [_, *_] as names:
            return [int(known.find(name) is not None) for name in names]
        case b"FLUSH", how:
            if [word.upper() for word in how] not in ([], [b"SYNC"], [b"ASYNC"]):
                raise RedisError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
            if token := client.token():
                # The flush drops the scripts of all clients.
                token.check_right("write")
                token.check_key("")
            known.clear()
            return OK
        case b"KILL", []:
            raise RedisError("NOTBUSY No scripts in execution right now.")
        case b"HELP", []:
            return [Status(line) for line in _HELP]
    raise RedisError(
        "ERR unknown subcommand or wrong number of arguments for 'script'; see "
        "SCRIPT HELP"
    )
