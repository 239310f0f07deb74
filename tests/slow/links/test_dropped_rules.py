"""What a dropped rule leaves behind costs no element and no key."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.links.chain import RULES
from tests.support.links.fleet_cases import (
    OFFERS,
    ORDERS,
    PRICES,
    FleetCase,
    delay_of_batch,
)
from twisted_kvs.core.errors import ConditionFailed, Forbidden
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.links.calls.queues import Accept, Batch
from twisted_kvs.links.calls.reports import Setup
from twisted_kvs.links.ends.queues import QueueEnd
from twisted_kvs.links.ends.setups import ShopMemory, unless_dropped
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet.allowance import Allowance
from twisted_kvs.links.fleet.follower import Follower
from twisted_kvs.links.shop.queues import AWAY_S, Queue
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.simulation.world.wire import Wire

OWN_ORDERS = Rule("send", "orders", at_office="{shop}:orders")


class DropCase(FleetCase):
    """A chain whose rules are dropped at bad moments."""

    def wait(self, work: Any) -> Any:
        return self.chain.machines.wait(ensureDeferred(work), limit_s=10)

    def lose_confirmation(self) -> None:
        """Let an order arrive, and cut the line before the shop learns of that."""
        self.chain.loses = partial(delay_of_batch, 0.0)
        self.shop("LPUSH", "orders", "one")
        self.advance(0.06)
        self.chain.cut_line()
        self.chain.loses = lambda _: None
        self.advance(0.1)

    def orders(self) -> list[list[bytes]]:
        """Return the orders in the shop, and at head office under both names."""
        arrived = [self.office.queue(one) for one in ("orders", "shop7:orders")]
        return [self.shop.queue("orders"), *arrived]

    def restart_with(self, *rules: Rule) -> None:
        self.shop.kill()
        self.chain.rules = LinkRules.of(RULES.name, rules)
        self.shop.configure(link=self.chain.rules, link_file_id="newer")
        self.shop.start()
        self.advance(15)


class QueueTests(DropCase):
    """The last batch of a dropped queue is at one end only."""

    def change_while_batch_is_away(
        self, away_s: float = 15, **change: Any
    ) -> list[list[bytes]]:
        self.start(office_nodes=2)
        network, primary = self.chain.machines.network, self.office.nodes()[0]
        network.cut(*self.office.names)
        self.advance(10)
        self.chain.dials = self.office.nodes().index(primary)
        self.lose_confirmation()
        self.office.kill(primary)
        network.heal()
        self.chain.set(**change)
        self.chain.heal()
        self.advance(away_s)
        self.office.start()
        self.advance(40)
        return self.orders()

    def test_rename_while_a_member_is_away(self) -> None:
        """The new rule waits for the only member that has the last batch."""
        found = self.change_while_batch_is_away(add=[OWN_ORDERS])
        self.assertEqual(found, [[], [b"one"], []])

    def test_a_cut_after_a_rename_does_not_use_up_the_wait(self) -> None:
        """The line breaks just when the new rule first asks for the last batch."""
        settle, cuts = Queue._settle_former, list[Queue]()

        async def cut_first(queue: Queue, *args: Any) -> None:
            if queue.former and not cuts:
                cuts.append(queue)
                self.chain.cut_line()
                self.chain.machines.clock.callLater(AWAY_S + 5, self.chain.heal)
            await settle(queue, *args)

        self.patch(Queue, "_settle_former", cut_first)
        found = self.change_while_batch_is_away(AWAY_S + 25, add=[OWN_ORDERS])
        self.assertEqual((found, len(cuts)), ([[], [b"one"], []], 1))

    def test_drop_while_a_member_is_away(self) -> None:
        """The order leaves the shop when that member is back."""
        found = self.change_while_batch_is_away(drop=[ORDERS])
        self.assertEqual(found, [[], [b"one"], []])

    def test_second_drop(self) -> None:
        """A queue that has come back is settled again."""
        self.start()
        self.follow(drop=[ORDERS])
        self.follow(add=[ORDERS])
        self.lose_confirmation()
        # The pause keeps the running rule from removing the order before it stops.
        self.chain.set(drop=[ORDERS], paused=True)
        self.chain.heal()
        self.advance(10)
        self.chain.set(paused=False)
        self.advance(60)
        self.assertEqual(self.orders(), [[], [b"one"], []])

    def test_newer_file(self) -> None:
        """
        If a newer link file drops a queue, its unconfirmed batch ends up only at head
        office.
        """
        self.start()
        self.lose_confirmation()
        self.restart_with(PRICES)
        self.chain.heal()
        self.advance(15)
        self.assertEqual(self.orders(), [[], [b"one"], []])

    def test_call_in_flight(self) -> None:
        """A batch that has passed all checks is not added after the drop."""
        self.start()
        store = LinkStore(self.office.nodes()[0])
        fenced = self.wait(unless_dropped(store, RULES.name, ORDERS))
        self.chain.set(drop=[ORDERS])
        call = Accept(ORDERS, Batch("first", 1, 1), [b"late"])
        late = QueueEnd(fenced, RULES.name, ORDERS).accept(call)
        self.assertRaises(ConditionFailed, self.wait, late)
        self.assertRaises(Forbidden, self.wait, unless_dropped(store, "shop7", ORDERS))

    def test_restore_before_a_rename(self) -> None:
        """The new rule counts the lost order, and needs only one choice."""
        self.start()
        disks = self.office.snapshot()
        self.shop("LPUSH", "orders", "one")
        self.advance(1)
        self.follow(add=[OWN_ORDERS])
        self.office.restore(disks)
        self.advance(10)
        link = self.follow("held", keep="shop")
        self.assertEqual([one.hold.lost for one in link.rules if one.hold], [1])
        self.chain.resume("continue")
        self.chain.reach("live")
        self.advance(10)
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(10)
        self.assertEqual(self.at_office().state, "live")

    def test_pause(self) -> None:
        """A paused queue does not send its batch again and again."""
        self.start()
        self.chain.set(paused=True)
        self.shop("LPUSH", "orders", "one")
        self.advance(60)
        [line] = self.chain.lines.values()
        self.assertEqual(sum(isinstance(one, Accept) for one in line.calls), 1)


class FollowerTests(DropCase):
    """The shop stores only a valid setup, and never an older one."""

    def follower(self) -> Follower:
        memory = ShopMemory(LinkStore(self.shop.nodes()[0]))
        follower = Follower(Allowance(RULES, ()), memory)
        self.wait(follower.load())
        return follower

    def test_two_saves_at_once(self) -> None:
        """The second fails, since it has not seen the first."""
        self.start()
        first, second = self.follower(), self.follower()
        self.wait(first.follow(Setup("newer", RULES)))
        self.assertRaises(ConditionFailed, self.wait, second.follow(Setup("a", RULES)))

    def test_rule_for_the_records_of_the_link(self) -> None:
        """
        Head office cannot make the shop pull keys over its own ``~link:`` records.
        """
        self.start()
        self.wait(self.follower().follow(Setup("a", LinkRules("", pull=("~link:",)))))
        self.assertEqual(self.follower().rules, RULES.rules())

    def test_late_answer_to_a_second_link(self) -> None:
        """
        An old setup that reaches a second link late does not replace the newer setup
        that the first link has stored.
        """
        self.start(shop_nodes=2)
        self.chain.everywhere = True
        self.advance(1)
        line, gate = self.chain.lines[self.shop.nodes()[1]], Deferred[None]()
        ask = line.ask

        async def ask_slowly(call: Any) -> Any:
            if getattr(answer := await ask(call), "setup", None):
                await gate
            return answer

        self.patch(line, "ask", ask_slowly)
        self.chain.set(add=[OFFERS])
        self.advance(10)
        self.chain.set(drop=[OFFERS])
        self.advance(10)
        self.chain.cut_line()
        gate.callback(None)
        self.advance(2)
        self.assertEqual(self.follower().rules, RULES.rules())

    def test_pull_that_returns(self) -> None:
        """Head office may end its hold, since the keys were its own."""
        self.start()
        self.office("SET", "offer:1", "a")
        self.follow(add=[OFFERS])
        self.follow(drop=[OFFERS])
        self.follow("held", add=[OFFERS])
        self.chain.resume("continue", end=self.office)
        self.chain.reach("live")

    def test_newer_file(self) -> None:
        """A newer link file replaces the stored setup at once, even during a cut."""
        self.start()
        self.follow(drop=[PRICES])
        self.chain.cut_line()
        self.restart_with(*RULES.rules())
        self.assertEqual(self.follower().rules, RULES.rules())
        self.assertRaises(RefusedCommand, self.shop, "SET", "price:1", "own")


class SecondLinkTests(DropCase):
    """Two nodes of the shop run the link."""

    def test_both_move(self) -> None:
        """The link that finds the setup stored also takes its addresses."""
        self.start(wire=(wire := Wire()), shop_nodes=2)
        self.advance(2)
        self.chain.everywhere = True
        self.advance(1)
        wire.hosts["new.test"] = self.office
        self.chain.set(office=["http://new.test:8080"])
        self.advance(20)
        wire.requests.clear()
        self.advance(20)
        self.assertEqual({one.host for one in wire.requests}, {"new.test"})
