"""
The Redis commands that take elements for one client: pops and moves.

A pop stores what it has taken in a receipt, so that the primary can put it back if the
reply is lost (``keyspace/receipts.py``).  A blocking form raises ``WouldBlock`` if it
finds nothing, unless it runs in a transaction or script (``node_state/waiting.py``).

Rules: R43, pops; R44, blocked clients.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice

from twisted_kvs.commands.args import SYNTAX, Args, wrong_count
from twisted_kvs.commands.floats import double
from twisted_kvs.commands.keyspace.keyspace import WRONG_TYPE, Keyspace
from twisted_kvs.commands.keyspace.receipts import Receipt, unpack_receipt
from twisted_kvs.commands.node_state.waiting import WouldBlock
from twisted_kvs.commands.replies import OK, RedisError, Reply, Shape, Shaped
from twisted_kvs.commands.sequences.consumer_group import ConsumerGroup
from twisted_kvs.commands.sequences.stream_ids import parse_id
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.numbers import spell_score
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.keys.validation import stored_key

from .lists import LIST
from .ranges import pop_members

ZSET = ValueKind.ZSET
NO_ARRAY = Shaped(Shape.MISSING, [])
_ENDS = b"LEFT", b"RIGHT"
_RESTORE_BATCH = 250
"""How many elements KVS.RESTORE puts back with one push.  This many fit into the work
limit, whatever their size."""


def timeout_at(words: Sequence[bytes], at: int) -> float:
    """Parse the argument with the seconds that a blocking pop waits; 0 is for ever."""
    seconds = double(words[at], "ERR timeout is not a float or out of range")
    # Redis converts to signed 64-bit milliseconds: it rounds up, and overflows.
    if not -1 < seconds * 1000 < 2**63:
        raise RedisError("ERR timeout is negative")
    return seconds if seconds > 0 else math.inf


def has_type(keyspace: Keyspace, key: str, kind: ValueKind) -> bool:
    """
    Return whether a key has a value of the type that a blocking command waits for.

    As in Redis, another type is an error only before the command has blocked.  Once a
    write has woken the command, the result is False for all other keys.
    """
    stored_kind, wait = keyspace.kind(key), keyspace.wait
    if stored_kind not in (None, kind) and not (wait and wait.again):
        raise RedisError(WRONG_TYPE)
    return stored_kind is kind and not keyspace.pops.is_woken_by_other(key)


def pop(keyspace: Keyspace, args: Args, *, left: bool) -> Reply:
    """LPOP, RPOP: remove and return the first or last elements of a list."""
    key = args.key()
    if len(args) > 1:
        raise wrong_count(args.name)
    if not args:
        return next(iter(_pop_list(keyspace, key, 1, left=left)), None)
    count, exists = args.count(), keyspace.has(key)
    return [*_pop_list(keyspace, key, count, left=left)] if exists else NO_ARRAY


def blocking_pop(
    keyspace: Keyspace, args: Args, *, kind: ValueKind, left: bool
) -> Reply:
    """BLPOP, BRPOP, BZPOPMIN, BZPOPMAX: pop from the first key that has an element."""
    *names, timeout = args.rest()
    keys = [stored_key(args.database, name) for name in names]
    timeout_at([timeout], 0)
    if popped := _pop_first(keyspace, args, keys, (kind, left), 1):
        return [popped[0], *popped[1]]
    return _wait(keyspace, keys, NO_ARRAY)


def pop_many(keyspace: Keyspace, args: Args, *, kind: ValueKind, blocks: bool) -> Reply:
    """LMPOP, BLMPOP, BZMPOP: pop several elements of the first key that has any."""
    timeout = args.take() if blocks else b"0"
    keys, left, count = args.multi_pop(_ENDS if kind is LIST else (b"MIN", b"MAX"))
    timeout_at([timeout], 0)
    popped = _pop_first(keyspace, args, keys, (kind, left), count)
    if popped is None:
        return _wait(keyspace, keys, NO_ARRAY)
    name, flat = popped
    if kind is LIST:
        return [name, flat]
    return [name, [flat[at : at + 2] for at in range(0, len(flat), 2)]]


def move(keyspace: Keyspace, args: Args) -> Reply:
    """LMOVE, RPOPLPUSH and their blocking forms: move an element between two lists."""
    source, target, rest = args.key(), args.key(), args.rest()
    ends = [word.upper() for word in rest[:2]] if len(rest) > 1 else _ENDS[::-1]
    if not set(ends) <= set(_ENDS):
        raise RedisError(SYNTAX)
    if len(rest) % 2:
        timeout_at(rest, -1)
    left, element = ends[0] == b"LEFT", None
    if has_type(keyspace, source, LIST) and not keyspace.pops.must_queue(source):
        source_list = keyspace.edit_sequence(source, LIST)
        element = next(source_list.walk(reverse=not left), None)
    if element is None:
        return _wait(keyspace, [source], None)
    keyspace.pops.check_may_pop()
    args.meter.charge_bytes(len(element.content))
    # The push comes first, so that a list of one element keeps its TTL when it rotates.
    target_list = keyspace.edit_sequence(target, LIST)
    position = target_list.push([element.content], left=ends[1] == b"LEFT")
    keyspace.notify(target, "lpush" if ends[1] == b"LEFT" else "rpush")
    if keyspace.wait is not None:
        receipt = Receipt([element.content], left, moved=(target, position))
        keyspace.pops.keep_receipt(source, keyspace.draft(source, LIST), receipt)
    keyspace.edit_sequence(source, LIST).remove([element])
    keyspace.notify(source, "lpop" if left else "rpop")
    return element.content


def _wait(keyspace: Keyspace, keys: list[str], nothing: Reply) -> Reply:
    if keyspace.wait is None:
        return nothing
    raise WouldBlock(keys)


def _pop_first(
    keyspace: Keyspace,
    args: Args,
    keys: list[str],
    end: tuple[ValueKind, bool],
    count: int,
) -> tuple[bytes, list[Reply]] | None:
    """
    Pop from the first key that has elements; return its name and the popped elements.
    Return None if all keys are empty, or other blocked clients are ahead.
    """
    kind, left = end
    for key in keyspace.may_exist(keys) if keyspace.wait else keys:
        if not has_type(keyspace, key, kind):
            continue
        if keyspace.pops.must_queue(key):
            break
        popped: list[Reply]
        if kind is LIST:
            popped = [*_pop_list(keyspace, key, count, left=left)]
        else:
            keyspace.pops.check_may_pop()
            popped = pop_members(keyspace, args, key, count, 1 if left else -1).items
            members = [one for one in popped if isinstance(one, bytes)]
            scores = [spell_score(one) for one in popped if isinstance(one, float)]
            receipt = Receipt(members, scores=scores)
            keyspace.pops.keep_receipt(key, keyspace.draft(key, ZSET), receipt)
        if popped:
            return database_and_name(key)[1], popped
    return None


def _pop_list(keyspace: Keyspace, key: str, count: int, *, left: bool) -> list[bytes]:
    sequence = keyspace.edit_sequence(key, LIST)
    elements = sequence.collect(islice(sequence.walk(reverse=not left), count))
    contents = [one.content for one in elements]
    if elements:
        keyspace.pops.check_may_pop()
        keyspace.pops.keep_receipt(key, sequence.draft, Receipt(contents, left))
        sequence.remove(elements)
        keyspace.notify(key, "lpop" if left else "rpop")
    return contents


def serve(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.SERVE: do nothing.  Like any request, it makes the primary rerun the blocked
    commands whose keys were written.
    """
    return None


def confirm(keyspace: Keyspace, args: Args) -> Reply:
    """KVS.CONFIRM: delete the receipts of pops whose replies were sent."""
    for key in args.rest():
        keyspace.rows.seal(key.decode())
    return OK


def restore(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.RESTORE: undo the pop that a receipt records; return how many elements were put
    back.
    """
    name = args.take().decode()
    values = keyspace.rows.encoded_contents(name)
    if not values:
        return 0
    keyspace.rows.seal(name)
    key, receipt = head_of(name), unpack_receipt(values[0])
    kind = keyspace.kind(key)
    has_expired = kind is None and 0 < receipt.expires <= keyspace.wall_us
    if has_expired or kind not in (None, receipt.kind):
        return 0
    if receipt.group is not None:
        name_of_group, consumer = receipt.group
        stream = keyspace.edit_sequence(key, ValueKind.STREAM)
        group = ConsumerGroup.find(stream, name_of_group)
        ids = map(parse_id, receipt.contents)
        return group.undo_delivery(ids, consumer) if group else 0
    if receipt.moved and not _undo_move(keyspace, *receipt.moved):
        return 0
    is_new = not keyspace.has(key)
    if receipt.kind is LIST:
        contents = receipt.contents[::-1]
        for at in range(0, len(contents), _RESTORE_BATCH):
            part = contents[at : at + _RESTORE_BATCH]
            keyspace.edit_sequence(key, LIST).push(part, left=receipt.left)
            # Restart the work limit: pushes cost more than pops, and all elements must
            # return.
            keyspace.meter.renew_limit()
        keyspace.notify(key, "lpush" if receipt.left else "rpush")
    else:
        draft = keyspace.edit_collection(key, ZSET)
        members = zip(receipt.contents, receipt.scores, strict=True)
        draft.put({n: score for n, score in members if n not in draft.shown})
        keyspace.notify(key, "zadd")
    if is_new and receipt.expires:
        keyspace.renew(key, receipt.expires)
    return len(receipt.contents)


def _undo_move(keyspace: Keyspace, key: str, position: bytes) -> bool:
    """Remove a moved element from its new list; return False if it is gone."""
    if keyspace.kind(key) is not LIST:
        return False
    sequence = keyspace.edit_sequence(key, LIST)
    nearest = islice(sequence.walk(position), 1)
    moved = [element for element in nearest if element.position == position]
    sequence.remove(moved)
    if moved:
        keyspace.notify(key, "lrem")
    return bool(moved)
