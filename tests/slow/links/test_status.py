"""The status of a link says at both ends what waits, since when, and why."""

from __future__ import annotations

from random import Random
from typing import Any

from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import RULES, Chain
from tests.support.links.status_cases import StatusCase
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.links.calls.reports import Position, Reason
from twisted_kvs.links.ends import backlogs
from twisted_kvs.links.ends.backlogs import Backlogs
from twisted_kvs.links.ends.mirrors import MirrorEnd
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.shop.line.line import REFUSAL_S
from twisted_kvs.simulation.world.wire import Wire
from twisted_kvs.web.link_api import SomeLinks

PULL, PUSH, SEND, RECEIVE = RULES.rules()
HOUR_S = 3600


def pairs(prefix: str, count: int) -> list[str]:
    """Return the arguments of an ``MSET`` of so many keys."""
    return [word for n in range(count) for word in (f"{prefix}{n}", "1")]


class WaitingTests(StatusCase):
    """Mirrors count the changed keys that their target lacks."""

    def cut_and_write(self) -> None:
        """Let three sales and two prices wait; earlier ones have arrived."""
        self.start()
        self.shop("MSET", *pairs("sale:old", 9), "sale:gone", 1)
        self.office("SET", "price:old", 1)
        self.advance(6)
        self.chain.cut_line()
        self.chain.reach("cut")
        for value in range(2):
            self.shop("MSET", "sale:a", value, "sale:b", value, "session", value)
            self.office("MSET", "price:a", value, "price:b", value)
        self.shop("DEL", "sale:gone")

    def test_during_a_cut(self) -> None:
        """Each end counts its own keys, once each, and claims no 0 for the other."""
        self.cut_and_write()
        self.chain.reach("cut", end=self.office)
        self.assertEqual(self.waiting(self.shop, "push"), (3, False))
        self.assertEqual(self.waiting(self.office, "pull"), (2, False))
        for end, kinds in (self.shop, "pull receive"), (self.office, "push send"):
            for kind in kinds.split():
                self.assertEqual(self.waiting(end, kind), (0, True))
        self.chain.heal()
        for end in self.shop, self.office:
            live = self.chain.reach("live", end=end)
            self.assertEqual((live.waiting, live.more_may_wait), (0, False))

    def test_a_restart_during_a_cut(self) -> None:
        """The shop still knows what waits, and since when."""
        self.cut_and_write()
        since = self.link(self.shop).behind_since
        assert since is not None
        self.assertApproximates(self.wall_s(self.shop) - since, 5, 5)
        self.advance(20)
        self.shop.kill()
        self.shop.start()
        self.advance(20)
        self.shop("SET", "sale:c", 1)
        self.assertEqual(self.waiting(self.shop, "push"), (4, False))
        self.assertEqual(self.link(self.shop).behind_since, since)
        self.assertIsNone(self.link(self.shop).last_reason)  # It is still the reason.

    def test_before_the_first_contact(self) -> None:
        """All keys of a shop wait."""
        self.chain = chain = Chain()
        chain.cut_line()
        chain.advance(2)
        chain.shop("MSET", *pairs("sale:", 5))
        self.assertEqual(self.waiting(chain.shop, "push"), (5, False))

    def test_the_limit(self) -> None:
        """A large backlog is shown as a lower bound."""
        self.patch(backlogs, "COUNT_MAX", 20)
        self.cut_and_write()
        self.shop("MSET", *pairs("sale:", 50))
        self.assertEqual(self.waiting(self.shop, "push"), (20, True))

    def test_many_shops_share_a_scan(self) -> None:
        """Head office reads a change once for all shops that lack the same keys."""
        self.start()
        [node] = self.office.nodes()
        end, positions = MirrorEnd(LinkStore(node), "shop7", PULL), {}

        def wait(work: Any) -> Any:
            return self.chain.machines.wait(ensureDeferred(work), limit_s=5)

        async def checkpoint() -> str:
            page = await (watch := await end.watch("now")).next()
            watch.close()
            assert page is not None
            return page.checkpoint

        for number in range(30):
            self.office("SET", "price:early" if number == 10 else "other", number)
            positions[f"shop{number}"] = [Position(PULL, wait(checkpoint()))]
        self.chain.cut_line()
        counts = Backlogs(node)
        for _ in range(5):
            wait(counts.count(positions))
            self.advance(15)
        self.office("MSET", *pairs("price:", 7))
        lines = node.requests.reading.watches.lines
        found = [
            (one.waiting, one.more_may_wait)
            for [one] in wait(counts.count(positions)).values()
        ]
        self.assertEqual(found, [(8, False)] * 10 + [(7, False)] * 20)
        self.assertEqual(node.requests.reading.watches.lines - lines, 2 * (7 + 1))


class RefusalTests(StatusCase):
    """Head office refuses the calls of a rule."""

    def test_both_ends_hear_of_it(self) -> None:
        """Neither a new count nor a new text causes a report of its own."""
        self.start()
        self.refuse("send")
        self.shop("LPUSH", "orders", "first")
        self.advance(2)
        before = len(self.reports())
        for number in range(30):
            self.shop("LPUSH", "orders", number)
            self.advance(1)
        self.assertLessEqual(len(self.reports()) - before, 6)
        for end in self.shop, self.office:
            self.assertIn("no room", self.rules(end)["send"].reason)

    def test_the_count_reaches_head_office(self) -> None:
        """Head office shows how many keys wait, as the shop has counted them."""
        self.start()
        self.refuse("push")
        self.shop("MSET", *pairs("sale:", 7))
        self.advance(15)
        self.assertEqual(self.waiting(self.office, "push"), (7, False))

    def test_the_reason_outlasts_silence(self) -> None:
        """Head office still shows why the shop was behind."""
        self.start()
        self.refuse("send")
        self.shop("LPUSH", "orders", 1)
        self.advance(3)
        self.chain.cut_line()
        last = self.chain.reach("cut", end=self.office).last_reason
        self.assertRegex(last.text if last else "", "'send orders': .*no room")

    def test_tries_become_rare(self) -> None:
        """
        A refused rule is tried ever more rarely, and goes on when the refusal ends.
        """
        self.start()
        self.refuse("send")
        self.shop("LPUSH", "orders", 1)
        self.advance(200)
        self.refused.clear()
        self.advance(200)
        self.assertLess(len(self.refused), 15)
        self.refusal.restore()
        self.chain.reach("live", limit_s=45)


class ReasonTests(StatusCase):
    """The last reason."""

    def test_after_a_cut(self) -> None:
        """Both ends say why the link was cut, and when, by their own clocks."""
        self.start()
        self.set_clock(self.shop, 4)  # Too little to count as a wrong clock.
        self.chain.cut_line()
        self.advance(20)
        self.chain.heal()
        self.chain.reach("live", end=self.office)
        back_at = self.wall_s(self.office)
        self.advance(20)
        for end, ahead_s, slack_s in (self.office, 0, 3), (self.shop, 4, 8):
            link = self.link(end)
            last = link.last_reason or Reason("", 0)
            self.assertEqual(last.text, "the line is down")
            self.assertApproximates(last.at, back_at + ahead_s, slack_s)
            self.assertIsNone(link.behind_since)

    def test_after_a_restart(self) -> None:
        """Head office also hears of a cut that a restart of the shop has ended."""
        self.start()
        self.chain.cut_line()
        self.chain.reach("cut")
        self.shop.kill()
        self.chain.heal()
        self.shop.start()
        self.advance(10)
        last = self.link(self.office).last_reason
        self.assertEqual(last and last.text, "the line is down")


class ClockTests(StatusCase):
    """The wall clock of an end is wrong."""

    def test_times_of_the_status(self) -> None:
        """All rules stay live, and each end shows times by its own clock."""
        self.start()
        for ahead_s in HOUR_S, -60:
            self.set_clock(self.shop, ahead_s)
            self.advance(8)
            for end in self.shop, self.office:
                self.assertEqual(self.link(end).state, "live")
                contact = self.link(end).last_contact
                self.assertApproximates(contact, self.wall_s(end), 8)

    def test_keys_that_have_expired_early_return(self) -> None:
        """The mirror checks itself after each jump, however short."""
        self.start()
        self.office("SET", "price:offer", 1, "EX", 600)
        self.advance(1)
        self.set_clock(self.shop, HOUR_S)
        self.advance(3)
        self.set_clock(self.shop, 0)
        self.advance(1)
        self.chain.reach("live")
        self.assert_mirrored()
        self.assertEqual(self.rules(self.shop)["pull"].repaired, 2)

    def test_a_slow_line(self) -> None:
        """An answer that takes long is no sign of a wrong clock."""
        self.start()
        self.chain.delay_s = 8
        self.advance(60)
        self.office("SET", "price:offer", 1, "EX", 600)
        self.advance(60)
        ends = [end("PEXPIRETIME", "price:offer") for end in (self.shop, self.office)]
        self.assertEqual(*ends)

    def test_the_age_of_a_hold(self) -> None:
        """Head office shows it by its own clock."""
        self.start()
        self.shop("SET", "sale:1", 1)
        self.advance(1)
        self.set_clock(self.shop, -24 * HOUR_S)
        self.shop.restore()
        self.advance(15)
        hold = self.rules(self.office)["push"].hold
        assert hold is not None
        self.assertApproximates(hold.counted_at, self.wall_s(self.office), 15)


class CheckTests(StatusCase):
    """An operator asks for a check."""

    def test_at_either_end(self) -> None:
        """
        The end that asks for a check shows its mirrors as live only once they agree.
        """
        self.start()
        self.office("SET", "price:1", 1)
        self.advance(1)
        for count, end in enumerate((self.office, self.shop), 1):
            damage = LinkStore(self.shop.nodes()[0]).write(Write("price:1"))
            for work in damage, end.links().check(SomeLinks(["shop7"])):
                self.chain.machines.wait(ensureDeferred(work), limit_s=5)
            asked_at = self.wall_s(end)
            self.assertEqual(self.link(end).state, "behind")
            self.chain.reach("live", end=end)
            self.assert_mirrored()
            pull = self.rules(end)["pull"]
            self.assertEqual(pull.repaired, count)
            self.assertGreater(pull.checked_at, asked_at)


class SizeTests(StatusCase):
    """A report gets through."""

    def test_a_strict_proxy(self) -> None:
        """A report that is too long for it loses details."""
        self.start(wire=(wire := Wire()))
        self.refuse("send", f"no room {Random(0).randbytes(500).hex()}")
        wire.request_bytes_max = 700
        self.shop("LPUSH", "orders", 1)
        self.advance(30)
        self.assertIn("no room", self.rules(self.office)["send"].reason)

    def waiting_after_a_refusal(self, after_s: float) -> tuple[int, bool]:
        """Let a proxy refuse all reports for a while; later, one price waits."""
        self.start()
        self.chain.wire.request_bytes_max = 10
        self.advance(60)
        self.chain.wire.request_bytes_max = 10**6
        self.office("MSET", "price:1", 1, "price:2", 1)
        self.chain.reach("live")
        self.advance(after_s)
        self.chain.cut_line()
        self.office("SET", "price:3", 1)
        self.advance(30)
        status = self.rules(self.office)["pull"]
        return status.waiting, status.more_may_wait

    def test_no_count_from_an_old_position(self) -> None:
        """Short reports have no position, so head office does not know what waits."""
        self.assertEqual(self.waiting_after_a_refusal(10), (0, True))

    def test_reports_become_whole_again(self) -> None:
        """The operator may have raised the proxy's limit."""
        self.assertEqual(self.waiting_after_a_refusal(REFUSAL_S + 10), (1, False))
