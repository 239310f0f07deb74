"""What ``twisted_kvs.testing`` refuses before it starts a node."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.testing import Cluster, Shops, SingleNode


class RefusalTests(SynchronousTestCase):
    """Each error names the mistake."""

    def test_a_wrong_number_of_nodes(self) -> None:
        count: Any
        for count in 0, 17, "3", 2.0:
            self.assertRaisesRegex(ValueError, "nodes: .*1 to 16", Cluster, count)
            self.assertRaisesRegex(ValueError, "replicas: ", Cluster, replicas=count)

    def test_wrong_rules(self) -> None:
        rules: Any
        for rules, message in (
            ({}, "number of shops: got 0"),
            ("--pull price:", "such as {'shop1': "),
            ({"office": "--pull price:"}, "other than 'office'"),
            ({"a/b": "--pull price:"}, "got the name 'a/b'"),
            ({"a": ""}, "got 0 rules"),
            ({"a": "--pul price:"}, "--pul.*expected --pull PREFIX"),
            ({"a": "--pull 'price:"}, "No closing quotation"),
            ({"a": "--pull price:*"}, "not a pattern"),
            ({"a": "--pull x: --push x:y"}, "name the same keys"),
            ({"a": "--push x:", "b": "--pull a:"}, "each shop's own keys"),
            ({"a": ["--pull", "x:"]}, "such as {'shop1': "),
        ):
            self.assertRaisesRegex(ValueError, message, Shops, rules)

    def test_a_call_outside_the_block(self) -> None:
        for call in Cluster().heal, SingleNode().reset, lambda: Shops().office:
            self.assertRaisesRegex(RuntimeError, "inside their with statement", call)
