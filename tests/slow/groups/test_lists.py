"""Lists and bulk loads over several groups, beside a node without groups."""

from __future__ import annotations

from itertools import product
from typing import Any
from urllib.parse import quote

from tests.support.groups.machines import MachinesCase, key_in
from tests.support.groups.requests import content, load, pages
from twisted_kvs.core.messages.requests import Selection
from twisted_kvs.core.messages.results import Listed
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import MIB
from twisted_kvs.groups.lists import merge_pages

NAMES = [
    "".join(letters) for size in (1, 2, 3) for letters in product("a/\xe9", repeat=size)
]


class ListTests(MachinesCase):
    """``GET /v1/keys``."""

    def test_as_one_store(self) -> None:
        """Every list has the keys and folders of a single store, in the same order."""
        whole, split = self.machine(1), self.machine(4)
        lines: list[Any] = [{"key": name, "value": name} for name in NAMES]
        lines += [{"db": 3, "key": name, "value": 3} for name in NAMES[:12]]
        lines += [{"key_base64": odd, "value": 0} for odd in ("AA==", "/w==", "Yf8=")]
        lines += [{"key": name, "deleted": True} for name in NAMES[1::3]]
        for machine in (whole, split):
            self.assertEqual(load(machine, lines).fields["written"], len(lines))
        for limit, more in product((2, 7, 100), ("", "&prefix=a", "&db=0", "&db=3")):
            for query in (f"limit={limit}{more}", f"limit={limit}{more}&delimiter=/"):
                self.assertEqual(content(split, query), content(whole, query), query)
            sizes = [len(page["keys"]) for page in pages(split, f"limit={limit}{more}")]
            self.assertTrue(0 < max(sizes) <= limit, sizes)
        named = "&".join(f"key={quote(name)}" for name in (*NAMES[9::-1], "a", "none"))
        self.assertEqual(content(split, named), content(whole, named))

    def test_folder_once(self) -> None:
        """A group whose page ends within a folder does not make it appear twice."""
        shows = Listed(
            entries=[], folders=["a/", "b/"], next=None, payload=EMPTY_PAYLOAD
        )
        skips = Listed(entries=[], folders=[], next="a/deleted", payload=EMPTY_PAYLOAD)
        page = merge_pages([shows, skips], Selection(delimiter="/"))
        self.assertEqual((page.folders, page.next), (["a/"], "a/"))

    def test_large_values(self) -> None:
        """A page is no larger with groups; too many named keys are refused."""
        machine, keys = self.machine(4), [key_in(group, 4) for group in range(4)]
        for key in keys:
            machine.put(key, "x" * (MIB // 3 + 1))
        self.assertEqual(
            [len(page["keys"]) for page in pages(machine, "limit=9")], [2, 2]
        )
        refused = machine.ask("GET", "/v1/keys?key=" + "&key=".join(keys))
        self.assertEqual((refused.status, refused.fields["code"]), (413, "too_large"))

    def test_session(self) -> None:
        """A page is flagged if one group lacks what the client has written."""
        one, other = self.cluster(2, 2, k=2)
        self.network.dropped |= {(m.host, 7002) for m in (one, other)}
        for near, _ in self.network.connections:
            if near.getPeer().port == 7002:
                near.abortConnection()
        payloads = [one.put(key_in(group, 2)).payload for group in (0, 1)]
        found = [other.ask("GET", "/v1/keys", KVS_Causal_Payload=p) for p in payloads]
        self.assertEqual([x.headers.get("kvs-stale") for x in found], [None, "true"])
        self.assertIn("kvs-stale", other.get(key_in(1, 2), found[1].payload).headers)


class LoadTests(MachinesCase):
    """``POST /v1/bulk``."""

    def test_order_and_session(self) -> None:
        """The last line of a key counts, and the payload covers all groups."""
        one, other = self.cluster(2, 4, k=2)
        lines = [{"key": f"k{n % 700}", "value": n} for n in range(1400)]
        done = load(one, lines)
        self.assertEqual(done.fields["written"], 1400)
        read = other.ask("GET", "/v1/keys?limit=1000", KVS_Causal_Payload=done.payload)
        values = sorted(key["value"] for key in read.fields["keys"])
        self.assertEqual(values, list(range(700, 1400)))
        self.assertEqual(done.payload.split(".")[1::3], ["4", "5", "6", "7"])

    def test_bad_line(self) -> None:
        """All lines before a bad one are stored, in all groups, and none after it."""
        machine = self.machine(4)
        lines = [{"key": f"k{n}", "value": n} for n in range(40)]
        refused = load(machine, [*lines[:20], {"value": 1}, *lines[20:]])
        self.assertEqual([refused.fields[name] for name in ("at", "written")], [21, 20])
        self.assertEqual({value for _, value in content(machine)[0]}, set(range(20)))

    def test_bad_payload(self) -> None:
        """If one part of the payload is invalid, no group stores a line."""
        machine, keys = self.machine(2), [key_in(group, 2) for group in (0, 1)]
        payload = machine.put(keys[1], 0, machine.put(keys[0], 0).payload).payload
        lines = [{"key": key, "value": 1} for key in keys]
        refused = load(machine, lines, KVS_Causal_Payload=payload[:-16] + "A" * 16)
        self.assertEqual(refused.fields["code"], "bad_payload")
        self.assertEqual(dict(content(machine)[0]), dict.fromkeys(keys, 0))

    def test_only_new(self) -> None:
        """Values of other writers stay, and those of the load's own lines do not."""
        machine, keys = self.machine(2), [key_in(group, 2) for group in (0, 1)]
        fresh = [key_in(group, 2, "n") for group in (0, 1)]
        for key in keys:
            machine.put(key, "old")
        lines = [{"key": key, "value": n} for n in (1, 2) for key in keys + fresh]
        self.assertEqual(load(machine, lines, If_None_Match="*").fields["skipped"], 4)
        expected = dict.fromkeys(keys, "old") | dict.fromkeys(fresh, 2)
        self.assertEqual(dict(content(machine)[0]), expected)

    def test_slow_group(self) -> None:
        """A load waits for a group that stands still, and writes each line once."""
        machine = self.machine(2)
        machine.ends[1, 0].frozen = True
        self.network.callLater(4, setattr, machine.ends[1, 0], "frozen", False)
        done = load(machine, [{"key": key_in(n, 2), "value": n} for n in (0, 1)])
        self.assertEqual((done.status, done.fields["written"]), (200, 2))
        found = machine.ask("GET", f"/v1/versions/{key_in(1, 2)}").fields["versions"]
        self.assertEqual([one["dot"].rpartition(":")[2] for one in found], ["1"])
