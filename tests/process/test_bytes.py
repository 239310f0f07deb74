"""The largest binary values, through a proxy and back."""

from __future__ import annotations

import random
from base64 import b64decode
from http.client import HTTPConnection

from .asking import get
from .harness import MIB, ProcessCase, free_names, patiently, wait_until


class BytesTests(ProcessCase):
    """Any bytes, over real connections."""

    def test_largest_binary_value(self) -> None:
        """16 MiB come back as they were sent; the next byte is refused."""
        names = free_names(3)
        self.cluster(names, 2, value_bytes_max=16 * MIB)
        content = random.Random(1).randbytes(16 * MIB)
        proxy = HTTPConnection(names[-1], timeout=5)
        self.addCleanup(proxy.close)
        payloads = []

        def ask(method: str, body: bytes | None = None) -> tuple[int, bytes]:
            headers = {"Idempotency-Key": str(len(body))} if body else {}
            proxy.close()  # After a timeout the connection takes no further request.
            proxy.request(method, "/v1/raw/photo", body=body, headers=headers)
            answer = proxy.getresponse()
            payloads.append(answer.getheader("KVS-Causal-Payload", ""))
            return answer.status, answer.read()

        # A slow machine may need more than the second that a request has, so ask again.
        wait_until("it is stored", lambda: ask("PUT", content)[0] < 300)
        wait_until("it is read", lambda: ask("GET") == (200, content))

        # The proxy asks the replicas in turn, and the other one may still lack it.
        shown = patiently(get, names[-1], "photo", payloads[-1])
        self.assertEqual(shown.status, 200)
        self.assertEqual(shown.headers["kvs-encoding"], "base64")
        self.assertTrue(b64decode(shown.fields["value"]) == content)
        self.assertEqual(ask("PUT", content + b"x")[0], 413)
