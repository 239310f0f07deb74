"""
Health checks: ``/health/live``, ``ready``, ``main`` and ``primary``.

The liveness check passes if the process answers; ``operators/readiness.py`` says
when a node is ready, and ``operators/sides.py`` when it is on the main side of a
partition.  Each check passes only if those before it do.

Invariant: all checks are answered at once, even by an overloaded node (see
``Right.NONE``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from twisted_kvs.core.cluster.sides import MAIN
from twisted_kvs.core.errors import FallbackSide, KVSError
from twisted_kvs.metrics import Kind, Metric, gauge
from twisted_kvs.web.api import Answer
from twisted_kvs.web.app import answers, app
from twisted_kvs.web.messages.bodies import to_json
from twisted_kvs.web.port.request import HttpRequest, Right

_ALIVE = Answer(200, to_json({"result": "success", "live": True}))
_READY = Answer(200, to_json({"result": "success", "ready": True}))
_MAIN = Answer(200, to_json({"result": "success", "main": True}))
_PRIMARY = Answer(200, to_json({"result": "success", "primary": True}))


class NotReady(KVSError):
    """The node is not ready; clients should use another node for now."""

    code = "not_ready"
    status = 503


class HealthApi:
    """Answers liveness and readiness probes."""

    app = app

    def __init__(
        self,
        obstacle: Callable[[], str | None],
        is_primary: Callable[[], bool],
        side_rank: Callable[[], int] = lambda: MAIN,
    ) -> None:
        """
        :param obstacle: returns why the node is not ready, or None.
        :param is_primary: returns whether the node orders its clients' Redis commands.
        :param side_rank: returns the rank of the node's side.
        """
        self._obstacle, self._is_primary = obstacle, is_primary
        self._side_rank = side_rank

    @app.route("/health/live", methods=["GET"])
    @answers(Kind.HEALTH, Right.NONE)
    def live(self, request: HttpRequest) -> Answer:
        """Return 200: a process that answers is live."""
        return _ALIVE

    @app.route("/health/ready", methods=["GET"])
    @answers(Kind.HEALTH, Right.NONE)
    def ready(self, request: HttpRequest) -> Answer:
        """Return 200 if the node is ready; otherwise raise ``NotReady``."""
        obstacle = self._obstacle()
        if obstacle is not None:
            raise NotReady(f"not ready: {obstacle}")
        return _READY

    @app.route("/health/main", methods=["GET"])
    @answers(Kind.HEALTH, Right.NONE)
    def main(self, request: HttpRequest) -> Answer:
        """Return 200 if the node is ready, and on no fallback side of a partition."""
        self.ready(request)
        if (rank := self._side_rank()) != MAIN:
            raise FallbackSide(rank=rank)
        return _MAIN

    @app.route("/health/primary", methods=["GET"])
    @answers(Kind.HEALTH, Right.NONE)
    def primary(self, request: HttpRequest) -> Answer:
        """Return 200 if the node is ready, and its site's primary on the main side."""
        self.ready(request)
        if not self._is_primary():
            raise NotReady("this node is ready, but it is not the primary")
        if self._side_rank() != MAIN:
            raise NotReady("this node is a primary, but cut off from the majority")
        return _PRIMARY

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_ready",
            "1 while this node is ready for clients, as /health/ready says.",
            self._obstacle() is None,
        )
