"""Ways to break the pacing of pushes (R8), and their frames (R56)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_TESTS = "tests.resp.test_write_copies"

PACING = (
    Mutation(
        "R8",
        "a paced push waits for the next write",
        (("            if queue.pause is None:", "            if False:"),),
        test=f"{_TESTS}.OneCopyTests.test_answer",
    ),
    Mutation(
        "R8",
        "the push to a replica that has forwarded the write is paced",
        (("if peer in self.forwarders]", "if False]"),),
        test=f"{_TESTS}.TwoCopiesTests.test_forwarded",
    ),
    Mutation(
        "R8",
        "a node stops without its paced pushes",
        (("await self.pushes.finish()", "pass"),),
        test=f"{_TESTS}.OneCopyTests.test_stop",
    ),
)

FRAMES = (
    Mutation(
        "R56",
        "the first frame of a connection carries a write",
        (("return self._question.repeatable and now >=", "return now >="),),
        test="tests.peers.test_frames.ProxyTests.test_no_request_fails",
    ),
)
