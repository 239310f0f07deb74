"""What ``twistd kvs`` builds from its settings."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

from twisted.application.service import IService
from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.startup import configured, run_python
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.service.lifecycle import KVSService, StartFailed
from twisted_kvs.tap import INodeReactor, node_service


class Assembly(SynchronousTestCase):
    """A whole node on a reactor in memory."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()

    def build(self, *argv: str, **environ: str) -> KVSService:
        """Build a node, as ``makeService`` does."""
        configuration = configured(*argv, **environ)
        return node_service(configuration, cast(INodeReactor, self.reactor))

    def test_a_node_listens_where_it_should(self) -> None:
        """The port opens when the service starts, and not before."""
        service = self.build(KVS_DATA_DIR="", KVS_LISTEN="tcp:8080:interface=127.0.0.1")
        self.assertTrue(IService.providedBy(service))
        self.assertEqual(self.reactor.tcpServers, [])
        service.privilegedStartService()
        port, _, _, interface = self.reactor.tcpServers[0]
        self.assertEqual((port, interface), (8080, "127.0.0.1"))
        service.startService()
        stopped = service.stopService()
        self.assertNoResult(stopped)
        self.reactor.advance(1)
        self.successResultOf(stopped)

    def test_a_port_for_redis_clients(self) -> None:
        """``KVS_REDIS_LISTEN`` opens a second port, and a bad value is refused."""
        service = self.build(
            KVS_DATA_DIR="", KVS_LISTEN="tcp:8080", KVS_REDIS_LISTEN="tcp:6379"
        )
        service.privilegedStartService()
        self.assertEqual([port for port, *_ in self.reactor.tcpServers], [8080, 6379])
        service.startService()
        service.stopService()
        self.reactor.pump([0.1] * 50)
        with self.assertRaisesRegex(BadConfiguration, "KVS_REDIS_LISTEN .--redis-l"):
            self.build(KVS_DATA_DIR="", KVS_LISTEN="tcp:8080", KVS_REDIS_LISTEN="redis")

    def test_a_taken_port(self) -> None:
        """The error names the setting of the port that cannot be opened."""
        listen = self.reactor.listenTCP
        for taken, setting in ((8080, "KVS_LISTEN"), (6379, "KVS_REDIS_LISTEN")):

            def refuse(
                port: int, *more: Any, taken: int = taken, **options: Any
            ) -> Any:
                if port == taken:
                    raise CannotListenError("", port, OSError(98, "in use"))
                return listen(port, *more, **options)

            self.patch(self.reactor, "listenTCP", refuse)
            service = self.build(
                KVS_DATA_DIR="", KVS_LISTEN="tcp:8080", KVS_REDIS_LISTEN="tcp:6379"
            )
            failed = self.assertRaises(StartFailed, service.privilegedStartService)
            self.assertIn(f"kvs: {setting} (", str(failed.code))

    def test_a_node_gossips(self) -> None:
        """A node that was started with a view dials the others."""
        service = self.build(
            K="1",
            VIEW="127.0.0.1:8080,127.0.0.1:8081",
            KVS_DATA_DIR="",
            KVS_LISTEN="tcp:8080",
        )
        service.privilegedStartService()
        service.startService()
        self.reactor.advance(0.7)
        self.assertIn(8081, [port for _, port, *_ in self.reactor.tcpClients])
        service.stopService()
        self.reactor.pump([0.1] * 50)

    def test_open_to_all_web_sites(self) -> None:
        """The log warns if any web site can use a node that asks for no token."""
        auth_file = Path(self.mktemp())
        auth_file.write_text("s" * 32)
        for settings, warns in (
            ({"KVS_CORS_ORIGINS": "*"}, True),
            ({"KVS_CORS_ORIGINS": "https://app.example"}, False),
            ({"KVS_CORS_ORIGINS": "*", "KVS_AUTH_FILE": str(auth_file)}, False),
        ):
            said = self.start_log(**settings)
            self.assertEqual("any web site" in said, warns, said)

    def test_the_first_secret(self) -> None:
        """The log warns until the node no longer accepts the default secret."""
        secret_file = Path(self.mktemp())
        for lines, words in (
            ("default\nnew", "uses the public default secret"),
            ("new\ndefault", "remove the line 'default'"),
            ("new", ""),
        ):
            secret_file.write_text(lines)
            said = self.start_log(KVS_SECRET_FILE=str(secret_file))
            self.assertIn(words, said)
            self.assertEqual("default secret" in said, bool(words), said)

    def start_log(self, **settings: str) -> str:
        """Start and stop a node; return its lines about the configuration."""
        service = self.build(KVS_DATA_DIR="", KVS_LISTEN="tcp:8080", **settings)
        with capturedLogs() as events:
            service.privilegedStartService()
            service.startService()
        service.stopService()
        self.reactor.pump([0.1] * 50)
        return " ".join(str(event.get("line")) for event in events)

    def test_a_bad_endpoint(self) -> None:
        """An invalid ``KVS_LISTEN`` is refused before anything starts."""
        for text in ("foo:1", "tcp:abc", "tcp", "tcp:80:nonsense=1", "ssl:443:"):
            with self.assertRaisesRegex(BadConfiguration, "KVS_LISTEN .--listen.: got"):
                self.build(KVS_DATA_DIR="", KVS_LISTEN=text)

    def test_a_bad_directory(self) -> None:
        """A data directory that must not be used is refused before a daemon forks."""
        path = Path(self.mktemp())
        path.write_text("a file")
        wanted = f"KVS_DATA_DIR .--data-dir.: got '{path.absolute()}'"
        with self.assertRaisesRegex(BadConfiguration, wanted):
            self.build(KVS_DATA_DIR=str(path), KVS_LISTEN="tcp:8080")

    def test_a_bad_auth_file(self) -> None:
        """An auth file that cannot be used is refused before a daemon forks."""
        path = self.mktemp()
        for content in (None, "short"):
            if content is not None:
                Path(path).write_text(content)
            with self.assertRaisesRegex(BadConfiguration, "KVS_AUTH_FILE .--auth-f"):
                self.build(KVS_DATA_DIR="", KVS_LISTEN="tcp:80", KVS_AUTH_FILE=path)

    def test_a_node_does_not_start_without_its_auth_file(self) -> None:
        path, directory = Path(self.mktemp()), self.mktemp()
        path.mkdir()
        with self.assertRaisesRegex(BadConfiguration, "KVS_AUTH_FILE .--auth-file"):
            self.build(
                KVS_DATA_DIR=directory,
                KVS_LISTEN="tcp:80",
                KVS_AUTH_FILE=str(path / "auth"),
            )

    def test_a_good_directory_is_not_touched(self) -> None:
        """Before the service starts nothing is made and no thread runs."""
        path = Path(self.mktemp())
        self.build(KVS_DATA_DIR=str(path), KVS_LISTEN="tcp:8080")
        self.assertFalse(path.exists())


class Loading(SynchronousTestCase):
    """Reading options must be possible before a reactor is chosen."""

    def test_nothing_heavy(self) -> None:
        """Loading plugin and options imports neither a reactor nor Klein nor treq."""
        program = (
            "import sys\n"
            "import twisted_kvs.tap\n"
            "twisted_kvs.tap.Options({}).parseOptions([])\n"
            "heavy = {'twisted.internet.reactor', 'klein', 'treq'}\n"
            "sys.exit(' '.join(heavy & set(sys.modules)) or None)\n"
        )
        self.assertEqual(run_python(program), (0, b""))


class WallClock(SynchronousTestCase):
    """The wall clock is for timestamps only."""

    def test_set_back_by_an_hour(self) -> None:
        """When the wall clock is set back, intervals and limits stay what they are."""
        program = (
            "import time\n"
            "real, offset = time.time, [0.0]\n"
            "time.time = lambda: real() + offset[0]\n"
            "from twisted_kvs import tap\n"
            "options = tap.Options({'KVS_DATA_DIR': '', 'KVS_LISTEN': 'tcp:8080'})\n"
            "options.parseOptions([])\n"
            "tap.makeService(options)\n"
            "from twisted.internet import reactor\n"
            "reactor.callLater(0.05, reactor.stop)\n"
            "offset[0] = -3600.0\n"
            "reactor.run()\n"
        )
        self.assertEqual(run_python(program), (0, b""))
