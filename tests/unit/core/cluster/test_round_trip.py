"""The estimate of a round trip follows distance, and not load (R40)."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.cluster.round_trip import RoundTrip


def estimate(*times_s: float, every_s: float = 0.5) -> float | None:
    """Return the estimate after answers that took these times."""
    trip = RoundTrip()
    for at, took_s in enumerate(times_s):
        trip.add(took_s, at * every_s)
    return trip.seconds


class RoundTripTests(SynchronousTestCase):
    """A windowed minimum."""

    def test_a_new_connection(self) -> None:
        """The handshakes of the first message do not count."""
        self.assertIsNone(estimate(0.24))
        self.assertEqual(estimate(0.24, 0.09, 0.08, 0.1), 0.08)

    def test_slow_answers(self) -> None:
        """Neither a burst of slow answers nor one after a pause is distance."""
        self.assertEqual(estimate(*[0.001] * 4, *[0.2] * 50, every_s=0.05), 0.001)
        self.assertEqual(estimate(*[0.001] * 4, 2.0, every_s=60), 0.001)

    def test_another_route(self) -> None:
        """A longer route shows within ten seconds, and a shorter one at once."""
        self.assertEqual(estimate(*[0.001] * 5, *[0.2] * 20), 0.2)
        self.assertEqual(estimate(*[0.2] * 20, 0.001), 0.001)

    def test_lasting_load(self) -> None:
        """Lag does not change the estimate; a delay beyond the lag raises it."""
        for took_s, wanted in (0.25, 0.08), (0.5, 0.3):
            trip = RoundTrip(seconds=0.08)
            for now in range(30):
                trip.add(took_s, now, lag_s=0.2)
            self.assertEqual(trip.seconds, wanted)
