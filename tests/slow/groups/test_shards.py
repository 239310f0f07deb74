"""The Redis port of any group describes all groups, and reaches all subscribers."""

from __future__ import annotations

from itertools import combinations
from typing import Any

from twisted.internet.task import deferLater

from tests.support.groups.machines import Machine, key_in, silence
from tests.support.groups.redis_clients import GroupClient, GroupClientsCase
from twisted_kvs.groups import connections
from twisted_kvs.groups.connections import CALL_S
from twisted_kvs.requests import pubsub
from twisted_kvs.resp.subscriptions import channels
from twisted_kvs.resp.topology.master import PROBE_CACHE_S


def listed(client: GroupClient, limit_s: float = 0.1) -> list[list[str]]:
    """Return the addresses of each shard, the master first."""
    told = client.ask("CLUSTER", "SLOTS", limit_s=limit_s)
    return [[f"{host.decode()}:{port}" for host, port, *_ in x[2:]] for x in told]


def addresses(group: int, *machines: int) -> list[str]:
    """Return those of a group at some machines."""
    return [f"10.0.0.{1 + n}:{6379 + group}" for n in machines]


class DescriptionTests(GroupClientsCase):
    """What cluster clients learn."""

    def test_all_agree(self) -> None:
        """Each group has its own master, and any node takes the group's commands."""
        machines = self.cluster(3, 2, k=1)
        for machine in machines:
            for group in (0, 1):
                client, key = GroupClient(machine, group), key_in(group, 2)
                expected = [addresses(0, 0, 1, 2), addresses(1, 1, 0, 2)]
                self.assertEqual(listed(client), expected)
                self.assertEqual(client.ask("INCR", key), 1 + machines.index(machine))

    def test_other_forms(self) -> None:
        """NODES, SHARDS, INFO and MYID say the same as SLOTS."""
        machine = self.alone(4)
        ids = [GroupClient(machine, n).ask("CLUSTER", "MYID") for n in range(4)]
        self.assertEqual(len(set(ids)), 4)
        ask = GroupClient(machine, 2).ask
        ranges = [[4096 * n, 4096 * n + 4095] for n in range(4)]
        self.assertEqual(
            ask("CLUSTER", "NODES").splitlines(),
            [
                b"%b 10.0.0.1:%d@0 %bmaster - 0 0 1 connected %d-%d"
                % (ids[n], 6379 + n, b"myself," * (n == 2), *ranges[n])
                for n in range(4)
            ],
        )
        self.assertIn(b"known_nodes:4\r\ncluster_size:4", ask("CLUSTER", "INFO"))
        ask("HELLO", 3)
        self.assertEqual([one[:2] for one in ask("CLUSTER", "SLOTS")], ranges)
        self.assertEqual(
            [(x[b"slots"], x[b"nodes"][0][b"id"]) for x in ask("CLUSTER", "SHARDS")],
            [*zip(ranges, ids, strict=True)],
        )

    def test_announced(self) -> None:
        """Behind a port mapping, lists and redirects name the published ports."""
        client = GroupClient(self.alone(2, KVS_REDIS_ANNOUNCE="kvs.example:16379"), 1)
        self.assertEqual(listed(client), [["kvs.example:16379"], ["kvs.example:16380"]])
        self.assertEqual(client.ask("GET", "b"), "-MOVED 3300 kvs.example:16379")

    def test_cheap(self) -> None:
        """The siblings are asked once for all clients that ask at about one time."""
        machine = self.alone(2)
        sent = machine.ends[0, 1].deliveries
        for wait_s, calls in (0, 1), (0, 0), (PROBE_CACHE_S, 1):
            self.network.advance(wait_s)
            before = len(sent)
            listed(GroupClient(machine))
            self.assertEqual(len(sent) - before, calls)

    def test_silent_sibling(self) -> None:
        """The other machines take its place, and only the first client waits."""
        first, _ = self.cluster(2, 2, k=2)
        client = GroupClient(first)
        healthy = listed(client)
        self.assertEqual([*map(sorted, healthy)], [addresses(n, 0, 1) for n in (0, 1)])
        self.network.advance(PROBE_CACHE_S)
        silence(first, 1)
        for limit_s in (0.3, 0):
            self.assertEqual(listed(client, limit_s), [healthy[0], addresses(1, 1)])
            self.network.advance(PROBE_CACHE_S)
        silence(first, 1, silent=False)
        self.network.advance(PROBE_CACHE_S)
        self.assertEqual(listed(client), healthy)

    def test_only_machine(self) -> None:
        """Clients refuse a cluster that lacks slots, so a silent sibling stays."""
        machine = self.alone(2)
        silence(machine, 0)
        found = listed(GroupClient(machine, 1), limit_s=0.3)
        self.assertEqual(found, [addresses(0, 0), addresses(1, 0)])


class SessionTests(GroupClientsCase):
    """``KVS.SESSION`` takes and gives the same payloads as HTTP (G5)."""

    def session_of(self, machine: Machine, group: int = 0) -> bytes:
        """Return the payload of a client that has written a key of a group."""
        client = GroupClient(machine, group)
        client.ask("SET", key_in(group, len(machine.services)), 1)
        token: bytes = client.ask("KVS.SESSION")
        return token

    def test_between_machines_and_ports(self) -> None:
        """Each group takes its own part, and HTTP all of them."""
        first, second = self.cluster(2, 2, k=2)
        token = self.session_of(first, 1)
        for group in (0, 1):
            self.assertEqual(GroupClient(second, group).ask("KVS.SESSION", token), 1)
        self.assertEqual(second.get(key_in(1, 2), token.decode()).status, 200)
        payload = first.put(key_in(0, 2)).payload
        self.assertEqual(GroupClient(second).ask("KVS.SESSION", payload), 1)
        self.assertIn("not issued", GroupClient(second).ask("KVS.SESSION", "v2.x"))

    def test_other_numbers_of_groups(self) -> None:
        """A payload from before a split counts; one from after it needs a split."""
        machines = [self.machine(groups, K="1") for groups in (1, 2, 4)]
        self.network.advance(1.5)
        for fewer, more in combinations(machines, 2):
            # These machines have exchanged nothing, so the write is missing.
            token = self.session_of(fewer)
            self.assertEqual(GroupClient(more).ask("KVS.SESSION", token, limit_s=2), 0)
            refusal = GroupClient(fewer).ask("KVS.SESSION", self.session_of(more))
            self.assertRegex(refusal, "^-TRYAGAIN .* a machine that has been split")


class MessageTests(GroupClientsCase):
    """Two machines with two groups, and a subscriber at each process."""

    def setUp(self) -> None:
        super().setUp()
        self.machines = self.cluster(2, 2, k=2)
        self.listeners = [GroupClient(at, n) for at in self.machines for n in (0, 1)]
        for listener in self.listeners:
            listener.ask("SUBSCRIBE", "news")
        self.client = GroupClient(self.machines[0])

    def heard(self) -> list[list[bytes]]:
        """Return the texts that each subscriber has got since the last call."""
        self.network.advance(0.1)
        return [[text for *_, text in one.received()] for one in self.listeners]

    def test_all_hear_in_order(self) -> None:
        """
        Each subscriber gets each message once, also from transactions and scripts.
        """
        texts = [b"%d" % n for n in range(20)]
        counts = self.client.pipeline(*[["PUBLISH", "news", text] for text in texts])
        self.assertEqual(counts, [4] * 20)
        other = GroupClient(self.machines[1], 1)
        replies = other.pipeline(["MULTI"], ["PUBLISH", "news", "a"], ["EXEC"])
        self.assertEqual(replies[-1], [4])
        other.ask("EVAL", "redis.call('publish', 'news', 'b')", 0)
        self.assertEqual(self.heard(), [[*texts, b"a", b"b"]] * 4)

    def test_counts(self) -> None:
        """PUBSUB describes the subscribers of all groups, or says that it cannot."""
        self.listeners[3].ask("SUBSCRIBE", "sport")
        self.assertEqual(self.client.ask("PUBSUB", "CHANNELS"), [b"news", b"sport"])
        self.assertEqual(self.client.ask("PUBSUB", "NUMSUB", "news"), [b"news", 4])
        self.patch(channels, "LISTED_BYTES_MAX", len("news"))
        self.assertIn("too many channels", self.client.ask("PUBSUB", "CHANNELS"))

    def test_refused_message(self) -> None:
        """No group gets a message whose publisher got an error."""
        self.patch(pubsub, "QUEUE_BYTES_MAX", 0)
        replies = self.client.pipeline(*[["PUBLISH", "news", n] for n in range(3)])
        self.assertIn("TRYAGAIN", replies[2])
        self.assertEqual(self.heard(), [[b"0", b"1"]] * 4)

    def test_silent_sibling(self) -> None:
        """
        A silent group misses the messages, and only the first PUBLISH waits for it.
        """
        silence(self.machines[0], 1)
        for limit_s in (0.7, 0):
            self.assertEqual(self.client.ask("PUBLISH", "news", 1, limit_s=limit_s), 2)
        self.network.advance(CALL_S + 1)
        silence(self.machines[0], 1, silent=False)
        self.assertEqual(self.client.ask("PUBLISH", "news", 2), 4)
        self.assertEqual(self.heard(), [[b"1", b"1", b"2"], [b"2"]] * 2)

    def test_notifications(self) -> None:
        """As in Redis Cluster, a node tells only of the keys of its group."""
        for listener in self.listeners:
            listener.ask("SUBSCRIBE", "__keyevent@0__:set")
        key = key_in(0, 2)
        self.client.ask("SET", key, 1)
        self.assertEqual(self.heard(), [[key.encode()], []] * 2)


class BurstTests(GroupClientsCase):
    """Messages wait for each other on their way to another machine."""

    def test_count(self) -> None:
        """PUBLISH waits for a group that keeps answering."""
        send_batch = pubsub.PubSub._send_batch

        async def slowly(sender: pubsub.PubSub, *arguments: Any) -> object:
            await deferLater(sender._runtime.clock, 0.1)
            return await send_batch(sender, *arguments)

        self.patch(pubsub.PubSub, "_send_batch", slowly)
        self.patch(pubsub, "BATCH_BYTES_MAX", 1)
        first, second = self.cluster(2, 2, k=2)
        GroupClient(second, 1).ask("SUBSCRIBE", "c")
        senders = [GroupClient(first) for _ in range(12)]
        for sender in senders:
            sender.send(["PUBLISH", "c", "m"])
        for _ in range(200):
            self.network.advance(0.01)
        self.assertEqual([sender.received() for sender in senders], [[1]] * 12)

    def test_clogged_link(self) -> None:
        """The refusals of a connection do not prolong the wait for a silent group."""
        machine = self.alone(2)
        first, second = GroupClient(machine), GroupClient(machine)
        silence(machine, 1)
        first.send(["PUBLISH", "c", "m"])
        self.patch(connections, "UNSENT_BYTES_MAX", -1)
        for _ in range(8):
            second.ask("PUBLISH", "c", "m")
            self.network.advance(0.1)
        self.assertEqual(first.received(), [0])
