"""The GEO commands: places as the members of a sorted set (``commands/geohash.py``)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice, takewhile
from operator import itemgetter
from typing import TypeAlias

from twisted_kvs.commands.args import SYNTAX, Args
from twisted_kvs.commands.floats import score
from twisted_kvs.commands.geohash import LATITUDE_MAX, LONGITUDE_MAX, Area, Place
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import ITEM_BYTES, ITEM_US
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped
from twisted_kvs.core.crdt.contents import Content
from twisted_kvs.core.crdt.ranking import names_in, scores_in, sort_key_of

from .pops import NO_ARRAY
from .zsets import ZSET, score_texts, zadd

_METRES = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_PLACE_US, _AT_ONCE = 8, 500
"""The cost of converting and measuring one place, and how many a search reads ahead."""
_DETAILS = b"WITHDIST", b"WITHHASH", b"WITHCOORD"
_COMMON_OPTIONS = dict.fromkeys((*_DETAILS, b"ANY", b"ASC", b"DESC"), 0) | {b"COUNT": 1}
_SEARCH_OPTIONS = {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
STORES = {b"STORE": 1, b"STOREDIST": 1}
"""The options of GEORADIUS that write, with their numbers of arguments."""
_CHOICES = {
    "FROMMEMBER or FROMLONLAT": {b"FROMMEMBER", b"FROMLONLAT"},
    "BYRADIUS and BYBOX": {b"BYRADIUS", b"BYBOX"},
}
"""GEOSEARCH needs one option of each pair."""
_Match: TypeAlias = tuple[float, bytes, float]
"""A member's distance in the unit of the search, its name and its score."""


def _place(words: Sequence[bytes]) -> Place:
    place = Place(*map(score, words))
    if abs(place.longitude) > LONGITUDE_MAX or abs(place.latitude) > LATITUDE_MAX:
        raise RedisError("ERR invalid longitude,latitude pair {:f},{:f}".format(*place))
    return place


def _unit_m(word: bytes) -> float:
    if word.upper() not in _METRES:
        raise RedisError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return _METRES[word.upper()]


def _places(keyspace: Keyspace, key: str, names: list[bytes]) -> Iterator[Place | None]:
    items = keyspace.items(key, ZSET)
    for text in map(items.get, keyspace.meter.charging(names, _PLACE_US)):
        yield None if text is None else Place.of(float(text))


def _coordinates(place: Place) -> Reply:
    texts = [(b"%.17f" % angle).rstrip(b"0").rstrip(b".") for angle in place]
    return [Shaped(Shape.DECIMAL, [text]) for text in texts]


def geoadd(keyspace: Keyspace, args: Args) -> Reply:
    """GEOADD: add or move members, as ZADD does with the scores of their places."""
    key, *words = args.rest()
    for_zadd = [*takewhile({b"NX", b"XX", b"CH"}.__contains__, map(bytes.upper, words))]
    if (len(words) - len(for_zadd)) % 3 or {b"NX", b"XX"} <= {*for_zadd}:
        raise RedisError(SYNTAX)
    for at in args.meter.charging(range(len(for_zadd), len(words), 3), _PLACE_US):
        for_zadd += b"%d" % _place(words[at : at + 2]).score(), words[at + 2]
    return zadd(keyspace, args.of("zadd", [key, *for_zadd]))


def geopos(keyspace: Keyspace, args: Args) -> Reply:
    """GEOPOS: return the longitudes and latitudes of members."""
    places = _places(keyspace, args.key(), args.rest())
    return [_coordinates(one) if one else NO_ARRAY for one in places]


def geohash(keyspace: Keyspace, args: Args) -> Reply:
    """GEOHASH: return the standard geohashes of members."""
    return [one and one.text() for one in _places(keyspace, args.key(), args.rest())]


def geodist(keyspace: Keyspace, args: Args) -> Reply:
    """GEODIST: return the distance between two members."""
    key, names = args.key(), [args.take(), args.take()]
    if len(args) > 1:
        raise RedisError(SYNTAX)
    unit_m = _unit_m(args.take() if args else b"M")
    start, end = _places(keyspace, key, names)
    return b"%.4f" % (start.metres_to(*end) / unit_m) if start and end else None


def georadius(
    keyspace: Keyspace, args: Args, *, by_member: bool, stores: bool
) -> Reply:
    """GEORADIUS, GEORADIUSBYMEMBER and their read-only forms: search in a circle."""
    search = _Search(keyspace, args, None)
    search.read(b"FROMMEMBER" if by_member else b"FROMLONLAT")
    if search.exists or not by_member:
        search.read(b"BYRADIUS")
    else:
        args.take(), args.take()  # Redis does not check the radius then.
    search.read_options(STORES if stores else {})
    return search.run()


def geosearch(keyspace: Keyspace, args: Args, *, stores: bool) -> Reply:
    """GEOSEARCH, GEOSEARCHSTORE: search in a circle or a box."""
    search = _Search(keyspace, args, args.key() if stores else None)
    search.read_options(_SEARCH_OPTIONS | ({b"STOREDIST": 0} if stores else {}))
    for text, pair in _CHOICES.items():
        if not pair & search.options:
            raise RedisError(
                f"ERR exactly one of {text} can be specified for {args.name}"
            )
    return search.run()


class _Search:
    """One search.  It parses the key and the later arguments, and then runs."""

    _centre: Place
    _lengths: list[float]
    """The radius, or half the width and half the height."""
    _unit_m: float
    _count: int | None = None
    _order = b""
    _stores_distance = False

    def __init__(self, keyspace: Keyspace, args: Args, target: str | None) -> None:
        self._keyspace, self._args, self._key = keyspace, args, args.key()
        self._target, self._has_own_target = target, target is not None
        self.exists = bool(keyspace.items(self._key, ZSET))
        self.options: set[bytes] = set()

    def read_options(self, own_options: Mapping[bytes, int]) -> None:
        """
        :param own_options: the command's own options, with their numbers of arguments.
        """
        args, known = self._args, {**_COMMON_OPTIONS, **own_options}
        while args:
            args.meter.charge(_PLACE_US)
            self.options.add(name := args.take().upper())
            has_both = any(pair <= self.options for pair in _CHOICES.values())
            if has_both or name not in known or known[name] > len(args):
                raise RedisError(SYNTAX)
            self.read(name)
        if self._target is not None and self.options.intersection(_DETAILS):
            option = "STORE option in GEORADIUS"
            raise RedisError(
                f"ERR {'GEOSEARCHSTORE' if self._has_own_target else option} is not "
                "compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )

    def read(self, option: bytes) -> None:
        """Consume the arguments of an option."""
        args = self._args
        match option:
            case b"ASC" | b"DESC":
                self._order = option
            case b"COUNT":
                self._count = args.integer()
                if self._count < 1:
                    raise RedisError("ERR COUNT must be > 0")
            case b"STORE" | b"STOREDIST":
                self._target = self._target if self._has_own_target else args.key()
                self._stores_distance = option == b"STOREDIST"
            case b"FROMLONLAT":
                self._centre = _place([args.take(), args.take()])
            case b"FROMMEMBER":
                if place := next(_places(self._keyspace, self._key, [args.take()])):
                    self._centre = place
                elif self.exists:
                    raise RedisError("ERR could not decode requested zset member")
            case b"BYRADIUS":
                self._read_size(["radius"])
            case b"BYBOX":
                self._read_size(["width", "height"])

    def _read_size(self, names: list[str]) -> None:
        sizes = [score(self._args.take(), f"ERR need numeric {one}") for one in names]
        if min(sizes) < 0:
            raise RedisError(f"ERR {' or '.join(sorted(names))} cannot be negative")
        self._unit_m = _unit_m(self._args.take())
        self._lengths = [size * self._unit_m / len(sizes) for size in sizes]

    def run(self) -> Reply:
        meter, count, takes_any = self._args.meter, self._count, b"ANY" in self.options
        if takes_any and not count:
            raise RedisError("ERR the ANY argument requires COUNT argument")
        matches = self._matches() if self.exists else ()
        results = list(islice(matches, count if takes_any else None))
        if self._order or (count and not takes_any):
            meter.charge(ITEM_US * len(results))
            results.sort(key=itemgetter(0), reverse=self._order == b"DESC")
        chosen = meter.charging(results[:count], _PLACE_US)
        if self._target is None:
            return [self._described(*one) for one in chosen]
        by_distance = self._stores_distance
        members = {name: dist if by_distance else at for dist, name, at in chosen}
        self._keyspace.replace(self._target, Content(ZSET, score_texts(members)))
        event = "geosearchstore" if self._has_own_target else "georadiusstore"
        self._keyspace.notify(self._target, event if members else "del")
        return len(members)

    def _matches(self) -> Iterator[_Match]:
        """Yield the members in the area; read only the grid cells that cover it."""
        lengths, meter = self._lengths, self._args.meter
        area = Area(self._centre, lengths[0], lengths[-1], b"BYBOX" in self.options)
        ranking = self._keyspace.ranking(self._key)
        for cell in area.cells():
            low = ranking.rank(sort_key_of(b"", cell[0]))
            high = ranking.rank(sort_key_of(b"", cell.stop))
            for first in range(low, high, _AT_ONCE):
                entries = ranking.at(range(first, min(first + _AT_ONCE, high)))
                meter.charge(_PLACE_US * len(entries))
                meter.hold(ITEM_BYTES * len(entries))
                for name, at in zip(names_in(entries), scores_in(entries), strict=True):
                    if (metres := area.distance_m(Place.of(at))) is not None:
                        yield metres / self._unit_m, name, at

    def _described(self, distance: float, name: bytes, at: float) -> Reply:
        self._args.meter.charge_bytes(len(name))
        details: list[Reply] = []
        if b"WITHDIST" in self.options:
            details.append(b"%.4f" % distance)
        if b"WITHHASH" in self.options:
            details.append(int(at))
        if b"WITHCOORD" in self.options:
            details.append(_coordinates(Place.of(at)))
        return [name, *details] if details else name
