"""The ports, directories and first views of groups, and what is refused (G2)."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.startup import configured
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.settings import MIB
from twisted_kvs.groups.processes.layout import GroupLayout, first_view, lay_out
from twisted_kvs.service.announcing import show_endpoint
from twisted_kvs.slots import SlotRange

NAMES = [Name(f"10.0.0.{n}:8080") for n in range(1, 5)]


class LayoutTests(SynchronousTestCase):
    """A machine with two groups, unless a test says otherwise."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()

    def lay_out(self, **settings: str) -> list[GroupLayout]:
        usual = {
            "KVS_GROUPS": "2",
            "KVS_LISTEN": "8080",
            "KVS_DATA_DIR": str(self.root),
        }
        return lay_out(configured(**usual | settings), MemoryReactorClock())

    def addresses(self, **settings: str) -> list[str]:
        """Return the public port, then the HTTP and Redis ports of each group."""
        layouts = self.lay_out(**settings)
        found: list[str | None] = [layouts[0].http.endpoint(0)]
        for one in layouts:
            found += one.configuration.listen, one.configuration.redis_listen
        return [show_endpoint(one) for one in found if one]

    def assert_refused(self, cause: str, **settings: str) -> None:
        error = self.assertRaises(
            (BadConfiguration, SystemExit), self.lay_out, **settings
        )
        [line] = str(error).splitlines()
        self.assertIn(cause, line)
        self.assertIn("KVS_GROUPS", line)
        self.assertFalse(self.root.exists())

    def test_ports(self) -> None:
        """Groups have the ports above the public one, on the same address."""
        for listen, host in (
            ("{}", "127.0.0.1"),
            ("0.0.0.0:{}", "0.0.0.0"),
            ("tcp:{}", "0.0.0.0"),
            ("tcp:port={}:interface=10.0.0.1", "10.0.0.1"),
            ("[::]:{}", "[::]"),
            ("[fd00::1]:{}", "[fd00::1]"),
            (r"tcp6:{}:interface=\:\:1", "[::1]"),
        ):
            self.assertEqual(
                self.addresses(
                    KVS_LISTEN=listen.format(80), KVS_REDIS_LISTEN=listen.format(83)
                ),
                [f"{host}:{port}" for port in (80, 81, 83, 82, 84)],
            )

    def test_announced(self) -> None:
        """Each group tells Redis clients a port of its own."""
        for host in ("db.example", "[fd00::1]"):
            layouts = self.lay_out(
                KVS_REDIS_LISTEN="6379", KVS_REDIS_ANNOUNCE=f"{host}:7000"
            )
            self.assertEqual(
                [one.configuration.redis_announce for one in layouts],
                [f"{host}:7000", f"{host}:7001"],
            )

    def test_stores(self) -> None:
        """Groups share the name, but neither directories nor keys."""
        groups = [one.configuration for one in self.lay_out()]
        self.assertEqual({one.me for one in groups}, {"127.0.0.1:8080"})
        self.assertEqual(
            [one.directory for one in groups],
            [str(self.root / "groups-2" / name) for name in "01"],
        )
        keys = {one.secrets.peer_keys for one in (*groups, configured())}
        self.assertEqual(len(keys), 3)
        in_memory = self.lay_out(KVS_DATA_DIR="")
        self.assertEqual({one.configuration.directory for one in in_memory}, {None})

    def test_cap(self) -> None:
        """The cap is for the machine: its groups get equal shares."""
        groups = self.lay_out(KVS_DATA_BYTES_MAX="1gb")
        caps = [one.configuration.settings.data_bytes_max for one in groups]
        self.assertEqual(caps, [512 * MIB] * 2)

    def test_no_power_of_two(self) -> None:
        """The error lists the numbers that are possible."""
        for text in ("0", "3", "32", "-2", "2.0", "two"):
            self.assert_refused("one of 1, 2, 4, 8, 16", KVS_GROUPS=text)

    def test_ports_that_overlap(self) -> None:
        """No Redis port may be an HTTP port."""
        for port in ("8079", "8080", "8082"):
            self.assert_refused("8080 to 8082 and KVS_REDIS", KVS_REDIS_LISTEN=port)
        for port in ("8078", "8083"):
            self.assertEqual(len({*self.addresses(KVS_REDIS_LISTEN=port)}), 5)

    def test_ports_that_do_not_exist(self) -> None:
        """No port may pass 65535, also none that only others connect to."""
        for settings in (
            {"KVS_LISTEN": "65534"},
            {"KVS_REDIS_LISTEN": "65535"},
            {"KVS_REDIS_LISTEN": "6379", "KVS_REDIS_ANNOUNCE": "db:65535"},
            {"IPPORT": "db:65534"},
            {"KVS_JOIN": "db:65534"},
            {"K": "1", "VIEW": "127.0.0.1:8080,db:65534"},
        ):
            self.assert_refused("up to 65536; expected at most 65535", **settings)
        self.assertEqual(self.addresses(KVS_LISTEN="65533")[-1], "127.0.0.1:65535")

    def test_names_too_close(self) -> None:
        """Machines on one host need room for the ports of their groups."""
        for settings in (
            {"KVS_JOIN": "127.0.0.1:8082"},
            {"KVS_JOIN": "localhost:8078"},
            {"K": "1", "VIEW": "127.0.0.1:8080,db:1,db:3"},
        ):
            self.assert_refused("at least 3 apart", **settings)
        self.assertEqual(len(self.lay_out(KVS_JOIN="127.0.0.1:8083,db:8081")), 2)

    def test_no_tcp_port(self) -> None:
        """Nothing is above a Unix socket, or a port that the system chooses."""
        for name in ("KVS_LISTEN", "KVS_REDIS_LISTEN"):
            for listen in ("unix:/run/kvs.sock", "tcp:0", "tcp:80:interface=db"):
                self.assert_refused(f"{name} (", **{name: listen})

    def test_an_address_of_another_machine(self) -> None:
        """The error names the port that cannot be opened, as for one that is taken."""
        [layout, _] = self.lay_out(KVS_LISTEN="192.0.2.1:8000")
        error = self.assertRaises(BadConfiguration, layout.check_ports)
        self.assertRegex(str(error), r"\A.*cannot listen on 8000 of 192.0.2.1 \(.*\)\Z")


class FirstViewTests(SynchronousTestCase):
    """Four machines."""

    def test_replicas_are_spread(self) -> None:
        """All machines are replicas of equally many groups."""
        for k in (1, 2, 3, None):
            views = [
                first_view(NAMES, slot_range, k) for slot_range in SlotRange.all_of(4)
            ]
            replicas = Counter(name for view in views for name in view.order[: k or 3])
            self.assertEqual(replicas, dict.fromkeys(NAMES, k or 3))

    def test_numbers_stay(self) -> None:
        """A machine has the same number in all groups."""
        usual = View.start(NAMES)
        for slot_range in SlotRange.all_of(4):
            self.assertEqual(first_view(NAMES, slot_range, 1).numbers, usual.numbers)

    def test_nothing_to_spread(self) -> None:
        """With one group, or without proxies, the view is VIEW."""
        self.assertEqual(first_view(NAMES, SlotRange(), 2), View.start(NAMES))
        for k in (4, 5):
            self.assertEqual(first_view(NAMES, SlotRange(1, 2), k), View.start(NAMES))
        self.assertEqual(first_view([], SlotRange(1, 2), None), View.start([]))
