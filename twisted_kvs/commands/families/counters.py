"""
The Redis commands that increment a counter or a hash field, and make unique ids.

A counter is a CRDT, so concurrent increments add up.  But their replies can be equal.
Queue libraries such as Bull take the reply to ``INCR`` as the id of a new job.  If a
client at each of two sites sends ``INCR a:id``, both may get 1, and one job overwrites
the other.  To send all increments to one primary is not enough: in a partition each
side has its own.

So each node has its own remainder modulo ``ID_STEP``, which is 1,000.  For the counter
of Bull, or a key in ``KVS_ID_KEYS``, a node rounds the sum up to the next number with
its remainder.  Before either node has seen the other's increments::

    the node with remainder 805    INCR a:id, three times:    805  1805  2805
    the node with remainder 609    INCR a:id, three times:    609  1609  2609

No two nodes return the same number, and the numbers of each node grow.  ``incr`` and
``hincrby`` ask ``Access.id_offset`` for the remainder.  Other keys, decrements and
decimal increments count as in Redis.  ``commands/table.py`` lists the commands.

The example is ``test_connected_cut_and_healed`` in ``resp/test_site_keys.py``.
All cases: ``docs/internals/protocol/sites.md``.

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

from twisted_kvs.commands.args import INTEGERS, NO_INTEGER, Args, integer
from twisted_kvs.commands.floats import NO_FLOAT, fraction, rounded_sum
from twisted_kvs.commands.keyspace.keyspace import ItemsDraft, Keyspace
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.cluster.view import ID_STEP
from twisted_kvs.core.crdt.contents import ONLY, ValueKind
from twisted_kvs.core.values import from_stored


def _text(draft: ItemsDraft, name: bytes) -> bytes:
    content = draft.shown.get(name, b"0")
    return from_stored(content) if draft.kind.is_string else content


def _add(
    draft: ItemsDraft, name: bytes, amount: int, error: str, id_offset: int | None
) -> int:
    """
    Add to a counter or field, and return the sum.

    :param id_offset: if given, round the sum up to the next number that has this
        remainder modulo ``ID_STEP``.
    """
    before = integer(_text(draft, name), error)
    total = before + amount
    if id_offset is not None:
        total += (id_offset - total) % ID_STEP
    if total not in INTEGERS:
        raise RedisError("ERR increment or decrement would overflow")
    draft.add(name, total - before)
    return total


def incr(keyspace: Keyspace, args: Args, *, sign: int) -> Reply:
    """INCR, DECR, INCRBY, DECRBY: change a counter by an integer, by default 1."""
    key, amount = args.key(), sign * (args.integer() if args else 1)
    if amount not in INTEGERS:
        raise RedisError("ERR decrement would overflow")
    offset = keyspace.access.id_offset(key) if amount > 0 else None
    draft = keyspace.draft(key, ValueKind.COUNTER)
    total = _add(draft, ONLY, amount, NO_INTEGER, offset)
    keyspace.notify(key, "incrby")
    return total


def hincrby(keyspace: Keyspace, args: Args) -> Reply:
    """HINCRBY: add an integer to a hash field, and return the sum."""
    key, name, amount = args.key(), args.take(), args.integer()
    offset = keyspace.access.id_offset(key) if amount > 0 else None
    draft = keyspace.edit_collection(key, ValueKind.HASH)
    total = _add(draft, name, amount, "ERR hash value is not an integer", offset)
    keyspace.notify(key, "hincrby")
    return total


def incrbyfloat(keyspace: Keyspace, args: Args) -> Reply:
    """INCRBYFLOAT: add a decimal number to a counter, and return the sum."""
    draft = keyspace.draft(key := args.key(), ValueKind.COUNTER)
    before = fraction(_text(draft, ONLY), NO_FLOAT)
    draft.count(ONLY, rounded_sum(before, fraction(args.take())))
    keyspace.notify(key, "incrbyfloat")
    return _sum_shown(args, draft, ONLY)


def hincrbyfloat(keyspace: Keyspace, args: Args) -> Reply:
    """HINCRBYFLOAT: add a decimal number to a hash field, and return the sum."""
    key, name, amount = args.key(), args.take(), fraction(args.take())
    if amount is None:
        raise RedisError("ERR value is NaN or Infinity")
    draft = keyspace.edit_collection(key, ValueKind.HASH)
    before = fraction(_text(draft, name), "ERR hash value is not a float")
    draft.count(name, rounded_sum(before, amount))
    keyspace.notify(key, "hincrbyfloat")
    return _sum_shown(args, draft, name)


def _sum_shown(args: Args, draft: ItemsDraft, name: bytes) -> bytes:
    text = draft.shown[name]
    # Charge by length: a sum may have thousands of digits.
    args.meter.charge(len(text) // 20)
    return text
