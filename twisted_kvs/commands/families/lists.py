"""
The Redis commands for lists, except pops and moves, which ``pops.py`` has.

Rules: R42, sequences and rows; R49, late elements.
"""

from __future__ import annotations

from itertools import islice

from twisted_kvs.commands.args import SYNTAX, Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.late_elements import element_as_read, late_for_trim, note_read
from twisted_kvs.commands.replies import OK, RedisError, Reply
from twisted_kvs.commands.sequences.sequence import (
    ELEMENT_BYTES_MAX,
    LENGTH_MAX,
    SequenceReader,
)
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import TooLarge

LIST = ValueKind.LIST


def check_element(args: Args, content: bytes) -> bytes:
    """Return an element of a list or stream; raise ``TooLarge`` above the limit."""
    if len(content) > (limit := min(args.value_bytes_max, ELEMENT_BYTES_MAX)):
        raise TooLarge(f"the element has {len(content)} bytes; the limit is {limit}")
    return content


def length_after(sequence: SequenceReader, count: int) -> int:
    """Return the length after adding elements; raise ``TooLarge`` above the limit."""
    if (length := len(sequence) + count) > LENGTH_MAX:
        raise TooLarge(f"the limit for the length of a list or stream is {LENGTH_MAX}")
    return length


def push(keyspace: Keyspace, args: Args, *, left: bool, may_create: bool) -> Reply:
    """LPUSH, RPUSH, LPUSHX, RPUSHX: add elements to one end; return the length."""
    key, contents = args.key(), args.rest()
    check_element(args, max(contents, key=len))
    if not (may_create or keyspace.has(key)):
        return 0
    sequence = keyspace.edit_sequence(key, LIST)
    length = length_after(sequence, len(contents))
    sequence.push(contents, left=left)
    keyspace.notify(key, "lpush" if left else "rpush")
    return length


def length(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """LLEN, XLEN: return the number of elements."""
    return len(keyspace.sequence(args.key(), kind))


def span(first: int, last: int, size: int) -> range:
    """
    Return the indexes from ``first`` to ``last``; negative ones count from the end.
    """
    start = min(max(first + size, 0) if first < 0 else first, size)
    return range(start, max(start, min((last + size if last < 0 else last) + 1, size)))


def lrange(keyspace: Keyspace, args: Args) -> Reply:
    """LRANGE: return the elements between two indexes."""
    key, first, last = args.key(), args.integer(), args.integer()
    sequence = keyspace.sequence(key, LIST)
    indexes = span(first, last, len(sequence))
    elements = sequence.collect(islice(sequence.walk(indexes.start), len(indexes)))
    if elements:
        keyspace.pops.read_lists.add(key)
    note_read(keyspace, sequence, len(elements))
    return [one.content for one in elements]


def lindex(keyspace: Keyspace, args: Args) -> Reply:
    """LINDEX: return the element at an index."""
    sequence = keyspace.sequence(args.key(), LIST)
    element = sequence.at(args.integer()) if sequence.items else None
    if element is None:
        return None
    args.meter.charge_bytes(len(element.content))
    keyspace.pops.read_lists.add(sequence.key)
    note_read(keyspace, sequence, 1)
    return element.content


def lset(keyspace: Keyspace, args: Args) -> Reply:
    """LSET: replace the element at an index."""
    sequence = keyspace.edit_sequence(args.key(), LIST)
    if not sequence.items:
        raise RedisError("ERR no such key")
    element = element_as_read(keyspace.list_reads, sequence, args.integer())
    if element is None:
        raise RedisError("ERR index out of range")
    if sequence.has_room(content := check_element(args, args.take()), element):
        sequence.overwrite(element, content)
    else:
        _check_repush(keyspace)
        index = sequence.rank(element.position)
        sequence.repush(index, index + 1, content)
    keyspace.notify(sequence.key, "lset")
    return OK


def _check_repush(keyspace: Keyspace) -> None:
    """
    Check that this node may push all elements anew, as LSET and LINSERT do when they
    find no room.

    Raise an error if another replica might do the same: the merge would then have each
    element twice.
    """
    keyspace.access.check_first_run()
    keyspace.pops.check_may_pop()


def linsert(keyspace: Keyspace, args: Args) -> Reply:
    """LINSERT: add an element before or after the first one that equals a pivot."""
    key, where, pivot = args.key(), args.take().upper(), args.take()
    if where not in {b"BEFORE", b"AFTER"}:
        raise RedisError(SYNTAX)
    sequence = keyspace.edit_sequence(key, LIST)
    content = check_element(args, args.take())
    neighbour = next((one for one in sequence.walk() if one.content == pivot), None)
    if neighbour is None:
        return -1 if sequence.items else 0
    length = length_after(sequence, 1)
    position = neighbour.position + b"\0" * (where == b"AFTER")
    if sequence.has_room(content):
        sequence.insert(position, content)
    else:
        _check_repush(keyspace)
        index = sequence.rank(position)
        sequence.repush(index, index, content)
    keyspace.notify(key, "linsert")
    return length


def lrem(keyspace: Keyspace, args: Args) -> Reply:
    """LREM: remove the first, the last or all elements that equal a given one."""
    key, count, value = args.key(), args.integer(), args.take()
    sequence = keyspace.edit_sequence(key, LIST)
    equal = (one for one in sequence.walk(reverse=count < 0) if one.content == value)
    removed = sequence.collect(islice(equal, min(abs(count), LENGTH_MAX) or None))
    if removed:
        keyspace.pops.check_removal(key)
    sequence.remove(removed)
    if removed:
        keyspace.notify(key, "lrem")
    return len(removed)


def ltrim(keyspace: Keyspace, args: Args) -> Reply:
    """
    LTRIM: keep only the elements between two indexes.  Also keep the elements that a
    merge has added since the list was read, because the client has not seen them.
    """
    key, first, last = args.key(), args.integer(), args.integer()
    if not (first == 0 <= last or first <= last == -1):
        keyspace.access.check_first_run()  # A second run would remove more.
    sequence = keyspace.edit_sequence(key, LIST)
    kept_range = span(first, last, size := len(sequence))
    if len(kept_range) < size:
        keyspace.pops.check_removal(key)
        late = late_for_trim(keyspace.list_reads, sequence, size - len(kept_range))
        sequence.trim(kept_range.start, kept_range.stop, late)
    if size:
        keyspace.notify(key, "ltrim")
    return OK


def lpos(keyspace: Keyspace, args: Args) -> Reply:
    """LPOS: return the indexes of elements that equal a given one."""
    key, value = args.key(), args.take()
    rank, count, maxlen = lpos_options(args)
    sequence = keyspace.sequence(key, LIST)
    size = len(sequence)
    walked = enumerate(islice(sequence.walk(reverse=rank < 0), maxlen or None))
    equal = (
        size - 1 - at if rank < 0 else at for at, one in walked if one.content == value
    )
    from_rank = islice(equal, abs(rank) - 1, None)
    indexes: list[Reply] = [*islice(from_rank, 1 if count is None else count or None)]
    note_read(keyspace, sequence, len(indexes))
    return next(iter(indexes), None) if count is None else indexes


def lpos_options(args: Args) -> tuple[int, int | None, int]:
    """Parse RANK, COUNT and MAXLEN of LPOS."""
    given: dict[bytes, int] = {}
    while args:
        name = args.take().upper()
        if name not in {b"RANK", b"COUNT", b"MAXLEN"} or not args:
            raise RedisError(SYNTAX)
        if name == b"RANK":
            given[name] = args.negatable()
            if not given[name]:
                raise RedisError(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 "
                    "from the second ... or use negative to start from the end of the "
                    "list"
                )
        else:
            error = f"ERR {name.decode()} can't be negative"
            given[name] = args.count(error)
    return given.get(b"RANK", 1), given.get(b"COUNT"), given.get(b"MAXLEN", 0)
