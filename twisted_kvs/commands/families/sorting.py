"""The Redis commands SORT and SORT_RO, for lists, sets and sorted sets."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from twisted_kvs.commands.args import SYNTAX, Args
from twisted_kvs.commands.floats import scores
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.late_elements import note_read
from twisted_kvs.commands.meter import ITEM_US, Meter
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.ranking import by_score, names_in
from twisted_kvs.core.keys.databases import NAME_BYTES_MAX
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.values import from_stored

from .lists import LIST, check_element

SORT_OPTIONS = {b"BY": 1, b"GET": 1, b"STORE": 1, b"LIMIT": 2}
"""The options of SORT that have arguments, and how many."""
_SORT_US, _LOOKUP_US = 3, 1
"""The cost of sorting an element of a list, and of reading a key for BY or GET."""


@dataclass(slots=True)
class _SortOptions:
    by: bytes | None = None
    must_sort: bool = True
    """False after a BY without ``*``: the elements keep their order."""
    alpha: bool = False
    descending: bool = False
    offset: int = 0
    count: int = -1
    gets: list[bytes] = field(default_factory=list)
    target: str | None = None


def _parse(args: Args, *, may_store: bool) -> _SortOptions:
    options = _SortOptions()
    while args:
        name = args.take().upper()
        if len(args) < SORT_OPTIONS.get(name, 0):
            raise RedisError(SYNTAX)
        match name:
            case b"ASC" | b"DESC":
                options.descending = name == b"DESC"
            case b"ALPHA":
                options.alpha = True
            case b"LIMIT":
                options.offset, options.count = max(args.integer(), 0), args.integer()
            case b"BY":
                options.by = args.take()
                options.must_sort &= b"*" in options.by
            case b"GET":
                options.gets.append(args.take())
            case b"STORE" if may_store:
                options.target = args.key()
            case _:
                raise RedisError(SYNTAX)
    return options


def sort(keyspace: Keyspace, args: Args, *, may_store: bool = True) -> Reply:
    """SORT, SORT_RO: return or store the elements of a collection in some order."""
    key, options = args.key(), _parse(args, may_store=may_store)
    look_up = partial(_look_up, keyspace, args)
    elements = _elements(keyspace, args, key)
    if elements and options.must_sort:
        elements = _sorted(elements, options, look_up, args.meter)
    if options.descending:
        elements.reverse()
    chosen = elements[options.offset :][: options.count if options.count >= 0 else None]
    patterns = options.gets or [b"#"]
    args.meter.charge(len(chosen) * len(patterns) // 4)
    results = [look_up(pattern, one) for one in chosen for pattern in patterns]
    if options.target is None:
        if results and keyspace.kind(key) is LIST:
            keyspace.pops.read_lists.add(key)
            note_read(keyspace, keyspace.sequence(key, LIST), len(chosen))
        return [*results]
    keyspace.delete(options.target)
    if contents := [check_element(args, one or b"") for one in results]:
        keyspace.edit_sequence(options.target, LIST).push(contents, left=False)
    keyspace.notify(options.target, "sortstore" if contents else "del")
    return len(contents)


def _elements(keyspace: Keyspace, args: Args, key: str) -> list[bytes]:
    """
    Return the elements of a collection in its own order; sort the members of a set.
    """
    kind = keyspace.kind(key)
    if kind is LIST:
        sequence = keyspace.sequence(key, LIST)
        sequence.charge(_SORT_US * len(sequence))
        return [one.content for one in sequence.collect(sequence.walk())]
    if kind is ValueKind.ZSET:
        ranking = keyspace.ranking(key)
        args.meter.charge(ITEM_US * len(ranking))
        return names_in(ranking.entries)
    members = keyspace.all_items(key, ValueKind.SET)
    args.meter.charge(ITEM_US * len(members))
    return sorted(members)


def _sorted(
    elements: list[bytes],
    options: _SortOptions,
    look_up: Callable[[bytes, bytes], bytes | None],
    meter: Meter,
) -> list[bytes]:
    """Sort elements by their weights; for equal weights, by their bytes."""
    weights = [look_up(options.by or b"#", one) for one in elements]
    if options.alpha:
        exist = [weight is not None for weight in weights]
        return [one for _, _, one in sorted(zip(exist, weights, elements, strict=True))]
    try:
        numbers = scores([one.lstrip() if one else b"0" for one in weights], meter)
    except RedisError:
        error = "ERR One or more scores can't be converted into double"
        raise RedisError(error) from None
    return by_score(elements, numbers)


def _look_up(
    keyspace: Keyspace, args: Args, pattern: bytes, element: bytes
) -> bytes | None:
    """
    Return the value that a pattern of BY or GET names for an element, or None.

    ``#`` is the element, ``a*b`` a string, and ``a*b->field`` a field of a hash.
    """
    value = element if pattern == b"#" else None
    before, star, after = pattern.partition(b"*")
    if star:
        args.meter.charge(_LOOKUP_US)
        end, _, name = after.partition(b"->")
        if len(raw := before + element + (end if name else after)) > NAME_BYTES_MAX:
            return None
        key = stored_key(args.database, raw)
        kind = keyspace.kind(key)
        if name and kind is ValueKind.HASH:
            value = keyspace.items(key, kind).get(name)
        elif not name and kind and kind.is_string and (stored := keyspace.get(key)):
            value = from_stored(stored.value)
    args.meter.charge_bytes(len(pattern) + len(value or b""))
    return value
