"""The settings of a node: their names, and the limits that operators may change."""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.core.values import VALUE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Variable:
    """A setting: the option takes precedence over the environment variable."""

    option: str
    """Without the leading dashes."""
    name: str
    """Of the environment variable."""
    doc: str

    @property
    def shown(self) -> str:
        return f"{self.name} (--{self.option})"


@dataclass(frozen=True, slots=True)
class Limit(Variable):
    """A number of ``Settings`` that an operator may change."""

    least: float
    most: float

    @property
    def field(self) -> str:
        return self.option.replace("-", "_")

    @property
    def whole(self) -> bool:
        return isinstance(self.least, int)


def _limit(field: str, doc: str, least: float, most: float) -> Limit:
    default = Settings.__dataclass_fields__[field].default
    option, name = field.replace("_", "-"), f"KVS_{field.upper()}"
    return Limit(option, name, f"{doc} (default: {default})", least, most)


LIMITS = (
    _limit("value_bytes_max", "largest value, in bytes of UTF-8", 1, VALUE_BYTES_MAX),
    _limit(
        "requests_in_flight_max", "client requests in progress at once", 1, 1_000_000
    ),
    _limit(
        "connections_max",
        "client connections at once; if not set, lowered to fit ulimit -n",
        16,
        1_000_000,
    ),
    _limit("streams_max", "streams at once, which stay open", 1, 1_000_000),
    _limit(
        "body_bytes_in_flight_max",
        "bytes of request bodies held at once; clients and peers are counted "
        "separately",
        32 * MIB,
        2**40,
    ),
    _limit("gossip_interval_s", "seconds between gossip rounds", 0.05, 5.0),
    _limit(
        "dead_after_s",
        "seconds of silence after which a node is believed dead",
        1.0,
        60.0,
    ),
)
