"""No call of a shop stalls head office, and no shop takes all of its capacity."""

from __future__ import annotations

import msgspec
from msgspec import Raw
from twisted.trial.unittest import SynchronousTestCase

from tests.support.links.chain import RULES
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.links.calls.mirrors import Apply, Change, FindMissing, Progress, Stored
from twisted_kvs.links.office.call_shapes import MARKS_MAX, check_shape

PULL, PUSH, SEND, RECEIVE = RULES.rules()
MANY = b"[%b{}]" % (b"{}," * MARKS_MAX)


class ShapeTests(SynchronousTestCase):
    """The items of a call are counted before it is decoded."""

    def test_too_many_items(self) -> None:
        """They are refused wherever they are, also in a field that comes twice."""
        entries = b",".join(b'"%d":{"name":""}' % n for n in range(MARKS_MAX))
        for fields in (
            b'"call":"offer","received":%b' % MANY,
            b'"call":"offer","received":%b,"received":[]' % MANY,
            b'"call":"offer","received":[{"digests":%b}]' % MANY,
            b'"call":"apply","changes":%b' % MANY,
            b'"call":"apply","stored":{"records":%b}' % MANY,
            b'"call":"apply","record":{"large":{%b}}' % entries,
            b'"call":"report","rules":[{"hold":{"examples":%b}}]' % MANY,
            b'"call":"other","other":%b' % MANY,
        ):
            with self.assertRaises(TooLarge):
                check_shape(b"{%b}" % fields)

    def test_values_and_names_do_not_count(self) -> None:
        """A shop may push a long JSON document, or many shorter ones."""
        short = Raw(b'{"value":[%b0]}' % (b"0," * 500))
        changes = [Change(str(number), short) for number in range(1000)]
        large = {str(n): Change(str(n), Raw(b'{"kind":"set"}')) for n in range(600)}
        record = Progress(large=large)
        document = Change("a", Raw(b'{"value":%b}' % MANY))
        for call in (
            Apply(PUSH, Stored([], ""), Progress(), [document]),
            Apply(PUSH, Stored([record], ""), record, changes),
            FindMissing(PULL, "", ["," * 4000] * 1000),
        ):
            self.assertGreater(
                (text := msgspec.json.encode(call)).count(b","), MARKS_MAX
            )
            check_shape(text)
