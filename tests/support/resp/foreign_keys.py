"""Commands that name the keys of another group."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tests.support.groups.machines import key_in
from twisted_kvs.commands.command import Command
from twisted_kvs.commands.table import KEY_COMMANDS, UNNAMED
from twisted_kvs.resp.topology.routing import CROSS_SLOT
from twisted_kvs.slots import slot_of

OWN, NEIGHBOUR, FOREIGN = key_in(0, 2), key_in(0, 2, "n"), key_in(1, 2)
MOVED = f"-MOVED {slot_of(FOREIGN.encode())} 10.0.0.1:6380"
CROSSED = f"-{CROSS_SLOT}"
KEY = object()
_ENDINGS = {"append": [""], "zmpop": ["MIN"], "zremrangebylex": ["-", "+"]}
"""Of the commands that do not take 1 for every argument."""
_EXAMPLES = {
    **dict.fromkeys(
        ("blpop", "brpop", "bzpopmin", "bzpopmax", "brpoplpush"), "k k 0.01"
    ),
    "bitop": "OR k k",
    "georadius": "k 1 1 1 m STORE k",
    "georadiusbymember": "k 1 1 m STOREDIST k",
    "geosearchstore": "k k FROMLONLAT 1 1 BYRADIUS 1 m",
    **dict.fromkeys(("hgetdel", "hgetex", "hpersist"), "k FIELDS 1 1"),
    **dict.fromkeys(("httl", "hpttl", "hexpiretime", "hpexpiretime"), "k FIELDS 1 1"),
    **dict.fromkeys(("hexpire", "hexpireat"), "k 1 FIELDS 1 1"),
    **dict.fromkeys(("hpexpire", "hpexpireat"), "k 1 FIELDS 1 1"),
    "hsetex": "k FIELDS 1 1 1",
    "sort": "k STORE k",
    "lmove": "k k LEFT LEFT",
    "blmove": "k k LEFT LEFT 0.01",
    "lmpop": "2 k k LEFT",
    "blmpop": "0.01 2 k k LEFT",
    "bzmpop": "0.01 2 k k MIN",
    "linsert": "k AFTER 1 1",
    "xtrim": "k MAXLEN 1",
    "xread": "STREAMS k k 0 0",
    "xreadgroup": "GROUP streams c STREAMS k k > >",
    "xgroup": "CREATE k g 0",
}
_SUBCOMMANDS = {"object": "ENCODING", "memory": "USAGE", "xinfo": "GROUPS"}


def example(command: Command[Any, Any]) -> list[Any]:
    """Return a valid call with two keys if the command takes them, each as ``KEY``."""
    assert command.keys is not None
    first, last, step, counted, *_ = command.keys
    if given := _EXAMPLES.get(command.name):
        return [command.name, *[KEY if word == "k" else word for word in given.split()]]
    words: list[Any] = [_SUBCOMMANDS[command.name]] if first > 1 else []
    words += [KEY, *["1"] * (step - 1)] * (2 if last < 0 else last - first + 1)
    if counted:
        words += [2, KEY, KEY]
    ending = _ENDINGS.get(command.name, ["1"] * (abs(command.arity) - 1 - len(words)))
    return [command.name, *words, *ending]


def foreign_calls(*, writes: bool) -> Iterator[tuple[list[Any], str]]:
    """List each command with a foreign key in each place, and in all; and its error."""
    for command in KEY_COMMANDS.values():
        if command.keys is UNNAMED or command.writes != writes:
            continue
        words = example(command)
        places = [at for at, word in enumerate(words) if word is KEY]
        tagged = (f"{{{FOREIGN}}}{at}" for at in places)
        yield [next(tagged) if word is KEY else word for word in words], MOVED
        for place in places if len(places) > 1 else ():
            call = [OWN if word is KEY else word for word in words]
            yield [*call[:place], FOREIGN, *call[place + 1 :]], CROSSED
