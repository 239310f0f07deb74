"""The stored forms of values."""

from __future__ import annotations

import io

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.values import to_stored, write_stored

PARTS = st.sampled_from([b"x", b'"', b"\n", "é€😀".encode(), b"\0", b"\xe2", b"\x82"])


class StepTests(SynchronousTestCase):
    """A large value is encoded a piece at a time."""

    @given(st.lists(PARTS, max_size=5).map(b"".join), st.integers(1, 5))
    def test_same_result(self, content: bytes, step_bytes: int) -> None:
        """The stored value does not depend on where its characters are cut."""
        stored = io.BytesIO(bytes(20))
        list(write_stored(content, stored, step_bytes))
        self.assertEqual(stored.getvalue(), to_stored(content, len(content)))
