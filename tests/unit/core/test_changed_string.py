"""A string in blocks behaves like a ``bytearray``, and a change leaves it as it was."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core import changed_string
from twisted_kvs.core.changed_string import ChangedString
from twisted_kvs.core.values import from_stored


class BlockTests(SynchronousTestCase):
    """Blocks of four bytes."""

    def test_like_a_bytearray(self) -> None:
        self.patch(changed_string, "BLOCK_BYTES", 4)
        rng = random.Random(0)
        for length in [*range(10)] * 10:
            model = bytearray(b"a" * length)
            string = ChangedString.of(b"", memoryview(bytes(model)), 7)
            history = [(string, bytes(model))]
            for _ in range(8):
                offset = rng.randrange(len(model) + 10)
                part = rng.randbytes(rng.randrange(10))
                model = model.ljust(offset, b"\0")
                model[offset : offset + len(part)] = part
                string = string.with_part(offset, part)
                history.append((string, bytes(model)))
            for string, content in history:
                first, end = (rng.randrange(len(content) + 5) for _ in range(2))
                self.assertEqual(string[first:end], content[first:end])
                self.assertEqual(from_stored(string.value), content)
                self.assertEqual((len(string), string.expires), (len(content), 7))
