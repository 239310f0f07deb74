"""The request log, which operators can turn on."""

from __future__ import annotations

from twisted.logger import LogLevel, globalLogPublisher

from tests.support.web.port.site_case import ServerCase, Told, put
from twisted_kvs.core.errors import NotFound
from twisted_kvs.metrics import Kind
from twisted_kvs.service.log.formats import as_json
from twisted_kvs.web.port.request import HttpRequest, Route


class RequestLogTests(ServerCase):
    """Lines of the request log."""

    def setUp(self) -> None:
        """Listen to the log."""
        super().setUp()
        observer = Told()
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        self.told = observer.events

    def match(self, request: HttpRequest) -> Route:
        """Return a route of the kind that fits the path."""
        kinds = {b"/metrics": Kind.METRICS, b"/kvs/status": Kind.STATUS}
        if request.path.startswith(b"/health/"):
            kinds[request.path] = Kind.HEALTH
        route = super().match(request)
        return route._replace(kind=kinds.get(request.path, route.kind))

    def get(self, path: bytes) -> None:
        """Send a GET."""
        self.ask(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % path)

    def test_off(self) -> None:
        """Requests are not logged by default."""
        self.get(b"/kv-store/k")
        self.assertEqual(self.told, [])

    def test_on(self) -> None:
        """Each line has method, path and status, but neither payload nor value."""
        self.site.logs_requests = True
        self.ask(put(9) + b"val=value")
        self.resource.failure = NotFound("no")
        self.get(b"/kv-store/a%20b?causal_payload=secret")
        said = [(one["method"], one["path"], one["status"]) for one in self.told]
        self.assertEqual(
            said, [("PUT", "/kv-store/k", 200), ("GET", "/kv-store/a%20b", 404)]
        )
        for event in self.told:
            self.assertIs(event["log_level"], LogLevel.info)
            self.assertNotIn("secret", as_json(event))

    def test_monitoring_requests(self) -> None:
        """Health checks and requests for metrics are not logged."""
        self.site.logs_requests = True
        for path in (b"/health/live", b"/health/ready", b"/metrics"):
            self.get(path)
        self.assertEqual(self.told, [])
        self.get(b"/kvs/status")
        self.assertEqual(len(self.told), 1)
