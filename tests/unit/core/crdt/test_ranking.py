"""The order of a large sorted set."""

import gc

from sortedcontainers import SortedList
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.crdt.ranking import Ranking, sort_key_of


class RankingTests(SynchronousTestCase):
    """A ranking in a sorted list."""

    def test_collections_of_garbage_skip_the_entries(self) -> None:
        """No object that the collector visits holds the entries; they stay in order."""
        entries = [sort_key_of(b"%d" % number, number) for number in range(10_000)]
        order = SortedList(entries[:1])
        ranking = Ranking(order)
        for entry in entries[:0:-1]:
            order.add(entry)
            ranking.untrack()
        holders = [one for one in gc.get_referrers(entries[5000]) if one is not entries]
        self.assertEqual(holders, [])
        del order[10:9990]
        self.assertEqual(ranking.at(range(20)), entries[:10] + entries[-10:])
