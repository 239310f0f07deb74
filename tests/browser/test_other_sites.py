"""Pages of other web sites that use a node."""

from __future__ import annotations

from tests.process.asking import ask, get, put, scrape
from tests.process.demo import PORTS, DemoProcess, free_port
from tests.process.harness import free_names

from .browser import REBOUND
from .case import BrowserCase

SCRIPT = """
const [url, payload] = arguments;
const headers = {"KVS-Causal-Payload": payload, "Authorization": "Bearer x"};
const body = new URLSearchParams({val: "tea"});
try {
    const answer = await fetch(url, {method: "PUT", headers, body});
    return [answer.status, answer.headers.get("KVS-Causal-Payload")];
} catch (error) {
    return [0, error.name];
}
"""
FETCH = """
const [url, options] = arguments;
try {
    const answer = await fetch(url, options);
    return `${answer.status} ${await answer.text()}`;
} catch (error) {
    return error.name;
}
"""
BLIND = {"method": "POST", "mode": "no-cors"}
"""A request that a page may send to any site, without seeing the answer."""


class ForeignPageTests(BrowserCase):
    """Pages of strangers, at nodes without any setting."""

    def assert_closed(self, port: int, prefix: str, node: str) -> None:
        """No page uses the key ``city`` at a port of 127.0.0.1, below a path."""
        put(node, "city", "Oslo")
        path = f"{prefix}/kv-store/city"
        self.browser.open(f"http://{REBOUND}:{port}{prefix}/health/live")
        for url in path, f"http://127.0.0.1:{port}{path}":
            for method in "GET", "DELETE":
                said = self.browser.run(FETCH, url, {"method": method})
                self.assertRegex(said, "^(403 |TypeError)")
        posts = 'kvs_requests_total{kind="status",status="403"}'
        remove = f"http://127.0.0.1:{port}{prefix}/kvs/links/remove"
        self.browser.run(FETCH, remove, BLIND | {"body": '{"links": ["shop1"]}'})
        self.assertEqual(get(node, "city").fields["value"], "Oslo")
        if not prefix:
            self.assertIn(f"{posts} 1", scrape(node))

    def test_a_node(self) -> None:
        port = free_port(1)
        node = self.node(f"127.0.0.1:{port}")
        node.start()
        node.ready()
        self.assert_closed(port, "", node.name)

    def test_the_demo(self) -> None:
        demo = DemoProcess(self.directory, free_port(PORTS))
        self.addCleanup(demo.discard)
        demo.ready()
        port = int(demo.page.partition(":")[2])
        self.assert_closed(port, "/nodes/0", demo.names[0])
        for url in "/order", f"http://{demo.page}/order":
            said = self.browser.run(FETCH, url, {"method": "PUT", "body": "kill 0"})
            self.assertRegex(said, "^(403 |TypeError)")
        self.assertEqual(get(demo.names[0], "city").status, 200)


class OtherSiteTests(BrowserCase):
    """A node that lets the pages of one site ask."""

    def test_pages(self) -> None:
        """A page of this site writes and gets its payload; others cannot."""
        site, other, name = free_names(3)
        for address in (site, other):
            self.node(address)
        self.node(name, KVS_CORS_ORIGINS=f"http://{site}")
        for node in self.nodes:
            node.start()
            node.ready()
        payload = put(name, "city", "Oslo").payload
        url = f"http://{name}/kv-store/city"
        self.browser.open(f"http://{other}/health/live")
        self.assertEqual(self.browser.run(SCRIPT, url, payload), [0, "TypeError"])
        self.browser.open(f"http://{site}/health/live")
        status, token = self.browser.run(SCRIPT, url, payload)
        self.assertEqual(status, 200)
        headers = {"KVS-Causal-Payload": token}
        found = ask(name, "GET", "/kv-store/city", headers=headers)
        self.assertEqual(found.fields["value"], "tea")
