"""The commands for Docker on the page "Run it in production"."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.process.harness import clean_environment, free_names
from tests.support.pages import Commands, paste, read_commands
from tests.support.sources import PROJECT

from .docker import IMAGE, OURS, PREFIX
from .harness import ContainerCase

WAIT = """
curl -sf --retry 60 --retry-delay 1 --retry-all-errors --cacert kvs-cluster/ca.crt \\
  https://10.0.0.21:8080/health/ready
docker exec {name} python3 -m twisted_kvs.service.healthcheck
"""


class ProductionContainerTests(ContainerCase):
    """The image takes the files of ``kvs init`` as they are."""

    def test_page(self) -> None:
        """A node starts, is healthy, and an application writes to it."""
        blocks = read_commands(PROJECT / "docs/guide/production.md")
        [docker] = [block for block in blocks if "docker run" in block.text]
        [application] = [block for block in blocks if "kvs.put(" in block.text]
        [node], name = free_names(1), f"{PREFIX}-production"
        host, port = node.split(":")
        copy = (
            f".venv/bin/kvs init {node} --redis-port 0\n"
            f"cp -r kvs-cluster/{host}_{port} /etc/kvs\n"
        )
        directory = Path(self.mktemp()).absolute()
        changes = {
            r"\.venv/bin/": f"{Path(sys.executable).parent}/",
            r"10\.0\.0\.21:8080": node,
            # The test's machine keeps its own /etc/kvs.
            r"(?<!:)(?<!-w )/etc/kvs": f"{directory}/etc",
            "--name kvs": f"--name {name} {' '.join(OURS)}",
            "-v kvs:": f"-v {self.volume('production')}:",
            r"(?<= )twisted-kvs$": IMAGE,
        }
        wait = Commands("the test", "", WAIT.format(name=name), "")
        typed = [Commands("the test", "", copy, ""), docker, wait, application]
        paste(typed, changes, directory=directory, environ=clean_environment({}))
