"""Lists and streams of any length, also when several nodes have written them (R42)."""

from __future__ import annotations

import random
import tracemalloc

from tests.support.memory_limits import patch_limits
from tests.support.resp.order_case import FailoverCase
from tests.support.resp.queues import internal_keys, jobs, note_keys
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.commands import meter
from twisted_kvs.commands.families import lists
from twisted_kvs.commands.sequences import row_buffer, sequence
from twisted_kvs.core import unread
from twisted_kvs.core.replica import long_values, pending


class OneNodeTests(OneNodeCase):
    """A list behaves like one of Python, wherever its elements are stored."""

    def change(self, rng: random.Random, model: list[bytes]) -> None:
        """Apply one random command to the list and to its model."""
        new = jobs(
            f"{rng.randrange(30)}-",
            rng.choice((1, 3, 40)),
            rng.choice((5, 100, 900, 2000)),
        )
        at, few = rng.randrange(len(model) or 1), rng.randrange(1, 9)
        match rng.randrange(9) if model else 0:
            case 0:
                model += new
                self.assertEqual(self.ask("RPUSH", "k", *new), len(model))
            case 1:
                model[:0] = new[::-1]
                self.assertEqual(self.ask("LPUSH", "k", *new), len(model))
            case 2:
                self.assertEqual(self.ask("LPOP", "k", few), model[:few])
                del model[:few]
            case 3:
                self.assertEqual(self.ask("RPOP", "k", few), model[::-1][:few])
                del model[-few:]
            case 4:
                self.ask(
                    "LINSERT", "k", ("BEFORE", "AFTER")[few % 2], model[at], new[0]
                )
                model.insert(model.index(model[at]) + few % 2, new[0])
            case 5:
                self.ask("LSET", "k", at, new[0])
                model[at] = new[0]
            case 6:
                self.assertEqual(self.ask("LREM", "k", 1, model[at]), 1)
                model.remove(model[at])
            case 7:
                self.ask("LTRIM", "k", few, -few - 1)
                model[:] = model[few:-few]
            case _:
                model.insert(0, model.pop())
                self.assertEqual(self.ask("RPOPLPUSH", "k", "k"), model[0])
        self.assertEqual(
            self.ask("LRANGE", "k", at, at + few), model[at : at + few + 1]
        )

    def test_random_commands(self) -> None:
        """All replies are right, and nothing is left of the list after DEL."""
        rng, model = random.Random(1), list[bytes]()
        for _ in range(400):
            self.change(rng, model)
        self.cluster.advance(10)
        self.assertEqual(self.ask("RENAME", "k", "other"), "OK")
        self.assertEqual(self.ask("LRANGE", "other", 0, -1), model)
        self.assert_replies(("KEYS *", [b"other"]), ("DBSIZE", 1), ("DEL other", 1))
        self.cluster.advance(15)
        self.assertEqual(internal_keys(self.node(0)), [])

    def test_a_backlog_does_not_grow_the_value(self) -> None:
        """A push or pop rewrites as much with 3,000 jobs waiting as with 300."""
        sizes = set()
        for _ in range(10):
            self.ask("LPUSH", "k", *jobs("j", 330))
            self.ask("RPOP", "k", 30)
            [version] = self.node(0).replica.antichains.durable("k")
            sizes.add(len(version.value or b""))
        self.assertEqual(self.ask("LLEN", "k"), 3000)
        self.assertEqual(len(sizes), 1)

    def test_an_index_reads_few_rows(self) -> None:
        """LINDEX needs no search in a list that has grown at both ends."""
        left, right = jobs("l", 1000, 100), jobs("r", 1000, 100)
        self.ask("RPUSH", "k", *right)
        self.ask("LPUSH", "k", *left[::-1])
        rows = note_keys(self, "raw_values")
        for index in range(0, 2000, 97):
            rows.clear()
            self.assertEqual(self.ask("LINDEX", "k", index), (left + right)[index])
            self.assertLessEqual(len(rows), 5)

    def test_a_capped_list_reads_few_rows(self) -> None:
        """LTRIM near the end needs no search, even if the lanes interleave."""
        pushed = [job * (1 + 20 * (n % 2)) for n, job in enumerate(jobs("j", 1000, 8))]
        self.ask("RPUSH", "k", *pushed)
        rows = note_keys(self, "raw_values")
        self.ask("LTRIM", "k", 0, 998)
        self.assertLessEqual(len(rows), 6)
        self.assertEqual(self.ask("LRANGE", "k", 0, -1), pushed[:999])

    def test_a_capped_list_in_a_pipeline(self) -> None:
        """The pushes and trims of a pipeline decode their rows once."""
        old, new = jobs("old", 100), jobs("new", 40)
        self.ask("LPUSH", "k", *old)
        rows = note_keys(self, "raw_values")
        self.line.write(b"".join(b"LPUSH k %b\r\nLTRIM k 0 99\r\n" % j for j in new))
        self.cluster.advance(1)
        self.assertEqual(self.line.received(), [101, "OK"] * 40)
        self.assertLess(len(rows), 40)
        self.assertEqual(self.ask("LRANGE", "k", 0, -1), (old + new)[:-101:-1])

    def test_an_expired_list_frees_its_rows(self) -> None:
        """A push after the expiry begins a new list."""
        for key in "ab":
            self.ask("RPUSH", key, *jobs("j", 100))
            self.ask("EXPIRE", key, 1)
        self.cluster.advance(1.1)
        self.assert_replies(("RPUSH a x", 1), ("TTL a", -1), ("LPOP b", None))
        self.cluster.advance(15)
        self.assertEqual(internal_keys(self.node(0)), [])

    def test_limits(self) -> None:
        """Each limit is named, and the list stays as it was."""
        self.patch(lists, "ELEMENT_BYTES_MAX", 3000)
        self.patch(lists, "LENGTH_MAX", 6)
        self.patch(sequence, "GAPS_MAX", 1)
        self.assert_refused(self.ask("RPUSH", "k", b"x" * 3001), "the limit is 3000")
        self.assert_refused(self.ask("RPUSH", "k", *"1234567"), "length of a list")
        for _ in range(2):
            self.ask("RPUSH", "k", *jobs("j", 2, 3000))
            self.ask("RPOP", "k")
        self.assert_refused(self.ask("RPUSH", "k", b"x" * 3000), "gaps")
        self.assertEqual(self.ask("LLEN", "k"), 2)

    def test_long_commands(self) -> None:
        """The limit for work without a pause does not limit the length."""
        self.patch(meter, "SHORT_US_MAX", 2500)
        self.patch(meter, "STEP_US_MAX", 3000)
        pushed = jobs("j", 3000, 8)
        self.assertEqual(self.ask("LPUSH", "k", *pushed), 3000)
        self.assertEqual(self.ask("LRANGE", "k", 5, -3), pushed[::-1][5:-2])
        self.assertEqual(self.ask("LREM", "k", 0, pushed[0]), 1)

    def test_a_long_queue(self) -> None:
        """Libraries find, cancel and park the jobs of a backlog."""
        self.patch(meter, "SHORT_US_MAX", 2500)
        pushed = jobs("j", 4000, 36)
        self.ask("RPUSH", "k", *pushed, limit_s=9)
        self.assertEqual(self.ask("LPOS", "k", pushed[-1]), 3999)
        self.assertEqual(self.ask("LREM", "k", 0, pushed.pop(-2)), 1)
        self.assertEqual(self.ask("RENAME", "k", "paused"), "OK")
        self.assertEqual(self.ask("LRANGE", "paused", 0, -1, limit_s=9), pushed)

    def test_memory(self) -> None:
        """A search reads any number of bytes; what a step keeps of them is limited."""
        pushed = jobs("j", 20, 2000)
        self.ask("RPUSH", "k", *pushed)
        self.patch(meter, "BYTES_MAX", 30_000)
        patch_limits(self, reply_bytes=30_000, step_bytes=30_000)
        self.patch(row_buffer, "CACHED_BYTES_MAX", 5000)
        for command in "RENAME k l", "LPOP k 20", "SORT k ALPHA LIMIT 0 0":
            self.assert_refused(self.ask(*command.split()), "30000 bytes")
        self.assert_refused(self.ask("RPUSHX", "k", *pushed), "bytes of memory")
        self.assertEqual(self.ask("LREM", "k", 0, pushed[-1]), 1)
        self.assertEqual(self.ask("LPOP", "k", 10), pushed[:10])

    def test_a_search_forgets_rows(self) -> None:
        """The memory of a search does not grow with the list."""
        # The caches of the store's values have limits of their own.
        self.patch(pending, "CACHE_BYTES_MAX", 1)
        self.patch(long_values, "CACHE_BYTES_MAX", 1)
        self.patch(unread, "LOADED_BYTES_MAX", 2**20)
        self.setUp()
        self.ask("RPUSH", "k", *jobs("j", 100, 200_000), limit_s=9)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertIsNone(self.ask("LPOS", "k", "none"))
        self.assertLess(tracemalloc.get_traced_memory()[1], 10_000_000)

    def test_slots_that_grow(self) -> None:
        """LSET and LINSERT put more into a list than one value can hold."""
        model = [b""] * 100
        self.ask("RPUSH", "k", *model)
        self.ask("EXPIRE", "k", 1000)
        for at, job in zip((0, 1, 2, -3, -2, -1), jobs("j", 6, 3 * 2**20), strict=True):
            self.assertEqual(self.ask("LSET", "k", at, job, limit_s=9), "OK")
            model[at] = job
        model.insert(1, b"x" * 5 * 2**20)
        self.assertEqual(self.ask("LINSERT", "k", "AFTER", *model[:2], limit_s=9), 101)
        self.assertTrue(self.ask("LRANGE", "k", 0, -1, limit_s=9) == model)
        self.assertNotEqual(self.ask("TTL", "k"), -1)

    def test_random_commands_without_room(self) -> None:
        """The order stays when LSET and LINSERT push all elements anew."""
        self.patch(sequence, "PLACED_BYTES_MAX", 1000)
        self.patch(sequence, "ROW_BYTES_MAX", 2000)
        self.patch(row_buffer, "CACHED_BYTES_MAX", 0)
        rng, model = random.Random(2), list[bytes]()
        for _ in range(60):
            self.change(rng, model)
        self.assertEqual(self.ask("LRANGE", "k", 0, -1), model)

    def test_a_pop_of_the_largest_elements(self) -> None:
        """One pop takes more than a value can hold."""
        pushed = jobs("j", 2, sequence.ELEMENT_BYTES_MAX)
        self.ask("RPUSH", "k", *pushed, limit_s=9)
        self.assertTrue(self.ask("LPOP", "k", 2, limit_s=9) == pushed)

    def test_arguments_as_in_redis(self) -> None:
        """Odd arguments get the replies of Redis 7.0."""
        self.assertEqual(self.ask("XADD", "s", " 5- 1", "f", "v"), b"5-1")
        self.assert_replies(("RPUSH k a", 1), ("BLPOP k -0.0001", [b"k", b"a"]))
        for command, text in (
            ("BLPOP none inf", "timeout is negative"),
            ("XREAD NOACK STREAMS s 0", "NOACK option is only supported"),
            ("XREAD GROUP g c STREAMS s 0", "GROUP option is only supported"),
        ):
            self.assert_refused(self.ask(*command.split()), text)

    def test_a_stream(self) -> None:
        """Entries are found by their ids, and an emptied stream keeps its last id."""
        for n, job in enumerate(jobs("j", 60), 1):
            self.ask("XADD", "s", "MAXLEN", 50, f"{n}-*", "f", job)
        entry = [b"31-0", [b"f", jobs("j", 60)[30]]]
        self.assert_replies(
            ("XDEL s 30 99", 1),
            ("XLEN s", 49),
            ("XRANGE s (29 + COUNT 1", [entry]),
            ("XREVRANGE s 31 30", [entry]),
            ("XREAD COUNT 1 STREAMS s none 29 0", [[b"s", [entry]]]),
            ("XTRIM s MINID 61", 49),
            ("TYPE s", "stream"),
        )
        self.assert_refused(self.ask("XADD", "s", "60", "f", "v"), "equal or smaller")


class MergeTests(FailoverCase):
    """What both sides of a partition do to a list adds up."""

    def cut(self) -> None:
        """Fill a list, and cut off node 0."""
        self.lines[0].ask("RPUSH", "k", *jobs("old", 60))
        self.cluster.advance(1)
        self.simulation.injector.partition(0b1)
        self.cluster.advance(5)

    def assert_healed(self, elements: list[bytes]) -> None:
        """Check the list at each replica after the partition."""
        self.simulation.injector.heal()
        self.cluster.advance(15)
        self.lines = [self.connect(at) for at in range(3)]
        self.everywhere("READONLY")
        self.assertEqual(self.everywhere("LLEN", "k"), [len(elements)] * 3)
        self.assertEqual(self.everywhere("LRANGE", "k", "0", "-1"), [elements] * 3)

    def test_pushes_and_pops(self) -> None:
        """Pushes interleave by time; what either side has popped is gone."""
        self.cut()
        for n, job in enumerate(jobs("new", 20)):
            self.lines[n % 2].ask("RPUSH", "k", job)
        self.assertEqual(self.lines[0].ask("LPOP", "k", 30), jobs("old", 30))
        self.assertEqual(self.lines[1].ask("LPOP", "k", 50), jobs("old", 50))
        self.assert_healed(jobs("old", 60)[50:] + jobs("new", 20))

    def test_a_delete_spares_new_elements(self) -> None:
        """DEL removes only what its side has seen."""
        self.cut()
        self.lines[0].ask("RPUSH", "k", *jobs("new", 20))
        self.lines[1].ask("DEL", "k")
        self.assert_healed(jobs("new", 20))

    def test_an_old_disk(self) -> None:
        """Rows that were deleted meanwhile are neither shown nor counted."""
        injector = self.simulation.injector
        self.lines[0].ask("RPUSH", "k", *jobs("old", 20, 3000))
        self.cluster.advance(1)
        injector.backup(0)
        self.lines[0].ask("DEL", "k")
        self.cluster.advance(20)
        injector.partition(0b1)
        injector.restore(0)
        self.cluster.advance(12)
        self.assertEqual(self.connect(0).ask("RPUSH", "k", "new", limit_s=9), 21)
        self.assert_healed([b"new"])
        self.assertEqual(self.lines[0].ask("LPOP", "k"), b"new")
        self.assertEqual(self.lines[0].ask("EXISTS", "k"), 0)
