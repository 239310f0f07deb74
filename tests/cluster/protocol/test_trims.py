"""R49: a trim removes no unread element, at whichever replica it runs."""

from __future__ import annotations

from tests.support.resp.sites_case import SitesCase


class SilentPrimaryTests(SitesCase):
    """The primary has run the read, and is then cut off."""

    def test_a_replica_that_lacks_what_was_read(self) -> None:
        """The trim keeps an unread element that has the index of the read one."""
        self.spread("aa", 0, k=2, named=False)
        producer, consumer = self.lines
        consumer.ask("LLEN", "jobs")
        self.patch(
            self.node(1).replication.delta_receiver, "may_take", lambda *_: False
        )
        self.patch(self.node(0).replication.pushes, "_send_next", lambda *_: None)
        producer.ask("RPUSH", "jobs", "read")
        self.assertEqual(consumer.ask("LRANGE", "jobs", 0, 0), [b"read"])
        self.simulation.injector.cut(0, 1)
        self.assertEqual(consumer.ask("RPUSH", "jobs", "unread", limit_s=7), 1)
        self.assertEqual(consumer.ask("LTRIM", "jobs", 1, -1), "OK")
        self.assertEqual(consumer.ask("LRANGE", "jobs", 0, -1), [b"unread"])
