"""Runs the commands of a page of the manual with a Docker engine."""

from __future__ import annotations

import os
import random
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.pages import Commands, paste

from .docker import IMAGE, OURS, PREFIX, discard, is_mine
from .harness import ContainerCase

README = "README.md"


class PageCase(ContainerCase):
    """A test that types a page."""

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
