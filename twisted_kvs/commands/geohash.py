"""
Maps places on the earth to scores of a sorted set, and measures distances, as in Redis.

A grid has 2**26 columns and rows.  The score of a place interleaves the bits of its
column and row.  So the scores within one cell of a coarser grid are consecutive.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import asin, cos, degrees, pi, radians, sin, sqrt
from typing import NamedTuple

LONGITUDE_MAX, LATITUDE_MAX = 180.0, 85.05112878
_EARTH_M = 6372797.560856
_SIDE = 2**26
_DIGITS = b"0123456789bcdefghjkmnpqrstuvwxyz"


class Place(NamedTuple):
    """A place, in degrees."""

    longitude: float
    latitude: float

    @classmethod
    def of(cls, score: float) -> Place:
        """Return the middle of the square that a score stands for."""
        # Wrap the score into 64 bits: ZADD may have given a member any score.
        bits = f"{int(score) % 2**64 if abs(score) < 2**64 else 0:064b}"
        column, row = int(bits[::2], 2), int(bits[1::2], 2)
        return cls(_middle(column, LONGITUDE_MAX), _middle(row, LATITUDE_MAX))

    def score(self, latitude_max: float = LATITUDE_MAX) -> int:
        column = _line(self.longitude, LONGITUDE_MAX)
        return _interleaved(column, _line(self.latitude, latitude_max))

    def text(self) -> bytes:
        """Return the standard geohash, whose grid reaches the poles."""
        score = self.score(90.0)
        return bytes([_DIGITS[score >> at & 31] for at in range(47, 0, -5)]) + b"0"

    def metres_to(self, longitude: float, latitude: float) -> float:
        """Return a distance on the sphere, by the haversine formula."""
        here, there = radians(self.latitude), radians(latitude)
        east = sin((radians(longitude) - radians(self.longitude)) / 2)
        if not east:
            return _EARTH_M * abs(there - here)
        north = sin((there - here) / 2)
        haversine = north * north + cos(here) * cos(there) * east * east
        return 2 * _EARTH_M * asin(sqrt(min(haversine, 1)))


class Area(NamedTuple):
    """A circle or a box, and how far it reaches from its centre."""

    centre: Place
    east_m: float
    north_m: float
    is_box: bool

    def distance_m(self, place: Place) -> float | None:
        """Return how far a place is from the centre; None if it is outside."""
        centre = self.centre
        metres = centre.metres_to(*place)
        if not self.is_box:
            return metres if metres <= self.east_m else None
        east_m = place.metres_to(centre.longitude, place.latitude)
        north_m = place.metres_to(place.longitude, centre.latitude)
        return metres if east_m <= self.east_m and north_m <= self.north_m else None

    def cells(self) -> Iterator[range]:
        """
        Cover the area with some dozens of cells; yield the range of scores of each
        cell, in ascending order.
        """
        longitude, latitude = self.centre
        north = degrees(self.north_m / _EARTH_M)
        # The area spans most degrees where it is nearest to a pole.
        polar = radians(min(abs(latitude) + north, LATITUDE_MAX))
        sine = sin(min(self.east_m / _EARTH_M, pi) / 2) / cos(polar)
        east = 2 * degrees(asin(min(sine, 1)))
        rows = _lines(latitude, north, LATITUDE_MAX)
        spans = [_lines(longitude + by, east, LONGITUDE_MAX) for by in (-360, 0, 360)]
        shift = (max(map(len, [rows, *spans])) // 6).bit_length()
        columns = {one for span in spans if span for one in _coarse(span, shift)}
        cells = [_interleaved(x, y) for x in columns for y in _coarse(rows, shift)]
        for cell in sorted(cells):
            yield range(cell << 2 * shift, cell + 1 << 2 * shift)


def _line(angle: float, limit: float) -> int:
    """Return the column of a longitude, or the row of a latitude."""
    return int((angle + limit) / (2 * limit) * _SIDE)


def _lines(angle: float, reach: float, limit: float) -> range:
    reach += limit / _SIDE  # A margin for rounding.
    low, high = max(angle - reach, -limit), min(angle + reach, limit)
    return range(_line(low, limit), _line(high, limit) + 1) if low <= high else range(0)


def _coarse(lines: range, shift: int) -> range:
    return range(lines[0] >> shift, (lines[-1] >> shift) + 1)


def _middle(line: int, limit: float) -> float:
    width = 2 * limit / _SIDE
    return min(((line * width - limit) + ((line + 1) * width - limit)) / 2, limit)


def _interleaved(column: int, row: int) -> int:
    # Parse the binary digits in base 4: that moves them to every second bit.
    return int(f"{column:b}", 4) << 1 | int(f"{row:b}", 4)
