"""A change of the time to live overwrites nothing, and brings nothing back (R31)."""

from __future__ import annotations

from tests.resp.redis_case import RedisCase


class RenewalTests(RedisCase):
    """Two replicas, A and B, are cut apart after ``SET k old EX 60``."""

    def after(self, *events: str) -> tuple[object, object]:
        """
        Return the value and its time to live, in minutes, when the network has healed.

        :param events: a side and its command, or seconds to wait.
        """
        self.start(2, k=2)
        self.cluster.advance(1)
        lines = {"A": self.connect(0), "B": self.connect(1)}
        lines["A"].ask("SET", "k", "old", "EX", 60)
        self.storm.weather.partition(0b01)
        self.cluster.advance(4)
        for event in events:
            side, *command = event.split()
            if command:
                self.assertNotIsInstance(lines[side].ask(*command), Exception)
            self.cluster.advance(0.1 if command else int(side))
        self.storm.weather.heal()
        self.cluster.advance(15)
        found = []
        for line in lines.values():
            line.ask("READONLY")
            seconds = line.ask("TTL", "k")
            assert isinstance(seconds, int)
            found.append((line.ask("GET", "k"), seconds // 60))
        self.assertEqual(*found)
        return found[0]

    def test_a_logout_stays(self) -> None:
        """A delete wins against a later renewal of the other side."""
        for renewal in "EXPIRE k 100", "PERSIST k", "GETEX k EX 100":
            self.assertIsNone(self.after("A DEL k", f"B {renewal}")[0])

    def test_a_write_stays(self) -> None:
        """Writes compete as if there was no renewal."""
        self.assertEqual(self.after("A SET k new", "B EXPIRE k 999"), (b"new", -1))
        events = "A SET k x", "B SET k y", "B EXPIRE k 330", "A EXPIRE k 999"
        self.assertEqual(self.after(*events), (b"y", 5))

    def test_the_longest_renewal_wins(self) -> None:
        """A short renewal does not end a session that the other side has renewed."""
        for one, other in "AB", "BA":
            found = self.after(f"{one} EXPIRE k 330", f"{other} EXPIRE k 1")
            self.assertEqual(found, (b"old", 5))

    def test_expired_on_one_side(self) -> None:
        """A renewal outlives the expiry on the other side, but not a delete there."""
        self.assertEqual(self.after("B EXPIRE k 400", "60"), (b"old", 5))
        self.assertIsNone(self.after("B EXPIRE k 400", "60", "A DEL k")[0])

    def test_a_missing_delete(self) -> None:
        """A renewal replaces no delete that its client knows and its node lacks."""
        self.start(2, k=2)
        self.cluster.advance(1)
        one, other = self.connect(0), self.connect(1)
        one.ask("SET", "k", "old")
        self.storm.weather.partition(0b01)
        self.cluster.advance(4)
        one.ask("DEL", "k")
        session = one.ask("KVS.SESSION")
        assert isinstance(session, bytes)
        self.assertEqual(other.ask("KVS.SESSION", session), 0)
        self.assertEqual(other.ask("EXPIRE", "k", 100), 1)
        self.storm.weather.heal()
        self.cluster.advance(5)
        self.assertIsNone(other.ask("GET", "k"))

    def test_what_a_proxy_has_kept(self) -> None:
        """A proxy that is cut off renews its write only until a replica has it."""
        self.start(2, k=1)
        self.cluster.advance(1)
        replica, proxy = self.connect(0), self.connect(1)
        self.storm.weather.partition(0b01)
        self.assertEqual(proxy.ask("SET", "k", "old"), "OK")
        self.assertEqual(proxy.ask("EXPIRE", "k", 999), 1)
        self.storm.weather.heal()
        self.cluster.advance(5)
        self.assertEqual(replica.ask("DEL", "k"), 1)
        self.cluster.advance(12)
        self.storm.weather.partition(0b01)
        self.assert_refused(proxy.ask("EXPIRE", "k", 999), "TRYAGAIN")
        self.storm.weather.heal()
        self.cluster.advance(5)
        self.assertIsNone(replica.ask("GET", "k"))
