"""
The subcommands of FUNCTION, as a replica runs them; ``evaluation.py`` has FCALL.

Rule: R61, functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted_kvs.commands.args import Args, bad_subcommand, quoted
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import OK, RedisError, Reply, Shape, Shaped, Status
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.formats.functions import FUNCTIONS_MAX, Library
from twisted_kvs.core.keys.globs import matcher
from twisted_kvs.core.keys.rows import CATALOG
from twisted_kvs.core.messages.requests import StepKind

from .catalog import Catalog, change, read_catalog
from .source import library_code, library_name

_FLUSHES = [b"FLUSH"], [b"FLUSH", b"SYNC"], [b"FLUSH", b"ASYNC"]


def needs_of_function(words: Sequence[bytes]) -> StepKind:
    """Return whether a call of KVS.FUNCTION changes libraries."""
    is_write = words[1].upper() in {b"LOAD", b"DELETE", b"FLUSH"}
    return StepKind.DECISION if is_write else StepKind.READS


def function(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.FUNCTION: load, delete or describe libraries.

    The first argument is a flag, and the arguments of FUNCTION follow.  The flag says
    that another group (shard) may have made this change already.  Repeating the change
    is then no error.
    """
    may_repeat, word = bool(args.integer()), args.take()
    try:
        catalog = read_catalog(keyspace)
    except ValueDamaged:
        if [one.upper() for one in (word, *args.rest())] not in _FLUSHES:
            raise
        keyspace.rows.put_non_row(CATALOG, [])
        # Reply with an error, not OK.  The names of the libraries are lost, so other
        # groups keep their copies.
        return RedisError(
            "ERR the functions were damaged here, and are deleted now; with groups, "
            "send FUNCTION FLUSH to each"
        )
    match word.upper(), args.rest():
        case b"LOAD", [*options, source]:
            for option in options:
                if option.upper() != b"REPLACE":
                    raise RedisError(f"ERR Unknown option given: {quoted(option)}")
            old = catalog.libraries.get((name := library_name(source)).decode())
            if old and not (options or (may_repeat and old.raw(old.code) == source)):
                raise RedisError(f"ERR Library '{old.name}' already exists")
            catalog.check_names(library := _load_library(keyspace, name, source))
            change(keyspace, [library])
            return name
        case b"DELETE", [name]:
            known = catalog.records if may_repeat else catalog.libraries
            if name.decode("latin-1") not in known:
                raise RedisError("ERR Library not found")
            change(keyspace, [Library(name.decode(), None)])
            return OK
        case b"FLUSH", ([] | [_]) as how:
            if how and how[0].upper() not in {b"SYNC", b"ASYNC"}:
                raise RedisError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
            change(keyspace, [Library(one, None) for one in catalog.libraries])
            return OK
        case b"LIST", options:
            return _list(catalog, args.of(args.name, options))
        case b"STATS", []:
            return _stats(keyspace, catalog)
    raise bad_subcommand("FUNCTION", word)


def _load_library(keyspace: Keyspace, name: bytes, source: bytes) -> Library:
    """Run the code of a library, to learn its functions."""
    script = library_code(source), b"", (), (), b"function"
    result: Any = keyspace.scripts.run(script, lambda *_: None)
    if isinstance(result, dict):
        raise RedisError(result[b"err"].decode(errors="replace"))
    if not result:
        raise RedisError("ERR No functions registered")
    del result[FUNCTIONS_MAX + 1 :]  # One too many suffices for the error.
    fields = [(x[b"function_name"], x.get(b"description"), x[b"flags"]) for x in result]
    return Library.of(name, source, fields)


def _list(catalog: Catalog, args: Args) -> Reply:
    has_code, pattern = False, None
    while args:
        if (word := args.take()).upper() == b"WITHCODE" and not has_code:
            has_code = True
        elif word.upper() != b"LIBRARYNAME" or pattern is not None:
            raise RedisError(f"ERR Unknown argument {quoted(word)}")
        elif args:
            pattern = args.take().lower()
        else:
            raise RedisError("ERR library name argument was not given")
    matches = matcher(b"*" if pattern is None else pattern)
    return [
        _describe(one) | ({b"library_code": one.raw(one.code)} if has_code else {})
        for name, one in sorted(catalog.libraries.items())
        if matches(name.lower().encode())
    ]


def _describe(library: Library) -> dict[bytes, Reply]:
    functions: list[Reply] = [
        {
            b"name": function.name.encode(),
            b"description": library.raw(function.description),
            b"flags": Shaped(Shape.SET, [*map(Status, function.flags)]),
        }
        for function in library.functions
    ]
    name = library.name.encode()
    return {b"library_name": name, b"engine": b"LUA", b"functions": functions}


def _stats(keyspace: Keyspace, catalog: Catalog) -> Reply:
    token, running = keyspace.access.token, None
    for words, seconds in keyspace.scripts.lua.functions()[:1]:
        running = dict[bytes, Reply]({b"name": words[1]})
        # The arguments may have keys and values of other clients.
        running[b"command"] = [*words[: 2 if token and token.prefix else None]]
        running[b"duration_ms"] = int(seconds * 1000)
    counts: Reply = {
        b"libraries_count": len(catalog.libraries),
        b"functions_count": len(catalog.functions),
    }
    return {b"running_script": running, b"engines": {b"LUA": counts}}
