"""Places; ``tests/process/test_redis_oracle.py`` compares the replies with Redis."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.commands.geohash import LATITUDE_MAX, Area, Place

places = st.builds(Place, st.floats(-180, 180), st.floats(-LATITUDE_MAX, LATITUDE_MAX))


class CellTests(SynchronousTestCase):
    """The cells of an area have all of its places."""

    @given(places, places, st.booleans())
    def test_edge(self, centre: Place, added: Place, is_box: bool) -> None:
        """A place on the edge is found, also across a pole or the date line."""
        place = Place.of(score := added.score())
        east_m = north_m = centre.metres_to(*place)
        if is_box:
            east_m = place.metres_to(centre.longitude, place.latitude)
            north_m = place.metres_to(place.longitude, centre.latitude)
        area = Area(centre, east_m, north_m, is_box)
        self.assertIsNotNone(area.distance_m(place))
        self.assertEqual(sum([score in cell for cell in area.cells()]), 1)


class SearchTests(RedisCase):
    """A client of a proxy."""

    def test_only_its_cells(self) -> None:
        """A search measures the members near its centre, and no others."""
        self.start(2, k=1)
        ask, grid = self.connect(1).ask, range(30)
        words = [word for x in grid for y in grid for word in (x, y, f"{x} {y}")]
        self.assertEqual(ask("GEOADD", "map", *words), 900)
        decoded, decode = dict[float, Place](), Place.of
        self.patch(Place, "of", lambda score: decoded.setdefault(score, decode(score)))
        found = ask("GEORADIUS", "map", "20.1", 20, 100, "km", "ASC")
        self.assertEqual(found, [b"20 20", b"21 20"])
        self.assertLess(len(decoded), 12)
