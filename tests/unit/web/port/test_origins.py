"""Cross-origin requests of browsers (CORS)."""

from __future__ import annotations

from tests.support.web.access_case import AccessCase, bearer
from tests.support.web.fakes import Received

APP = "https://app.example"
ALLOW, EXPOSE = "access-control-allow-origin", "access-control-expose-headers"


class OriginTests(AccessCase):
    """A node with an auth file that allows the pages of one web site."""

    origins = (APP,)

    def preflight(self, origin: str, path: str = "/kv-store/cart/7") -> Received:
        """Send the request that browsers send before a write with a token."""
        return self.ask(
            "OPTIONS",
            path,
            None,
            origin=origin,
            access_control_request_method="PUT",
            access_control_request_headers="authorization,kvs-causal-payload",
        )

    def test_preflight(self) -> None:
        """A preflight needs no token and allows all methods and headers."""
        for path in ("/kv-store/cart/7", "/v1/batch", "/health/ready"):
            headers = self.preflight(APP, path).headers
            self.assertEqual(headers[ALLOW], APP)
            self.assertEqual(
                headers["access-control-allow-headers"], "*, Authorization"
            )
            methods = headers["access-control-allow-methods"].split(", ")
            self.assertEqual(set(methods), {"GET", "HEAD", "PUT", "POST", "DELETE"})
            # Otherwise a page could use the cookies and passwords of its visitor.
            self.assertNotIn("access-control-allow-credentials", headers)

    def test_answers(self) -> None:
        """The page can read answers and errors, with all headers."""
        for token, status in ((bearer("read"), 200), (None, 401)):
            received = self.ask("GET", "/kv-store/cart/7", token, origin=APP)
            self.assertEqual(received.status, status)
            self.assertEqual(received.headers[ALLOW], APP)
            self.assertEqual(received.headers[EXPOSE], "*")

    def test_other_origins(self) -> None:
        """Other web sites are refused; answers to programs have no CORS headers."""
        for origin in ("https://evil.example", "http://app.example", "null", ""):
            refused = self.preflight(origin)
            self.assertEqual(refused.status, 401)
            self.assertNotIn(ALLOW, refused.headers)
        received = self.ask("GET", "/kv-store/cart/7", bearer("read"))
        self.assertNotIn(ALLOW, received.headers)


class AnyOriginTests(AccessCase):
    """A node that allows the pages of all web sites."""

    origins = ("*",)

    def test_any_origin(self) -> None:
        """Any page is allowed, also one from a file, whose origin is ``null``."""
        for origin in (APP, "null"):
            token = bearer("read")
            received = self.ask("GET", "/kv-store/cart/7", token, origin=origin)
            self.assertEqual(received.headers[ALLOW], "*")


class NoOriginTests(AccessCase):
    """A node that allows no other web site."""

    def test_no_origin_is_allowed(self) -> None:
        """No page of another web site may read an answer."""
        received = self.ask("GET", "/kv-store/cart/7", bearer("read"), origin=APP)
        self.assertEqual(received.status, 200)
        self.assertNotIn(ALLOW, received.headers)
        for token, status in ((bearer("read"), 405), (None, 401)):
            asked = {"access_control_request_method": "PUT", "origin": APP}
            refused = self.ask("OPTIONS", "/kv-store/cart/7", token, **asked)
            self.assertEqual(refused.status, status)
            self.assertNotIn(ALLOW, refused.headers)
