"""A shop dials a server in memory, whose answers each test writes byte by byte."""

from __future__ import annotations

import gzip
import ssl
from datetime import UTC, datetime
from random import Random
from typing import Any

import trustme
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorPluggableNameResolver
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides

from tests.support.links.chain import RULES
from tests.support.links.shops import token_of
from tests.support.memory_network import MemoryNetwork
from twisted_kvs.cli.admin.certificate_authority import (
    Authority,
    load_key,
    make_ca,
    make_key,
)
from twisted_kvs.core.errors import BadConfiguration, PeerUnreachable, TooLarge
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.release import RELEASE
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.ends import Closed, RequestTooLarge
from twisted_kvs.links.calls.mirrors import Follow, Page
from twisted_kvs.links.calls.queues import Accept, Batch, LastReceived
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.links.shop.dialling import connection
from twisted_kvs.links.shop.dialling.remote_office import RemoteOffice
from twisted_kvs.links.shop.ways import Way
from twisted_kvs.peers.sockets.tls import OneProtocol, TlsServer
from twisted_kvs.service.configuration.link_proxy import parse_link_proxy

HOST, ORDERS = "10.0.0.1", Rule("send", "orders")
SMALL = LastReceived(ORDERS)
LARGE = Accept(ORDERS, Batch(), [Random(0).randbytes(200_000)])
PAGE = gzip_messages.encode(Page([], "c", live=True))
JSON = "Content-Type: application/json"
PROXY = f"http://till:p%40ss@{HOST}:80"


def answer(status: int, body: bytes = b"", *lines: str) -> bytes:
    """Return an HTTP answer."""
    head = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", *lines, "", ""]
    return "\r\n".join(head).encode() + body


def text_of(ca: trustme.CA) -> str:
    """Return the certificate of a CA."""
    return ca.cert_pem.bytes().decode()


GOOD = answer(200, gzip.compress(b"[]"))


class Network(MemoryNetwork):
    """A network in which each name has the same ``addresses``."""

    addresses: tuple[str, ...] = (HOST,)

    def __init__(self) -> None:
        super().__init__()
        self.nameResolver = self

    def resolveHostName(
        self, receiver: Any, _: str, portNumber: int, **__: Any
    ) -> None:
        receiver.resolutionBegan(None)
        for address in self.addresses:
            receiver.addressResolved(IPv4Address("TCP", address, portNumber))
        receiver.resolutionComplete()


class Far(Protocol):
    """The server's end of a connection."""

    transport: Any
    heard = b""

    def dataReceived(self, data: bytes) -> None:
        self.heard += data


class DialCase(SynchronousTestCase):
    """A shop, and a server that answers nothing by itself."""

    def setUp(self) -> None:
        self.net, self.ends = Network(), list[Far]()
        directlyProvides(self.net, IReactorPluggableNameResolver)
        self.server = Factory.forProtocol(self._accept)
        self.net.listen(HOST, 80, self.server)
        self.dial()

    def _accept(self) -> Far:
        self.ends.append(Far())
        return self.ends[-1]

    def dial(self, url: str = "http://office:80", ca: str = "", **more: Any) -> None:
        file = LinkFile(rules=RULES, office=[url], token=token_of(), ca=ca)
        more.setdefault("environ", {})
        self.office = RemoteOffice(file, self.net, Random(0), **more)

    def ask(self, call: Any = SMALL) -> Deferred[Any]:
        asking = ensureDeferred(self.office.ask(call))
        self.net.advance(0.5)
        return asking

    def send(self, data: bytes, end: int = -1) -> None:
        self.ends[end].transport.write(data)
        self.net.advance(0)

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.net.advance(1)

    def reason(self, asking: Deferred[Any]) -> str:
        return str(self.failureResultOf(asking, PeerUnreachable).value)

    def follow(self) -> Any:
        following = ensureDeferred(self.office.follow(Follow(ORDERS, "")))
        self.net.advance(0)
        self.send(b"HTTP/1.1 200 OK\r\n\r\n")
        return self.successResultOf(following)

    def succeed(self) -> None:
        asking = self.ask()
        self.send(GOOD)
        self.assertEqual(self.successResultOf(asking), [])


class PatienceTests(DialCase):
    """A request fails only when no bytes move."""

    def test_a_slow_answer(self) -> None:
        """
        The shop waits for an answer that keeps arriving, even if its headers take
        minutes.
        """
        asking = self.ask()
        for byte in GOOD:
            self.wait(15)
            self.assertNoResult(asking)
            self.send(bytes([byte]))
        self.assertEqual(self.successResultOf(asking), [])

    def test_an_upload_that_a_proxy_holds(self) -> None:
        """Two uploads share 16 kbit/s behind the proxy; a dead line still ends them."""
        first, second = self.ask(LARGE), self.ask(LARGE)
        self.wait(300)
        self.send(GOOD, 0)
        self.assertEqual(self.successResultOf(first), [])
        self.wait(200)
        self.assertIn("no answer in time", self.reason(second))

    def test_a_request_behind_a_copy(self) -> None:
        """A request keeps waiting while a copy fills the line, but not for ever."""
        feed, asking = self.follow(), self.ask()
        page = gzip_messages.encode(
            Page([], Random(0).randbytes(2000).hex(), live=True)
        )
        for second in range(150):
            if second == 100:
                self.assertNoResult(asking)
            self.send(page, 0)
            ensureDeferred(feed.next(0)).addErrback(lambda _: None)
            self.wait(1)
        self.assertIn("no answer in time", self.reason(asking))

    def test_silence(self) -> None:
        """The reason names the MTU only if large packets may be missing."""
        asking = self.ask()
        self.wait(22)
        self.assertRegex(self.reason(asking), "connected, but no answer.*MTU")
        self.succeed()
        asking = self.ask()
        self.wait(22)
        self.assertTrue(self.reason(asking).endswith(": no answer in time"))
        self.net.dropped.add((HOST, 80))
        asking = self.ask()
        self.wait(12)
        self.assertTrue(self.reason(asking).endswith(": no answer in time"))

    def test_the_cause_comes_first(self) -> None:
        """Other calls fail later, since the link shows the first error."""
        errors: list[str] = []
        for asking in self.ask(), self.ask():
            asking.addErrback(lambda failure: errors.append(str(failure.value)))
        self.send(answer(502))
        self.assertEqual([one[-5:] for one in errors], ["(502)", " lost"])

    def test_cancelled(self) -> None:
        """A cancelled call closes its connection and no other, and leaves no timer."""
        other, asking = self.ask(), self.ask()
        asking.cancel()
        self.failureResultOf(asking, CancelledError)
        self.send(GOOD, 0)
        self.assertEqual(self.successResultOf(other), [])
        self.wait(250)
        self.assertEqual(
            (self.net.open_connections, self.net.getDelayedCalls()), (0, [])
        )


class NameTests(DialCase):
    """A name of head office has several addresses, or none."""

    def test_a_silent_address_delays_only_the_first_connection(self) -> None:
        self.net.addresses = "10.0.0.9", HOST
        self.net.dropped.add(("10.0.0.9", 80))
        asking = self.ask()
        self.wait(12)
        self.send(GOOD)
        self.assertEqual(self.successResultOf(asking), [])
        self.office.close()
        self.succeed()

    def test_an_address_that_accepts_and_fails_is_left(self) -> None:
        self.net.addresses = HOST, "10.0.0.9"
        self.net.listen("10.0.0.9", 80, OneProtocol(other := Far()))
        asking = self.ask()
        self.send(answer(502))
        self.reason(asking)
        self.ask()
        self.assertIn(b"POST", other.heard)

    def test_an_unknown_name_is_looked_up_again(self) -> None:
        self.net.addresses = ()
        self.assertIn("not found in DNS", self.reason(self.ask()))
        self.net.addresses = (HOST,)
        self.wait(1)
        self.succeed()


class WebServerTests(DialCase):
    """A web server or load balancer stands before head office."""

    def test_each_request_names_the_program(self) -> None:
        """Web firewalls refuse a request without ``User-Agent``."""
        self.succeed()
        ensureDeferred(self.office.identities_at(Way("http://new:80", "")))
        self.net.advance(0.5)
        self.dial("https://office:443", proxy=parse_link_proxy(PROXY))
        self.ask()
        line = f"\r\nUser-Agent: twisted-kvs/{RELEASE}\r\n".encode()
        found = [end.heard.split()[0] for end in self.ends if line in end.heard]
        self.assertEqual(found, [b"POST", b"GET", b"CONNECT"])

    def test_too_large(self) -> None:
        """A 413 ends the upload, even with a broken page, and cuts nothing else."""
        feed = self.follow()
        for page in answer(413), answer(413, b"<html>")[:-3]:
            asking = self.ask(LARGE)
            self.send(page)
            self.failureResultOf(asking, RequestTooLarge)
            self.assertFalse(self.ends[-1].transport.connected)
        self.send(PAGE, 0)
        self.assertTrue(self.successResultOf(ensureDeferred(feed.next())).live)

    def test_too_large_for_head_office(self) -> None:
        """A node's own 413 is not taken for a proxy's."""
        asking, body = self.ask(), b'{"code":"too_large","msg":"no"}'
        self.send(answer(413, body, "Content-Type: application/json"))
        self.failureResultOf(asking, TooLarge)

    def test_pages(self) -> None:
        """Each usual page has its reason."""
        for page, words in (
            (answer(502, b"<html>"), "cannot reach a node (502)"),
            (answer(503), "no node that is ready (503)"),
            (answer(504), "no node has answered it in time (504)"),
            (answer(404), "does not pass this path on"),
            (answer(418), "it answers with 418"),
            (answer(301, b"", "Location: https://a/b?id=1"), "to 'https://a/b', and"),
            (answer(200, b"<html>", "Content-Type: text/html"), "a web page"),
            (b"SSH-2.0\r\n", "does not speak HTTP"),
        ):
            asking = self.ask()
            self.send(page)
            self.assertIn(words, self.reason(asking))

    def test_path(self) -> None:
        """The URL's path comes first; the reason says if it reaches a node."""
        self.dial("http://office:80/kvs")
        asking, body = self.ask(), b'{"result":"error","msg":"no such path"}'
        self.assertRegex(
            self.ends[0].heard, rb"(?s)^POST /kvs/v1/link .*Host: office\r"
        )
        self.send(answer(404, body, "Content-Type: application/json"))
        self.assertIn("must remove that", self.reason(asking))
        asking, body = self.ask(), b'{"result":"error","msg":"a token is needed"}'
        self.send(answer(401, body, "Content-Type: application/json"))
        self.assertIn("must remove that", self.reason(asking))

    def test_a_closed_idle_connection(self) -> None:
        """A close that crosses a request is no cut, unless it happens each time."""
        for error in Closed, PeerUnreachable:
            self.succeed()
            asking = self.ask(LARGE)
            self.ends[-1].transport.abortConnection()
            self.net.advance(0)
            self.failureResultOf(asking, error)

    def test_connections_are_kept(self) -> None:
        """One stays open, until the server announces its end."""
        self.succeed()
        self.wait(60)
        asking = self.ask()
        self.send(answer(200, gzip.compress(b"[]"), "Connection: close"))
        self.assertEqual((self.successResultOf(asking), len(self.ends)), ([], 1))
        self.succeed()
        self.assertEqual(len(self.ends), 2)


class ProxyTests(DialCase):
    """The shop's network lets it out only through an HTTP proxy."""

    def test_plain_http(self) -> None:
        """The proxy gets the whole URL and the password, on a connection of its own."""
        self.dial("http://office:8080", proxy=parse_link_proxy(PROXY))
        self.succeed()
        self.assertIn(b"POST http://office:8080/v1/link ", self.ends[0].heard)
        self.assertIn(b"Proxy-Authorization: Basic dGlsbDpwQHNz\r", self.ends[0].heard)
        self.assertEqual(self.net.open_connections, 0)

    def test_refused_tunnel(self) -> None:
        """The reason names the proxy, which has not seen the token."""
        self.dial("https://[::1]:8080", proxy=parse_link_proxy(PROXY))
        for page, words in (
            (answer(407), "user name and password"),
            (answer(403), "only port 443"),
            (answer(503), "cannot reach this address"),
            (b"\x05\xff", "does not speak HTTP"),
        ):
            asking = self.ask()
            self.send(page)
            self.assertRegex(self.reason(asking), f"the proxy {HOST}:80: .*{words}")
            self.assertRegex(self.ends[-1].heard, rb"^CONNECT \[::1\]:8080 HTTP/1.1\r")
            self.assertNotIn(b"Bearer", self.ends[-1].heard)
        self.net.stop(HOST, 80)
        self.assertIn("to the proxy: connection refused", self.reason(self.ask()))

    def test_a_login_that_a_link_lacks_is_named(self) -> None:
        """The password is blamed only if the proxy offers Basic."""
        for url in "https://office:443", "http://office:80":
            self.dial(url, proxy=parse_link_proxy(PROXY))
            for offers, words in (
                (["Negotiate", "NTLM"], "by Negotiate or NTLM, but .* only Basic"),
                (['Digest realm="a, Basic b", qop=auth'], "by Digest, but"),
                (["NTLM TlRMTVNTUAACAAAA=="], "by NTLM, but"),
                (['NTLM, basic realm="a"'], "user name and password"),
                (["NTLM", "Basic"], "user name and password"),
            ):
                asking = self.ask()
                lines = (f"Proxy-Authenticate: {one}" for one in offers)
                self.send(answer(407, b"", *lines))
                self.assertRegex(self.reason(asking), words)

    def test_https_proxy(self) -> None:
        """The usual variable is ignored, and a failure points to the setting."""
        self.dial(environ={"https_proxy": "http://till:secret@other:3128"})
        self.succeed()
        self.office.close()
        self.net.stop(HOST, 80)
        reason = self.reason(self.ask())
        self.assertIn("ignores https_proxy: for a proxy, set KVS_LINK_PROXY", reason)
        self.assertNotIn("secret", reason)

    def test_setting(self) -> None:
        """Neither a valid value nor an invalid one is shown with its password."""
        proxy = parse_link_proxy("http://till:p@ss@[::1]:3128/")
        self.assertEqual(proxy.authorization, b"Basic dGlsbDpwQHNz")
        self.assertEqual(str(proxy), "[::1]:3128")
        self.assertNotIn("dGls", repr(proxy))
        for text in (
            *("https://a:secret@b:1", "socks5://a:secret@b:1", "http://a:secret@b"),
            *("http://a:secret@b:0", "http://a:secret", "a:secret@b:1/path"),
        ):
            error = self.assertRaises(BadConfiguration, parse_link_proxy, text)
            self.assertNotIn("secret", str(error))


class ProbeTests(DialCase):
    """The shop asks a new address which cluster it is."""

    way = Way("http://new:8080/kvs", "")

    def start(self, probe: Any) -> Deferred[Any]:
        probing = ensureDeferred(probe(self.way))
        self.net.advance(0.5)
        return probing

    def setUp(self) -> None:
        super().setUp()
        self.dial(proxy=parse_link_proxy(PROXY))

    def test_same_proxy_and_path(self) -> None:
        """The probe travels as a call would, but without the token."""
        probing = self.start(self.office.identities_at)
        self.assertRegex(
            self.ends[0].heard,
            rb"(?s)^GET http://new:8080/kvs/v1/link .*Proxy-Authorization: Basic",
        )
        self.assertNotIn(b"Bearer", self.ends[0].heard)
        self.send(answer(200, b'{"identities": ["a"]}', JSON))
        self.assertEqual(self.successResultOf(probing), ["a"])

    def test_other_servers(self) -> None:
        """Each answer that is not from a node gives a reason."""
        for page, words in (
            (answer(200, b"<html>", "Content-Type: text/html"), "a web page"),
            (answer(200, b'{"identities": 1}', JSON), "no node"),
            (answer(200, b"[" * 100_000, JSON), "no node"),
            (answer(302, b"", "Location: http://other"), "follows no redirect"),
            (b"SSH-2.0\r\n\r\n", "does not speak HTTP"),
        ):
            probing = self.start(self.office.identities_at)
            self.send(page)
            self.assertIn(words, self.reason(probing))

    def test_refused_token(self) -> None:
        """A node with another auth file fails the proof, with its own words."""
        probing = self.start(self.office.try_token)
        body = b'{"result": "error", "msg": "wrong signature", "code": "unauthorized"}'
        self.send(answer(401, body, JSON))
        self.assertIn("401: wrong signature", self.reason(probing))

    def test_beside_failing_calls(self) -> None:
        """A slow probe outlasts the calls that fail at the old address."""
        probing, asking = self.start(self.office.identities_at), self.ask()
        self.send(answer(502))
        self.assertIn("cannot reach a node", self.reason(asking))
        self.send(answer(200, b'{"identities": []}', JSON), end=0)
        self.assertEqual(self.successResultOf(probing), [])


class CertificateTests(DialCase):
    """The shop takes what nodes take; else it sends no token, and says why."""

    def serve(self, certificate: trustme.LeafCert) -> Any:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificate.configure_cert(context)
        return TlsServer(self._accept(), lambda: context, refuse=None)

    def ask_at(self, host: str, ca: str, certificate: trustme.LeafCert) -> Any:
        self.net.listen(HOST, 443, OneProtocol(self.serve(certificate)))
        self.dial(f"https://{host}:443", ca)
        asking = self.ask()
        self.wait(1)
        return asking

    def assert_accepts(self, host: str, ca: str, leaf: trustme.LeafCert) -> None:
        asking = self.ask_at(host, ca, leaf)
        self.send(GOOD)
        self.assertEqual(self.successResultOf(asking), [])

    def refusal(self, ca: trustme.CA, certificate: trustme.LeafCert) -> str:
        asking = self.ask_at("office.example", text_of(ca), certificate)
        self.assertEqual(self.ends[-1].heard, b"")
        return self.reason(asking)

    def test_each_name_of_a_node(self) -> None:
        now, key = datetime.now(UTC), make_key()
        ca = make_ca(load_key(key), now)
        authority = Authority(ca, load_key(key), now)
        for host in "head_office", "_a.b_", "ab--c.1x", "xn--0", "A" * 63, "a.", HOST:
            issued = authority.certify(load_key(key), [host.lower().rstrip(".")])
            self.assert_accepts(host, ca.decode(), trustme.LeafCert(key, issued, []))

    def test_an_issuing_ca_needs_no_root(self) -> None:
        issuing = trustme.CA().create_child_ca()
        self.assert_accepts("office", text_of(issuing), issuing.issue_cert("office"))

    def test_a_damaged_second_ca_leaves_the_first_in_use(self) -> None:
        """``kvs link add`` of 0.9.0 has written such files."""
        ca = trustme.CA()
        text = text_of(ca) + text_of(trustme.CA())[:-2]
        self.assert_accepts("office", text, ca.issue_cert("office"))

    def test_through_a_proxy(self) -> None:
        """The certificate needs the name of head office, not that of the proxy."""
        ca, proxy = trustme.CA(), parse_link_proxy("http://proxy:80")
        for name in "office", "proxy":
            self.dial("https://office:443", text_of(ca), proxy=proxy)
            asking, tunnel = self.ask(), self.ends[-1]
            server = self.serve(ca.issue_cert(name))
            server.makeConnection(tunnel.transport)
            self.patch(tunnel, "dataReceived", server.dataReceived)
            tunnel.transport.write(b"HTTP/1.1 200 OK\r\n\r\n")
            self.wait(1)
            if name == "office":
                self.send(GOOD)
                self.assertEqual(self.successResultOf(asking), [])
            else:
                self.assertIn("lacks the name office", self.reason(asking))

    def test_a_closed_idle_connection_is_no_cut(self) -> None:
        """The end of TLS crosses a request, and its bytes are no part of an answer."""
        ca = trustme.CA()
        self.assert_accepts("office", text_of(ca), ca.issue_cert("office"))
        asking = self.ask()
        self.ends[-1].transport.loseConnection()
        self.wait(1)
        self.failureResultOf(asking, Closed)

    def test_an_unexpected_error_is_the_reason(self) -> None:
        def fail(*_: object) -> None:
            raise MemoryError("no executable memory")

        self.patch(connection, "TlsClient", fail)
        ca = trustme.CA()
        said = self.refusal(ca, ca.issue_cert("office.example"))
        self.assertIn("unexpected MemoryError: no executable memory", said)

    def test_a_name_only_in_the_subject(self) -> None:
        ca = trustme.CA()
        said = self.refusal(ca, ca.issue_cert(HOST, common_name="office.example"))
        self.assertIn("lacks the name office.example", said)

    def test_another_name(self) -> None:
        """The reason has the address, and the names of the certificate."""
        ca = trustme.CA()
        said = self.refusal(ca, ca.issue_cert("a.example", "10.0.0.7"))
        self.assertIn("lacks the name office.example; it has a.example, 10.0.0.7", said)

    def test_another_ca(self) -> None:
        """The CA is named before a wrong name, as for a firewall's own certificate."""
        said = self.refusal(trustme.CA(), trustme.CA().issue_cert("firewall.example"))
        self.assertIn("is not from the CA of the link", said)

    def test_dates(self) -> None:
        """The shop's clock may be the cause."""
        ca, name = trustme.CA(), "office.example"
        future, past = (datetime(year, 1, 2, tzinfo=UTC) for year in (2999, 2020))
        said = self.refusal(ca, ca.issue_cert(name, not_before=future))
        self.assertRegex(said, "not valid before 2999-01-02 00:00 UTC.*shop's clock")
        said = self.refusal(ca, ca.issue_cert(name, not_after=past))
        self.assertRegex(said, "has expired at 2020-01-02 00:00 UTC.*shop's clock")

    def test_an_expired_ca(self) -> None:
        key, then = make_key(), datetime(2001, 1, 2, tzinfo=UTC)
        ca = trustme.CA.from_pem(make_ca(load_key(key), then), key)
        said = self.refusal(ca, ca.issue_cert("office.example"))
        self.assertIn("the certificate of its CA has expired at 2010-12-31", said)
