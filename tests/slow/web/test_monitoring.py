"""The alerts and the dashboard in ``deploy/``, against the metrics of a machine."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import trustme
from prometheus_client.parser import text_string_to_metric_families

from tests.support.certificates import write_certificate
from tests.support.groups.machines import MachinesCase
from tests.support.links.shops import pass_wall_time, report
from tests.support.pages import anchors
from tests.support.sources import PROJECT
from twisted_kvs.links.node_links import SURVEY_S

ALERTS = PROJECT / "deploy/monitoring/alerts.yaml"
DASHBOARD = PROJECT / "deploy/monitoring/dashboard.json"
METRIC = re.compile(r"\b((?:kvs|process)_\w+)(?:{(.*?)})?")
MATCHER = re.compile(r'(\w+)(=~|!=|=)"(.*?)"')
GROUPED = re.compile(r"\bby \((.*?)\) \((.*)\)")
ADDED = {"instance", "job"}
"""Labels that Prometheus adds."""


def alert_expressions() -> list[str]:
    """Read the expression of each alert."""
    return re.findall(r"^ +expr: (.+)$", ALERTS.read_text("utf-8"), re.MULTILINE)


def dashboard_queries() -> Iterator[tuple[str, str]]:
    """Read the expression and the legend of each line of the dashboard."""
    dashboard: Any = json.loads(DASHBOARD.read_text("utf-8"))
    for panel in dashboard["panels"]:
        for target in panel["targets"]:
            yield target["expr"], target["legendFormat"]


class MonitoringTests(MachinesCase):
    """Alerts and dashboard use only metrics that nodes have."""

    def setUp(self) -> None:
        """Read the metrics of a machine with groups and TLS, and of a head office."""
        super().setUp()
        directory = Path(self.mktemp())
        directory.mkdir()
        files = write_certificate(directory, trustme.CA())
        machine, _ = self.cluster(2, 2, k=2, KVS_TLS="allow", **files)
        machine.put("k")
        pass_wall_time(self)
        office = self.machine(1)
        self.network.advance(1)
        report(office, "silent", every_s=1)
        report(office, "held", held=True)
        report(office, "live")
        self.network.advance(SURVEY_S)
        text = b"".join([one.ask("GET", "/metrics").body for one in (machine, office)])
        self.labels: dict[str, dict[str, set[str]]] = {}
        """The labels of each metric, and their values."""
        for family in text_string_to_metric_families(text.decode()):
            for sample in family.samples:
                labels = self.labels.setdefault(sample.name, {})
                for name, value in sample.labels.items():
                    labels.setdefault(name, set()).add(value)

    def assert_exists(self, expression: str) -> None:
        """Check that the node has each metric and label of an expression."""
        found = METRIC.findall(expression)
        self.assertTrue(found or expression.startswith("up{"), expression)
        for metric, matchers in found:
            self.assertIn(metric, self.labels, expression)
            for label, kind, value in MATCHER.findall(matchers):
                if label in ADDED:
                    continue
                self.assertIn(label, self.labels[metric], expression)
                # Statuses and kinds appear with their first request.
                if kind == "=" and metric != "kvs_requests_total":
                    self.assertIn(value, self.labels[metric][label], expression)
        for names, grouped in GROUPED.findall(expression):
            for metric, _ in METRIC.findall(grouped):
                labels = ADDED | set(self.labels[metric])
                self.assertLessEqual(set(names.split(", ")), labels, expression)

    def test_alerts(self) -> None:
        """Alerts use metrics that exist."""
        for expression in alert_expressions():
            self.assert_exists(expression)

    def test_alerts_lead_to_the_documentation(self) -> None:
        """Each alert names a heading that says what to do."""
        text = ALERTS.read_text("utf-8")
        found = re.findall(r"see: (docs/\w+/.+)#(.+)", text)
        self.assertEqual(len(found), len(alert_expressions()))
        for page, anchor in found:
            self.assertIn(anchor, anchors(PROJECT / page))

    def test_dashboard(self) -> None:
        """The dashboard uses metrics and labels that exist."""
        for expression, legend in dashboard_queries():
            self.assert_exists(expression)
            for label in re.findall(r"{{(\w+)}}", legend):
                for metric, _ in METRIC.findall(expression):
                    self.assertIn(label, ADDED | set(self.labels[metric]), legend)

    def test_groups_are_combined(self) -> None:
        """A machine has one alert and one line; replicas are counted for each group."""
        queries = [expression for expression, _ in dashboard_queries()]
        for expression in alert_expressions() + queries:
            if not expression.startswith(("up{", "kvs_group_up ")):
                self.assertRegex(expression, r"\b(sum|min|max|avg)\b.*\(")
            if re.search("kvs_role|kvs_standing", expression):
                self.assertIn("sum by (group)", expression)
