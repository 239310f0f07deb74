"""The way back to a server whose hashes have TTLs for single fields."""

from __future__ import annotations

from tests.process.following_case import READY, FollowingCase, url
from tests.process.redis_contents import PROGRAM, connect


class FieldTests(FollowingCase):
    """One node beside Valkey 9."""

    skip = None if "valkey" in PROGRAM else "needs Valkey 9 as KVS_REDIS_SERVER"

    def test_ttls_of_fields(self) -> None:
        """A field that lasts in the cluster does not expire in the copy."""
        redis = self.server()
        with connect(*redis) as theirs:
            self.begin()
            for size in 1, 300:
                theirs.hset(size, mapping=dict.fromkeys(range(size), "x"))
                theirs.hexpire(size, 9000, "0")
            self.kvs("import", url(redis), status=5)
            said = self.kvs("export", "--verify", url(redis), status=5)
            self.assertIn(b" 2 differ", said)
            self.spawn("export", "--follow", "--replace", url(redis))
            self.wait_for(READY)
            self.ended(0)
            self.assertEqual(theirs.httl(1, "0") + theirs.httl(300, "0"), [-1, -1])
