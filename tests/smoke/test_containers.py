"""The README's commands for four containers, with the image."""

from __future__ import annotations

from tests.containers.page_case import README, PageCase
from tests.process.timing import TIMED
from tests.support.pages import pages_with

POLLING = {
    r"^curl -s -X GET .*": r"until \g<0> | grep success; do sleep 1; done",
    # The increment is the last write of the node that was cut off.
    r"sleep 10$": (
        "until curl -s 127.0.0.1:8082/kv-store/visits | grep -q 'value.:7'; "
        "do sleep 1; done"
    ),
}
"""Changes to the README for a busy machine, which does not keep the promised times."""


class DockerTests(PageCase):
    """The commands do what the pages say."""

    def test_readme(self) -> None:
        """Four containers take writes on both sides of a partition, and converge."""
        [page] = [page for page in pages_with("containers") if README in page[0].place]
        self.run_page(page, {} if TIMED else POLLING)
