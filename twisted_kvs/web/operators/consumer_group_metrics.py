"""
The backlog metrics of the consumer groups of Redis streams.

Invariant: only a client that may read all keys gets the names of streams and consumer
groups.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nlargest

from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.requests.background.consumer_lag import ConsumerLag, GroupLag

LABELLED_MAX = 100
"""At most this many consumer groups get a time series of their own."""
_LABELS = "db", "stream", "consumer_group"
_HELP_BY_FIELD = {
    "lag": "Entries that a consumer group has not been given",
    "pending": "Entries that a consumer group has been given and has not acknowledged",
}


class ConsumerGroupMetrics:
    """Collects the metrics of consumer groups; yields nothing if there are none."""

    def __init__(self, consumer_lag: ConsumerLag, *, shows_names: bool) -> None:
        """:param shows_names: whether to label with the names of streams and groups."""
        self._consumer_lag, self._shows_names = consumer_lag, shows_names

    def metrics(self) -> Iterator[Metric]:
        if not (lags := self._consumer_lag.count()):
            return
        yield gauge("kvs_consumer_groups", "Consumer groups of streams.", len(lags))
        for field, help_text in _HELP_BY_FIELD.items():
            counts = [getattr(lag, field) for lag in lags]
            name = f"kvs_consumer_groups_{field}_entries"
            yield gauge(name, f"{help_text}; the sum of all.", sum(counts))
            if not self._shows_names:
                continue
            largest = nlargest(LABELLED_MAX, zip(counts, lags, strict=True))
            yield gauge(
                f"kvs_consumer_group_{field}_entries",
                f"{help_text}; of the {LABELLED_MAX} groups with the most.",
                {_labels(lag): count for count, lag in largest},
                *_LABELS,
            )


def _labels(lag: GroupLag) -> tuple[str, str, str]:
    db, stream = database_and_name(lag.key)
    return str(db), _label(stream), _label(lag.group)


def _label(name: bytes) -> str:
    """Return a name as text; different names must not give the same series."""
    return name.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
