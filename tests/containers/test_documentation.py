"""The documentation's commands for a Docker engine."""

from __future__ import annotations

import os
import random
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.pages import Commands, pages_with, paste
from tests.process.timing import TIMED

from .docker import IMAGE, OURS, PREFIX, discard, is_mine
from .harness import ContainerCase

README = "README.md"
POLLING = {
    r"^curl -s -X GET .*": r"until \g<0> | grep success; do sleep 1; done",
    # The increment is the last write of the node that was cut off.
    r"sleep 10$": (
        "until curl -s 127.0.0.1:8082/kv-store/visits | grep -q 'value.:7'; "
        "do sleep 1; done"
    ),
}
"""Changes to the README for a busy machine, which does not keep the promised times."""


class DockerTests(ContainerCase):
    """The commands do what the pages say."""

    def run_page(self, page: Sequence[Commands], own: Mapping[str, str]) -> None:
        """Run a page with its own changes, and with unused names and addresses."""
        net = f"10.{random.randrange(64, 250)}.{random.randrange(256)}."
        address = f"127.{random.randrange(1, 255)}.{random.randrange(256)}.1:"
        changes = {
            **own,
            r"\bkvs([1-9]|\$n)\b": rf"{PREFIX}-kvs\1",
            r"\bmynet\b": f"{PREFIX}-mynet",
            r"\b10\.0\.0\.": net,
            r"127\.0\.0\.1:": address,
            r"-p (?=\d+:)": f"-p {address}",
            r"(?<= )twisted-kvs$": IMAGE,
            r"^ *docker (run|network create)\b": rf"docker \1 {' '.join(OURS)}",
        }
        directory = Path(self.mktemp()).absolute()
        paste(page, changes, directory=directory, environ=os.environ)
        discard(is_mine)

    def test_readme(self) -> None:
        """Four containers take writes on both sides of a partition, and converge."""
        [page] = [page for page in pages_with("containers") if README in page[0].place]
        self.run_page(page, {} if TIMED else POLLING)

    def test_pages(self) -> None:
        """All but the README."""
        pages = [one for one in pages_with("containers") if README not in one[0].place]
        self.assertNotEqual(pages, [])
        for page in pages:
            self.run_page(page, {})
