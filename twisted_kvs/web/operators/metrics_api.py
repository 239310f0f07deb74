"""
``GET /metrics``: the metrics of a node in Prometheus' text format.

Each scrape creates the metric families from what the node's parts declare
(``metrics.py``).  Each node has a registry of its own: two nodes in one process share
nothing.

Invariant: the value of a label is from a fixed set, or is a member or a site.  Only
``consumer_group_metrics.py`` and the refused Redis commands have other values, up to a
limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from twisted_kvs.metrics import Histogram, Metric
from twisted_kvs.slots import WHOLE, SlotRange
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.request import HttpRequest

from .group_metrics import GroupLabelCollector


class NodeCollector(Collector):
    """Converts the metrics of one node for ``prometheus_client``."""

    def __init__(self, metrics: Callable[[], Iterable[Metric]]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Family]:
        return map(_family, self._metrics())


class MetricsApi:
    """Answers with the metrics of a node and its process."""

    def __init__(
        self, *collectors_of_node: Collector, slot_range: SlotRange = WHOLE
    ) -> None:
        """:param slot_range: with groups, every sample has the label ``group``."""
        self._registry = CollectorRegistry()
        collectors = [*collectors_of_node, ProcessCollector(registry=None)]
        if slot_range.groups > 1:
            collectors = [GroupLabelCollector(collectors, slot_range.number)]
        for collector in collectors:
            self._registry.register(collector)

    def answer(self, request: HttpRequest) -> Answer:
        """Return all metrics, in the format that the client accepts."""
        accepted = request.headers.get(b"accept", b"").decode("latin-1")
        write, content_type = _encoder_for(accepted)
        return Answer(200, write(self._registry), content_type=content_type)


def _encoder_for(accepted: str) -> tuple[Callable[[CollectorRegistry], bytes], str]:
    """Return the encoder for an ``Accept`` header, and its content type."""
    try:
        return choose_encoder(accepted)
    except (TypeError, ValueError):
        # ``choose_encoder`` raises for a version such as "abc"; the client gets the
        # default format.
        return choose_encoder("")


def _family(metric: Metric) -> Family:
    kind, name, help_text, value, labels = metric
    number = CounterMetricFamily if kind == "counter" else GaugeMetricFamily
    family_type = HistogramMetricFamily if kind == "histogram" else number
    family = family_type(name, help_text, labels=labels)
    if isinstance(value, (int, float, Histogram)):
        value = {(): value}
    for key, sample in value.items():
        label_values = [key] if isinstance(key, str) else key
        if isinstance(family, HistogramMetricFamily):
            assert isinstance(sample, Histogram)
            buckets = [(floatToGoString(le), n) for le, n in sample.cumulative()]
            family.add_metric(label_values, buckets, sample.total)
        else:
            assert not isinstance(sample, Histogram)
            family.add_metric(label_values, sample)
    return family
