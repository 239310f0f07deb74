"""
The pytest plugin: fixtures with the nodes of ``testing.py``, and their factories.

pytest imports this module in every project that has the package installed.  So it
imports the rest of the package only when a test uses a fixture.

Tests: ``tests/process/test_pytest_plugin.py``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from importlib import import_module
from typing import Any, Literal

import pytest

_TESTING = "twisted_kvs.testing"
_USED = pytest.StashKey[list[object]]()
"""The nodes of a test.  Its arguments lack them if another fixture fails."""
Fixture = Callable[..., object]
Settings = Mapping[str, object] | None


def _fixture(
    kind: str, scope: Literal["function", "session"], doc: str, **options: object
) -> Fixture:
    def run(request: pytest.FixtureRequest) -> Iterator[object]:
        with getattr(import_module(_TESTING), kind)(**options) as nodes:
            request.node.stash.setdefault(_USED, []).append(nodes)
            yield nodes

    run.__doc__ = doc  # For pytest --fixtures.
    return pytest.fixture(run, scope=scope)


def proc_fixture(*, settings: Settings = None) -> Fixture:
    """Return a fixture with a ``SingleNode`` that runs for the whole session."""
    doc = "One node for the whole session; kvs_node empties it."
    return _fixture("SingleNode", "session", doc, settings=settings)


def node_fixture(proc_name: str) -> Fixture:
    """Return a fixture that empties the node of a ``proc_fixture`` before each test."""

    @pytest.fixture
    def empty_node(request: pytest.FixtureRequest) -> object:
        """An empty node, with redis_url, http_address and client."""
        node = request.getfixturevalue(proc_name)
        request.node.stash.setdefault(_USED, []).append(node)
        node.reset()
        return node

    return empty_node


def cluster_fixture(
    nodes: int = 3, *, replicas: int = 3, settings: Settings = None
) -> Fixture:
    """Return a fixture with a new ``Cluster`` for each test."""
    doc = "A new cluster, with nodes, cut, heal, kill and start."
    options = {"nodes": nodes, "replicas": replicas, "settings": settings}
    return _fixture("Cluster", "function", doc, **options)


def shops_fixture(
    rules: Mapping[str, str] | None = None, *, settings: Settings = None
) -> Fixture:
    """Return a fixture with new ``Shops`` for each test."""
    doc = "A new head office and its shops, with office, shop, cut, heal, kill, start."
    return _fixture("Shops", "function", doc, rules=rules, settings=settings)


kvs_proc = proc_fixture()
kvs_node = node_fixture("kvs_proc")
kvs_cluster = cluster_fixture()
kvs_shops = shops_fixture()


# The new style of wrappers would keep pytest from starting with a pluggy before 1.1.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the logs of a test's nodes to the report of its failure."""
    report = (yield).get_result()
    if report.failed and (testing := sys.modules.get(_TESTING)):
        # The arguments have the nodes of a project's own fixtures.
        arguments = getattr(item, "funcargs", None) or {}
        values = [*item.stash.get(_USED, []), *arguments.values()]
        used = [one for one in values if isinstance(one, testing.Nodes)]
        for nodes in dict.fromkeys(used):
            if logs := nodes.logs():  # Nodes that have stopped have none.
                report.sections.append(("Captured log of kvs nodes", logs))
