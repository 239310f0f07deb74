"""One changed byte of a stored value, as clients and operators notice it."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from tests.support.resp.libraries import library
from twisted_kvs.client import Client, KVSError, backup

from . import harness
from .asking import ask, get, put, scrape, status
from .redis_servers import RedisServersCase, converse

VALUE = "a value that is in the file once"


class DamagedValueTests(RedisServersCase):
    """No client gets a damaged value, and all others stay readable."""

    def damage(self, node: harness.NodeProcess) -> None:
        """Stop a node, change one byte of the value, and start it again."""
        node.stop()
        database = Path(node.settings.get("KVS_DATA_DIR", node.data), "kvs.sqlite")
        content = database.read_bytes()
        self.assertEqual(content.count(VALUE.encode()), 1)
        changed = VALUE.replace("once", "onve").encode()
        database.write_bytes(content.replace(VALUE.encode(), changed))
        harness.start_all([node])
        harness.wait_serving(node.name)

    def test_another_replica_has_it(self) -> None:
        """Reads, lists and backups have the value from there."""
        names = harness.free_names(2)
        self.cluster(names, 2)
        self.assertEqual(put(names[0], "key", VALUE).status, 201)
        one = self.named(names[0])
        harness.wait_until("both have it", lambda: get(names[1], "key").status == 200)
        self.damage(one)
        for _ in range(3):
            self.assertEqual(get(one.name, "key").fields["value"], VALUE)
        listed = ask(one.name, "GET", "/v1/keys?values=true").fields
        self.assertEqual([key["value"] for key in listed["keys"]], [VALUE])
        with Client(one.name) as kvs:
            self.assertIn(VALUE.encode(), b"".join(backup.export(kvs)))
        self.assertEqual(one.log_text.count("is damaged;"), 1)
        self.assertIn("\nkvs_damaged_values 1", scrape(one.name))

    def test_a_new_replica(self) -> None:
        """A new replica gets the data from a replica whose copy is intact."""
        names = harness.free_names(3)
        self.cluster(names, 3)
        self.assertEqual(put(names[0], "key", VALUE).status, 201)
        harness.wait_until("all have it", lambda: self.have(names))
        one, _, new = self.nodes
        new.stop()
        self.damage(one)
        shutil.rmtree(new.data)
        harness.start_all([new])
        harness.wait_serving(new.name)
        self.assertEqual(get(new.name, "key").fields["value"], VALUE)

    def have(self, names: list[str]) -> bool:
        """Whether all nodes have the same writes."""
        peers = [peer for name in names for peer in status(name)["peers"].values()]
        return all(peer["equal"] for peer in peers)

    def test_no_other_replica(self) -> None:
        """The client gets an error; the next write of the key repairs it."""
        [name] = harness.free_names(1)
        self.cluster([name], 1)
        for key, value in (("good", "1"), ("key", VALUE)):
            self.assertEqual(put(name, key, value).status, 201)
        self.damage(self.named(name))
        self.assertEqual(get(name, "good").status, 200)
        refused = get(name, "key")
        self.assertEqual((refused.status, "value" in refused.fields), (500, False))
        with Client(name) as kvs:
            with self.assertRaisesRegex(KVSError, "damaged.*'key'"):
                print(b"".join(backup.export(kvs)))
            self.assertEqual(put(name, "key", "new").status, 200)
            lines = b"".join(backup.export(kvs)).splitlines()
        values = {json.loads(line).get("value") for line in lines}
        self.assertLessEqual({"1", "new"}, values)

    def test_functions(self) -> None:
        """Damaged code never runs, and FUNCTION FLUSH lets clients load it again."""
        [port] = self.start_nodes(harness.free_names(1))
        load, call = (
            ["FUNCTION", "LOAD", library("f") + f"--{VALUE}"],
            ["FCALL", "f", 0],
        )
        converse(port, [load])
        self.damage(self.nodes[0])
        self.assertNotIn(b"deleted now", converse(port, [["FUNCTION", "FLUSH SYNC"]]))
        replies = converse(port, [call, ["FUNCTION", "FLUSH", "SYNC"], load, call])
        self.assertRegex(replies, rb"^-.*damaged.*\n-.*deleted now.*\n.1\s+f\s+:1")
