"""The name of a node's site, and the data directory that records it."""

from __future__ import annotations

from contextlib import closing

from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from tests.support.service.command_lines import parsed
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.groups.processes.directory import MachineDirectory
from twisted_kvs.groups.processes.layout import lay_out
from twisted_kvs.service.configuration.site_names import similar_sites
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread


class Names(SynchronousTestCase):
    """The setting KVS_SITE."""

    def test_good(self) -> None:
        """The variable or the option names the site."""
        self.assertEqual(parsed(KVS_SITE="EU_west-1.a").settings.site, "EU_west-1.a")
        self.assertEqual(parsed("--site", "a" * 63).settings.site, "a" * 63)

    def test_bad(self) -> None:
        """An empty, long or malformed name is refused with the reason."""
        for name, reason in {
            " ": " is empty",
            "a" * 64: ": got a name of 64 characters, expected",
            "new york": ": got 'new york', expected",
            "köln": ": got 'köln', expected",
        }.items():
            error = self.assertRaises(SystemExit, parsed, KVS_SITE=name)
            self.assertIn(f"KVS_SITE (--site){reason}", str(error))

    def test_similar(self) -> None:
        """A site with one node is reported if its name looks mistyped."""
        for name in ("EU_west1", "eu-wset-1", "eu-wet-1", "eu-westt-1", "eu-vest-1"):
            self.assertEqual(
                similar_sites({name: 1, "eu-west-1": 2}), {name: "eu-west-1"}
            )
            self.assertEqual(similar_sites({name: 2, "eu-west-1": 2}), {})

    def test_not_similar(self) -> None:
        """Usual names of zones and regions get no warning."""
        names = "a b dc1 dc2 us uk us-east-1a us-east-1b us-west-1a zoneA zoneB zone-c"
        self.assertEqual(similar_sites(dict.fromkeys(names.split(), 1)), {})

    def test_groups(self) -> None:
        """The process of each group has the site of its machine."""
        machine = parsed(KVS_SITE="a", KVS_GROUPS="2", KVS_LISTEN="tcp:8080")
        layouts = lay_out(machine, MemoryReactor())
        self.assertEqual([x.configuration.settings.site for x in layouts], ["a", "a"])


class Recorded(SynchronousTestCase):
    """A data directory records its site."""

    groups = 1

    def setUp(self) -> None:
        self.path = self.mktemp()

    def start(self, **environ: str) -> None:
        """Do to the directory what the start of a node does."""
        node = parsed(KVS_DATA_DIR=self.path, KVS_GROUPS=str(self.groups), **environ)
        directory = MachineDirectory(node, given="")
        directory.check()
        self.warnings = directory.warnings
        if self.groups > 1:
            directory.startService()
            directory.stopService()
            return
        store = SqliteStorage(
            self.path,
            name=node.me,
            fingerprints=node.secrets.fingerprints,
            thread=CallersThread(),
            site=node.settings.site,
        )
        with closing(store):
            store.open()

    def test_adopted(self) -> None:
        """A directory takes its first site, and then refuses another one and none."""
        self.start()
        self.start(KVS_SITE="berlin")
        for environ in ({"KVS_SITE": "berlim"}, {}, {"KVS_OLD_SITE": "paris"}):
            error = self.assertRaises(BadConfiguration, self.start, **environ)
            self.assertIn("once with KVS_OLD_SITE=berlin", str(error))
        self.start(KVS_SITE="berlin")

    def test_moved(self) -> None:
        """One start with KVS_OLD_SITE moves a node to another site, or to none."""
        self.start(KVS_SITE="berlin")
        self.start(KVS_SITE="paris", KVS_OLD_SITE="berlin")
        self.assertRaises(BadConfiguration, self.start, KVS_SITE="berlin")
        self.start(KVS_OLD_SITE="paris")
        self.start()

    def test_old_site_without_a_move(self) -> None:
        """The log says that it has no effect."""
        self.start(KVS_SITE="berlin")
        for warns in False, True:
            self.start(KVS_SITE="paris", KVS_OLD_SITE="berlin")
            self.assertEqual("KVS_OLD_SITE has no effect" in str(self.warnings), warns)

    def test_split(self) -> None:
        """A split into more groups records the site, too."""
        self.start()
        self.groups *= 2
        self.start(KVS_SITE="berlin")
        self.assertRaises(BadConfiguration, self.start)


class RecordedWithGroups(Recorded):
    """The data directory of a machine with groups records its site."""

    groups = 2
