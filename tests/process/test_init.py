"""``kvs init`` on a machine where programs listen."""

from __future__ import annotations

import socket

from click.testing import CliRunner

from twisted_kvs.cli.main import main
from twisted_kvs.service.configuration.options import Options

from .harness import ProcessCase


class InitTests(ProcessCase):
    """Settings for nodes on this machine."""

    def test_redis_port_in_use(self) -> None:
        """A node that is added on this machine gets no port that a program has."""
        init = ["init", "--dir", str(self.directory / "cluster")]
        with socket.create_server(("127.0.0.1", 0)) as running:
            port = running.getsockname()[1]
            for words in ["127.0.0.1:1", f"--redis-port={port - 1}"], ["127.0.0.1:2"]:
                result = CliRunner().invoke(main, [*init, *words])
                self.assertEqual(result.exit_code, 0, result.output)
        options, settings = Options({}), self.directory / "cluster/127.0.0.1_2/node.env"
        options.parseOptions(["--env-file", str(settings)])
        self.assertGreater(int(options.configuration.redis_listen or 0), port)
