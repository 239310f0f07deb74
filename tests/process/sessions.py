"""
Sessions that know what they must read, while machines stop and start.

Each has plain keys of its own and a field in a shared hash, and increments a shared
counter.  It sends its payload with every request, and retries unanswered requests.
"""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException
from threading import Event

from .asking import Answer, ask
from .harness import wait_until
from .timing import PATIENCE_S

KEYS_EACH = 20
STEPS = 25
COUNTER, HASH = "hits", "latest"
PAUSE_S = 0.02
REFUSED, UNKNOWN = 503, 504


class CheckingSession:
    """One client, which asks any of some machines."""

    def __init__(self, tag: str, names: Sequence[str]) -> None:
        self.tag, self._names = tag, names
        self._rng = random.Random(tag)
        self.payload = ""
        self.values: dict[str, int] = {}
        """Of its plain keys that are not deleted."""
        self.field: str | None = None
        self.counts: Counter[str] = Counter()

    def run(self, stop: Event) -> None:
        """Work until told to stop; raise if an answer is wrong and not flagged."""
        steps = (self._put, self._delete, self._get, self._get, self._merge)
        while not stop.wait(PAUSE_S):
            self.counts["steps"] += 1
            key = f"{self.tag}/{self._rng.randrange(KEYS_EACH)}"
            self._rng.choice(steps)(key, self.counts["steps"])

    def _put(self, key: str, number: int) -> None:
        self._ask("PUT", f"/kv-store/{key}", {"val": number})
        self.values[key] = number

    def _delete(self, key: str, number: int) -> None:
        if self._ask("DELETE", f"/kv-store/{key}").status == 200:
            # A machine that lacks an earlier delete finds a value, too.
            self.values.pop(key, None)
            self.counts["deletes"] += 1
        else:
            # A machine that lacks the value has deleted nothing.
            self._put(key, number)

    def _get(self, key: str, number: int) -> None:
        if (read := self._read(key)) is not None:
            value = read.fields.get("value")
            assert value == self.values.get(key), f"{key}: {read}"

    def _merge(self, key: str, number: int) -> None:
        self._ask("POST", "/v1/commands", {"commands": [["INCR", COUNTER]]}, "unsure")
        self.counts["increments"] += 1
        change = ["HSET", HASH, self.tag, number]
        self._ask("POST", "/v1/commands", {"commands": [change]})
        self.field = str(number)
        if (read := self._read(COUNTER)) is not None:
            assert read.fields["value"] >= self.counts["increments"], read
        if (read := self._read(HASH)) is not None:
            assert read.fields["value"][self.tag] == self.field, read

    def _read(self, key: str) -> Answer | None:
        answer = self._ask("GET", f"/kv-store/{key}")
        self.counts["flagged" if answer.stale else "checked"] += 1
        return None if answer.stale else answer

    def _ask(
        self, method: str, path: str, body: object = None, unsure: str = "repeated"
    ) -> Answer:
        """:param unsure: counts the tries that may have had an effect."""
        give_up_at = time.monotonic() + 2 * PATIENCE_S
        while time.monotonic() < give_up_at:
            status = UNKNOWN
            try:
                answer = ask(
                    self._rng.choice(self._names),
                    method,
                    path,
                    body=None if body is None else json.dumps(body).encode(),
                    headers={
                        "Content-Type": "application/json",
                        "KVS-Causal-Payload": self.payload,
                    },
                )
            except ConnectionRefusedError:
                status = REFUSED
            except (OSError, HTTPException, ValueError):
                pass
            else:
                if (status := answer.status) in (200, 201, 404):
                    self.payload = answer.headers["kvs-causal-payload"]
                    return answer
                assert status in (REFUSED, UNKNOWN), f"{method} {path}: {answer}"
            self.counts[unsure] += status == UNKNOWN
            time.sleep(PAUSE_S)
        raise AssertionError(f"{self.tag}: no machine answers {method} {path}")


@contextmanager
def running(sessions: Sequence[CheckingSession]) -> Iterator[Callable[[], None]]:
    """
    Let sessions work meanwhile, and raise what they have found.

    Yields a function that waits until each of them has made some more steps.
    """
    stop = Event()

    def wait_for_steps() -> None:
        wanted = [(one, one.counts["steps"] + STEPS) for one in sessions]

        def look() -> bool:
            assert not any(work.done() for work in works), "a session has failed"
            return all(one.counts["steps"] >= steps for one, steps in wanted)

        wait_until("all sessions go on", look, PATIENCE_S)

    with ThreadPoolExecutor(len(sessions)) as pool:
        works = [pool.submit(session.run, stop) for session in sessions]
        try:
            yield wait_for_steps
        finally:
            stop.set()
            for work in works:
                work.result()
