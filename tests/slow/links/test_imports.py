"""An import costs at most what has changed since its backup, and a hold counts that."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater

from tests.support.links.chain import RULES
from tests.support.links.import_cases import ImportCase
from tests.support.web.bulk.bulk_case import PATH, TYPE, put, text
from tests.support.web.fakes import RawClient
from twisted_kvs.cli.client_options import Incomplete
from twisted_kvs.cli.commands.link_unpause import unpause
from twisted_kvs.cli.commands.restore import import_
from twisted_kvs.client import backup
from twisted_kvs.core.errors import BadRequest, ConditionFailed, OwnedByLink
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.exports import ExportBatch
from twisted_kvs.links.calls.queues import Accept, Batch
from twisted_kvs.links.ends.pauses import unpaused
from twisted_kvs.links.ends.queues import QueueEnd
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.pause import CHECK, PAUSE
from twisted_kvs.requests.export.exports import Export
from twisted_kvs.transfer.backups import files
from twisted_kvs.transfer.loads import resumed_loads
from twisted_kvs.transfer.redis_format import as_commands

LONG = [f"old{n}" for n in range(50)]
"""A backup of 0.8.0 has a list of so many elements after all other keys."""
LIVE = {"type": "checkpoint", "checkpoint": "c", "live": True}


class EmptyOfficeTests(ImportCase):
    """Head office has lost its data, and the shop goes on selling."""

    def lose_office(self, **more: Any) -> list[bytes]:
        self.start(**more)
        self.order(*LONG)
        *lines, end = self.export_as_0_8_0()
        self.office.restore()
        self.order("new0")
        return [*sorted(lines, key=lambda line: b'"key":"orders"' in line), end]

    def assert_restored(self) -> None:
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [*map(str.encode, LONG), b"new0"])
        self.assertEqual(self.office("EXISTS", PAUSE), 0)

    def test_orders_wait_for_the_long_list(self) -> None:
        """The node alone makes a backup of 0.8.0 safe."""
        self.load(self.slowly(self.lose_office()))
        self.assert_restored()

    def test_pause_lasts_from_load_to_load(self) -> None:
        """Each line is a load of its own, and the shop dials a proxy."""
        lines = self.lose_office(office_nodes=3, k=2)
        self.chain.dials = 2
        self.patch(resumed_loads, "LOAD_BYTES", 1)
        self.patch(files, "PIECE_BYTES", 1)
        self.kvs_import(lines, lambda: self.advance(10))
        self.assert_restored()

    def first_order_during(self, export: Callable[[], list[bytes]]) -> list[bytes]:
        """Return a backup; the shop has sent nothing before, so it will not hold."""
        self.start()
        self.office("LPUSH", "orders", "old")
        self.office("SET", "apples", 1)
        lines = export()
        self.chain.cut_line()
        self.office.restore()
        self.order("new0")
        self.advance(5)
        return lines

    def dial_after_the_first_write(self) -> None:
        self.advance(1)
        if self.office("EXISTS", "apples"):
            self.chain.heal()
        self.advance(10)

    def test_first_contact_during_a_pipe(self) -> None:
        """A new backup pauses all rules with its first line."""
        lines, terminal = self.first_order_during(self.export), self.terminal()
        terminal.before_line = self.dial_after_the_first_write
        with terminal:
            backup.load(terminal, lines)
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [b"old", b"new0"])

    def test_first_contact_during_a_file_of_0_8_0(self) -> None:
        """The command finds the records in the file before it writes a key."""
        lines = self.first_order_during(self.export_as_0_8_0)
        self.kvs_import(lines, self.dial_after_the_first_write)
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [b"old", b"new0"])

    def test_pause_lasts_from_file_to_file(self) -> None:
        """No order arrives between two backups, in a list that the second replaces."""
        self.start()
        self.office("SET", "apples", 1)
        full = self.export()
        self.office("LPUSH", "orders", "old")
        since = json.loads(full[-1])["checkpoint"]
        changes = [files.increment_header(since), *self.export(since=since)]
        self.chain.cut_line()
        self.office.restore()
        self.order("new0")
        self.patch(resumed_loads, "LOAD_BYTES", 1)
        self.patch(files, "PIECE_BYTES", 1)
        terminal = self.terminal()
        terminal.before_line = self.dial_after_the_first_write
        with TemporaryDirectory() as directory:
            paths = [Path(directory, name) for name in ("full", "changes")]
            for path, lines in zip(paths, (full, changes), strict=True):
                path.write_bytes(b"".join(lines))
            terminal.run_command(import_, "--overwrite", *map(str, paths))
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [b"old", b"new0"])

    def test_broken_off(self) -> None:
        """The pause outlasts a restart at each node, and a second run ends it."""
        lines = self.lose_office(office_nodes=3, k=2)
        self.load(lines[:-2])
        self.assertEqual(self.said, [backup.PAUSED])
        self.advance(2)
        self.office.kill()
        self.office.start()
        self.advance(10)
        self.load([text(put("price:tea"), LIVE)])
        self.load(self.export("price:"))
        for self.chain.dials in range(3):
            self.advance(30)
            self.assertEqual(self.shop.queue("orders"), [b"new0"])
        self.kvs_import(lines)
        self.assert_restored()


class RunningOfficeTests(ImportCase):
    """An import into a head office whose link is live."""

    def setUp(self) -> None:
        super().setUp()
        self.start()

    def test_replaced_orders_are_counted(self) -> None:
        """The hold comes at once, although the queue is idle."""
        self.order("a")
        lines = self.export()
        self.order("b", "c")
        self.kvs_import(lines)
        self.assertEqual(self.office.queue("orders"), [b"a"])
        self.assertEqual({k: v.lost for k, v in self.holds().items()}, {"send": 2})

    def test_imports_after_a_choice(self) -> None:
        """Each hold counts the orders that this import has replaced, and no others."""
        self.order("a")
        older = self.export()
        self.order("b", "c")
        newer = self.export()
        for lines, lost in (older, 2), (older, 1), (newer, 1):
            self.kvs_import(lines)
            self.assertEqual(self.holds()["send"].lost, lost)
            self.chain.resume("continue")
            self.chain.reach("live")
            self.order("next")

    def test_shop_without_a_record_in_the_backup(self) -> None:
        """The hold counts the orders that the backup's list has replaced."""
        self.office("LPUSH", "orders", "of another shop")
        lines = self.export()
        self.order("a", "b")
        self.load(lines)
        self.assertEqual({k: v.lost for k, v in self.holds().items()}, {"send": 2})

    def test_prefix_with_delivered_jobs(self) -> None:
        """The jobs are not delivered again, although the backup has no record."""
        self.chain.cut_line()
        self.job("a", "b")
        lines = self.export("shop7:")
        self.chain.heal()
        self.chain.reach("live")
        self.kvs_import(lines)
        holds = {kind: one.repeats for kind, one in self.holds().items()}
        self.assertEqual(holds, {"receive": 2})
        self.assertEqual(self.shop.queue("jobs"), [b"a", b"b"])

    def test_unconfirmed_batch_and_no_list_in_the_backup(self) -> None:
        """The list keeps the batch, and the restored record would let it in again."""
        self.order("a")
        self.office("DEL", "orders")
        lines = self.export()
        self.lose_next_confirmation()
        self.order("new")
        self.load(lines)
        self.chain.heal()
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [b"new"])
        self.assertEqual(self.holds()["send"].repeats, 1)

    def lose_next_confirmation(self) -> None:
        def loses(call: object) -> float | None:
            if not isinstance(call, Accept):
                return None
            self.chain.cut_line()
            self.chain.loses = lambda _: None
            return 0

        self.chain.loses = loses

    def restore_and_heal(self, lines: list[bytes]) -> None:
        self.office.restore()
        self.advance(5)
        self.kvs_import(lines)
        self.chain.heal()
        self.advance(60)

    def test_batch_that_arrives_during_the_export(self) -> None:
        """Neither the list nor the record of the backup has it, so it is sent again."""
        self.order(*LONG)
        self.lose_next_confirmation()
        read, arriving = Export.next, ["new"]

        async def read_later(export: Export) -> ExportBatch:
            if arriving:
                self.shop("LPUSH", "orders", arriving.pop())
                await deferLater(export._owner._runtime.clock, 1)
            return await read(export)

        self.patch(Export, "next", read_later)
        lines = self.export()
        self.assertIn(b"new", self.office.queue("orders"))
        self.assertNotIn(b'"new"', b"".join(lines))
        self.restore_and_heal(lines)
        self.assertEqual(self.office.queue("orders").count(b"new"), 1)
        self.assertNotIn("send", self.holds())

    def test_unsettled_queue_of_0_9_0(self) -> None:
        """
        The list of such a backup has a batch that the queue's record lacks.  After a
        restore, the batch is not delivered a second time.
        """
        self.order(*LONG)
        self.lose_next_confirmation()
        *earlier, end = self.export()
        self.order("new")
        lines = [line for line in earlier if b'"kind":"list"' not in line]
        lines += [line for line in self.export() if b'"kind":"list"' in line]
        keys = [json.loads(line).get("key", "") for line in lines]
        [record] = [k for k in keys if k.startswith("~link:queue:") and "orders" in k]
        mark = {"type": "checkpoint", "links": "pause", "unsettled": record}
        self.restore_and_heal([*lines, text(mark), end])
        self.assertEqual(self.office.queue("orders").count(b"new"), 1)
        self.assertEqual(self.holds()["send"].repeats, 1)

    def test_nothing_has_changed(self) -> None:
        """No rule holds, also if an incremental backup is imported by itself."""
        self.order(*LONG)
        self.job("a")
        full = self.export()
        self.office("RPOP", "orders")
        since = json.loads(full[-1])["checkpoint"]
        header = {"type": "checkpoint", "checkpoint": since, "incremental": True}
        changes = [text(header), *self.export(since=since)]
        self.load(full)
        self.load(changes)
        self.assertEqual((self.holds(), self.paused()), ({}, set()))
        self.assertEqual(len(self.office.queue("orders")), len(LONG))

    def test_second_run_without_an_id(self) -> None:
        """
        A second run of an unfinished import of 0.8.0 leaves no rule held or paused,
        although a short list precedes the records that pause all rules.
        """
        self.order("a")
        lines = self.export_as_0_8_0()
        self.load(lines[:-1])
        self.load(self.slowly(lines))
        self.assertEqual((self.holds(), self.paused()), ({}, set()))

    def test_filtered_lines(self) -> None:
        """The command ends its pause, although its input has no last checkpoint."""
        self.order("a")
        lines = [one for one in self.export() if b'"orders"' in one]
        with self.terminal() as client:
            backup.load(client, lines, part_of=(job := backup.Import()))
            self.assertEqual(self.office("EXISTS", PAUSE), 1)
            job.finish(client)
        self.assertEqual(self.office("EXISTS", PAUSE), 0)

    def test_first_batch_is_not_confirmed(self) -> None:
        """The backup's list has the batch, so it must not arrive again."""
        self.lose_next_confirmation()
        self.order("new")
        self.load(self.export("orders"))
        self.chain.heal()
        self.advance(60)
        self.assertEqual(self.office.queue("orders"), [b"new"])

    def test_idle_rules_show_the_pause(self) -> None:
        """Head office does not wait for the shop to notice it."""
        self.load([text({"type": "checkpoint", "links": "pause"})])
        found = self.chain.status(self.office)
        assert found is not None
        self.assertEqual({one.state for one in found.rules}, {"behind"})
        self.assertIn("import at head office", found.rules[0].reason)

    def test_bad_requests(self) -> None:
        """An error names the wrong field or header."""
        lines = [text({"type": "checkpoint", "links": "stop"})]
        self.assertIn("links", str(self.assertRaises(BadRequest, self.load, lines)))
        (job := backup.Import()).id = "a:b"
        error = self.assertRaises(BadRequest, self.load, [], part_of=job)
        self.assertIn("KVS-Import", str(error))

    def test_prices_pause_nothing(self) -> None:
        """
        A load of only pulled keys causes neither a pause nor a check, whether or not
        the keys come from a backup.
        """
        self.office("SET", "price:tea", 3)
        for lines in self.export("price:")[:-1], [text(put("price:tea", 4))]:
            self.load(lines)
            self.assertEqual(self.office("EXISTS", PAUSE, CHECK), 0)

    def test_jobs_from_no_backup(self) -> None:
        """A program may fill a list with a bulk load, and the queue goes on."""
        self.job("a")
        self.load([text({"key": "shop7:jobs", "kind": "list", "value": ["b"]})])
        self.advance(2)
        self.assertEqual(self.shop.queue("jobs"), [b"a", b"b"])

    def test_only_the_rules_that_it_writes(self) -> None:
        """An operator ends the pause, and a check follows."""
        self.shop("SET", "sale:1", 1)
        self.advance(1)
        self.load(self.export("shop7:")[:-1])
        self.assertEqual(self.paused(), {"push"})
        self.assertEqual(self.office("EXISTS", "shop7:sale:probe", CHECK), 0)
        self.terminal().run_command(unpause)
        self.assertEqual(self.paused(), set())
        self.assertEqual(self.office("EXISTS", "shop7:sale:probe", CHECK), 2)

    def test_open_feed_shows_no_half_restored_prices(self) -> None:
        """The shop keeps its price while the import is unfinished."""
        self.office("SET", "price:tea", 3)
        lines = self.export()
        self.office("SET", "price:tea", 4)
        self.advance(1)
        self.load(lines[:-1])
        self.assertEqual(self.paused(), {"pull", "push", "send", "receive"})
        self.assertEqual(self.shop("GET", "price:tea"), b"4")

    def test_call_in_flight(self) -> None:
        """A call that has found no pause cannot write once there is one."""
        store, rule = LinkStore(self.office.nodes()[0]), Rule("send", "orders")
        wait = self.chain.machines.wait
        fenced = wait(ensureDeferred(unpaused(store, RULES.name, rule)), limit_s=5)
        self.load([text({"type": "checkpoint", "links": "pause"})])
        call = Accept(rule, Batch("first", 1, 1), [b"late"])
        late = ensureDeferred(QueueEnd(fenced, RULES.name, rule).accept(call))
        self.advance(1)
        self.assertEqual(self.office.queue("orders"), [])
        self.failureResultOf(late, ConditionFailed)

    def test_endless_pipe(self) -> None:
        """The pause for a backup at its start ends when that backup does."""
        self.order("a")
        client = RawClient.of(self.office.http_port(self.office.nodes()[0]))
        client.send(b"POST", PATH, content_type=TYPE, content_length="1000000")
        client.go_on(b"".join(self.export()))
        for n in range(10):
            self.advance(0.2)
            client.go_on(text({"etag": "e", **put("price:tea", n)}, LIVE))
        self.assertEqual(self.office("EXISTS", PAUSE), 0)
        client.go_on(b"".join(self.export()[1:]))
        self.advance(3)
        self.assertEqual((client.received(), self.office("EXISTS", PAUSE)), (None, 0))

    def test_old_choices_and_rules_stay_away(self) -> None:
        """A load writes no passing state of links, and no rules of a known shop."""
        rules = self.office("GET", "~link:shop:shop7")
        identity = self.office("GET", "~link:cluster:")
        keys = (
            "resume:shop7",
            "part:shop7:x",
            "pause",
            "shop:shop7",
            "cluster:",
            "upload:shop7:x",
        )
        self.load([text(*(put(f"~link:{key}", {"*": "x"}) for key in keys))])
        self.assertEqual(self.office("GET", "~link:shop:shop7"), rules)
        self.assertEqual(self.office("GET", "~link:cluster:"), identity)
        self.assertEqual(self.office("EXISTS", *(f"~link:{key}" for key in keys)), 2)

    def test_commands_for_redis_lack_the_links(self) -> None:
        """``--format resp`` has only keys that a linked node accepts."""
        self.order("a")
        commands = b"".join(as_commands([b"".join(self.export())]))
        self.assertIn(b"orders", commands)
        self.assertNotIn(b"~link:", commands)


class FullBatchTests(ImportCase):
    """The pause adds a condition to each write of a link."""

    def test_through_a_proxy(self) -> None:
        """A batch of the most keys still reaches the primary."""
        self.start(office_nodes=2, k=1)
        self.chain.cut_line()
        self.chain.dials = 1
        self.shop("MSET", *(word for n in range(499) for word in (f"sale:{n}", n)))
        self.chain.heal()
        self.advance(20)
        self.assertEqual(len(self.office("KEYS", "shop7:sale:*")), 499)


class KeepTests(ImportCase):
    """``--keep`` brings back what an operator has deleted, not what a link has."""

    def test_left_out_keys_are_a_failure(self) -> None:
        self.start()
        self.order("old")
        lines = self.export()
        self.office("DEL", "orders")
        with TemporaryDirectory() as directory:
            (path := Path(directory, "backup")).write_bytes(b"".join(lines))
            with self.assertRaisesRegex(Incomplete, "keys left out: 1"):
                self.terminal().run_command(import_, "--keep", str(path))

    def test_at_a_proxy(self) -> None:
        """A proxy knows the rules, too; the client names what is left out."""
        self.start(office_nodes=2, k=1)
        self.office("SET", "price:tea", 3)
        self.shop("MSET", "sale:1", 1, "sale:2", 2, "sale:3", 3)
        self.advance(1)
        self.chain.cut_line()
        self.job(*LONG)
        lines = self.export()
        self.chain.heal()
        self.shop("DEL", "sale:1", "sale:2")
        self.office("DEL", "price:tea")
        self.advance(20)
        client = RawClient.of(self.office.http_port(self.office.nodes()[1]))
        body = b"".join(lines)
        client.send(b"POST", PATH, body, content_type=TYPE, if_none_match="*")
        self.advance(5)
        self.assertEqual(self.shop("GET", "price:tea"), b"3")
        self.assertEqual(len(self.shop.queue("jobs")), len(LONG))
        self.assert_mirrored()
        self.load(lines, only_new=True)
        self.assertEqual(
            sorted(one.partition(": ")[0] for one in self.said),
            ["left out 'shop7:jobs'", "left out 2 keys, such as 'shop7:sale:1'"],
        )
        self.assertEqual(self.office("EXISTS", PAUSE, CHECK), 0)


class ShopTests(ImportCase):
    """The backup of a shop has an order that was sent afterwards."""

    def setUp(self) -> None:
        super().setUp()
        self.start()
        self.office("SET", "price:tea", 3)
        self.advance(1)
        self.chain.cut_line()
        self.shop("SET", "session", 1)
        self.order("new")
        self.lines = self.export(end=self.shop)
        self.chain.heal()
        self.chain.reach("live")
        self.shop("DEL", "session")

    def restart(self, link: LinkRules | None) -> None:
        self.shop.kill()
        for name in self.shop.names:
            settings = self.chain.machines.own_settings
            settings[name] = replace(settings[name], link=link)
        self.shop.start()
        self.advance(2)

    def test_with_its_link(self) -> None:
        """A restore is refused before its first write, and ``--keep`` works."""
        error = self.assertRaises(OwnedByLink, self.load, self.lines, self.shop)
        self.assertIn("without KVS_LINK", str(error))
        self.assertEqual(self.shop("EXISTS", "session", "orders", PAUSE), 0)
        self.load(self.lines, self.shop, only_new=True)
        self.advance(5)
        self.assertEqual(
            (self.shop("GET", "session"), self.new_orders()), (b"1", [b"new"])
        )

    def test_without_its_link(self) -> None:
        """The node knows only from its records that the list belongs to a queue."""
        self.chain.cut_line()
        self.restart(None)
        self.load([one for one in self.lines if b"~link:" not in one], self.shop)
        self.restart(RULES)
        self.chain.heal()
        self.assertEqual(self.holds()["send"].repeats, 1)
        self.assertEqual(self.office.queue("orders"), [b"new"])
