"""Labels the metrics of each group, and merges them into the machine's metrics."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

_GROUP_UP = "kvs_group_up"
_FAMILY = re.compile(
    rb"^(# HELP (\S+) .*\n(?:# (?!HELP).*\n)*)((?:[^#].*\n)*)", re.MULTILINE
)
"""Matches one metric in Prometheus or OpenMetrics text: comments, name, samples."""
_END = b"# EOF\n"


class GroupLabelCollector(Collector):
    """Adds the label ``group`` to the metrics of other collectors."""

    def __init__(self, collectors: Sequence[Collector], group: int) -> None:
        self._collectors, self._label = collectors, {"group": str(group)}

    def collect(self) -> Iterator[Metric]:
        up = GaugeMetricFamily(_GROUP_UP, "1 if the process of a group answers.", 1)
        families = [family for one in self._collectors for family in one.collect()]
        for family in [up, *families]:
            family.samples = [
                one._replace(labels=one.labels | self._label) for one in family.samples
            ]
            yield family


def join_metrics(groups: Sequence[bytes | None]) -> bytes:
    """
    Merge the metrics texts of all groups, keeping each metric together.

    :param groups: all in the same format; None for a group that has not answered.
    """
    families: dict[bytes, list[bytes]] = {}
    end = b""
    for text in filter(None, groups):
        end = _END if text.endswith(_END) else b""
        for comments, name, samples in _FAMILY.findall(text.removesuffix(end)):
            families.setdefault(name, [comments]).append(samples)
    for number, group_text in enumerate(groups):
        if group_text is None:
            sample = f'{_GROUP_UP}{{group="{number}"}} 0.0\n'
            families[_GROUP_UP.encode()].append(sample.encode())
    return b"".join([*map(b"".join, families.values()), end])
