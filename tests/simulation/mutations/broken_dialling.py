"""Ways to break how a shop dials, and how the port of head office treats it."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_SHOP, _PORT = "tests.links.test_dialling", "tests.web.port.test_shops"

MUTATIONS = (
    Mutation(
        "links",
        "a request that queues behind a copy cuts the link",
        "self._queued_s += others / SHOP_BYTES_PER_S_MIN",
        "pass",
        f"{_SHOP}.PatienceTests.test_a_request_behind_a_copy",
    ),
    Mutation(
        "links",
        "an upload that a proxy still holds cuts the link",
        "self.began + upload_s)",
        "self.began)",
        f"{_SHOP}.PatienceTests.test_an_upload_that_a_proxy_holds",
    ),
    Mutation(
        "links",
        "a proxy's 413 cuts the link",
        "if status == 413:\n                connection.close()",
        "if False:\n                connection.close()",
        f"{_SHOP}.WebServerTests.test_too_large",
    ),
    Mutation(
        "links",
        "a request that always loses its connection is repeated without a reason",
        "self._dropped_calls.add(type(call))",
        "pass",
        f"{_SHOP}.WebServerTests.test_a_closed_idle_connection",
    ),
    Mutation(
        "links",
        "head office ends a slow upload of a shop",
        "if self._shop is None or self.request is None:",
        "if True:",
        f"{_PORT}.PatienceTests.test_a_slow_upload",
    ),
    Mutation(
        "links",
        "head office aborts an answer that a proxy reads slowly",
        "SILENCE_S + min(sent_bytes, PROXY_BYTES_MAX) / SHOP_BYTES_PER_S_MIN",
        "SILENCE_S",
        f"{_PORT}.PatienceTests.test_a_proxy_that_reads_slowly",
    ),
    Mutation(
        "links",
        "the unread answers of shops count against those of clients",
        "shops.answers if shop else self.port.state.answers",
        "self.port.state.answers",
        f"{_PORT}.LimitTests.test_answers",
    ),
    Mutation(
        "links",
        "one shop holds any number of bytes",
        "for one in others) > SHOP_BYTES_MAX:",
        "for one in others) < 0:",
        f"{_PORT}.LimitTests.test_streams",
    ),
    Mutation(
        "links",
        "closed connections keep their TLS sessions",
        "protocol, self._protocol = self._protocol, Protocol()",
        "protocol = self._protocol",
        f"{_PORT}.MemoryTests.test_a_closed_connection_is_freed_at_once",
    ),
)
