"""Clusters that are updated node by node while clients use them (R29)."""

from __future__ import annotations

import shutil
from functools import partial

from twisted_kvs.core.formats.protocol import (
    PROTOCOL_MIN,
    PROTOCOL_VERSION,
)

from .asking import ask_redis, early_count, get, put, status, update_view
from .harness import TWISTD, NodeProcess, wait_serving, wait_until
from .updating import UpdateCase

NEXT = ("-m", "tests.process.programs.next_release", *TWISTD[2:])


class UpdateTests(UpdateCase):
    """No request fails, no answer is stale, and nothing is lost."""

    def test_large_commands(self) -> None:
        """
        Large commands work at the nodes of both releases, whichever is the primary.
        """
        names = [b"%d" % number for number in range(12_000)]
        pairs = [word for name in names for word in (name, name)]
        starts = self.start_released, self.start_current
        for first, others in starts, starts[::-1]:
            first(self.nodes[0])
            others(*self.nodes[1:])
            wait_until("all nodes are ready", self.are_ready)
            for port in list(self.redis_ports.values())[:2]:
                send = partial(ask_redis, port)
                self.assertEqual(send("MSET", *pairs[:6000]), "OK")
                self.assertEqual(send("MGET", *names[:3000]), names[:3000])
                self.assertEqual(send("ZADD", "zset", *pairs), len(names))
                self.assertEqual(send("ZRANGE", "zset", "0", "-1"), names)
                self.assertEqual(send("ZREMRANGEBYRANK", "zset", "1", "-1"), 11_999)
                self.assertEqual(send("DEL", "zset", *names[:3000]), 3001)
            for node in self.nodes:
                node.stop()
                shutil.rmtree(node.data)

    def test_with_early_answers_and_majority_keys(self) -> None:
        """
        Early answers and majority keys keep working while the primary and the voters
        run either release.
        """
        for node in self.nodes:
            node.settings["KVS_REDIS_COMMIT_MS"] = "50"
            node.settings["KVS_MAJORITY_KEYS"] = "pushed,zset"
        self.begin(self.start_released)
        with self.load.running():
            for node in self.nodes:
                self.replace(node, self.start_current)
            wait_until("all are updated", lambda: self.uses(PROTOCOL_VERSION))
        self.assert_all_well()

    def test_a_new_cluster_with_the_last_release(self) -> None:
        """
        A new cluster uses the newest protocol until a member starts with the last
        release.
        """
        *new, older = self.nodes
        self.start_current(*new)
        for node in new:
            self.assertEqual(status(node.name)["protocol"]["version"], PROTOCOL_VERSION)
        self.assertEqual(put(new[0].name, "k", "v").status, 201)
        self.start_released(older)
        wait_until("all use the older version", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")
        self.replace_disk(new[0])
        wait_until("the new disk follows", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")

    def test_a_new_node_that_was_cut_off(self) -> None:
        """
        The writes of a new node that ran alone reach the members with the last release.
        That release can then replace the node, on an empty directory.
        """
        first, *older = self.nodes
        self.begin(self.start_released)
        wait_until("the cluster is complete", lambda: self.uses(PROTOCOL_MIN))
        for node in older:
            node.stop()
        self.replace_disk(first)
        self.assertEqual(status(first.name)["protocol"]["version"], PROTOCOL_VERSION)
        self.assertEqual(put(first.name, "k", "v").status, 201)
        self.start_released(*older)
        wait_until("it falls back", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")
        first.stop()
        self.assert_release_refuses(first)
        shutil.rmtree(first.data)
        self.start_released(first)
        self.wait_for_value("v")

    def test_a_node_without_a_view_joins_the_last_release(self) -> None:
        """
        The node keeps its data, although it used the newest format and early answers
        before it joined.
        """
        *older, alone = self.nodes
        for node in older:
            node.settings["VIEW"] = ",".join(self.names[:-1])
        del alone.settings["VIEW"]
        alone.settings["KVS_REDIS_COMMIT_MS"] = "50"
        self.start_released(*self.nodes)
        self.assertEqual(put(alone.name, "k", "v").status, 201)
        alone.stop()
        self.start_current(alone)
        wait_until("it answers early", lambda: self.answers_early(alone))
        alone.stop()
        self.assert_release_refuses(alone)
        self.start_current(alone)
        wait_serving(older[0].name)
        self.assertEqual(update_view(older[0].name, "add", alone.name).status, 200)
        wait_until("all use the older version", lambda: self.uses(PROTOCOL_MIN))
        self.wait_for_value("v")

    def test_a_new_cluster_without_its_last_member(self) -> None:
        """The cluster gives early answers, and its stores have the newest format."""
        first, second, *_ = self.nodes
        for node in first, second:
            node.settings["KVS_REDIS_COMMIT_MS"] = "50"
        self.start_current(first, second)
        wait_until(
            "the primary answers early",
            lambda: any(map(self.answers_early, (first, second))),
        )
        second.stop()
        self.assert_release_refuses(second)

    def answers_early(self, node: NodeProcess) -> bool:
        """Write a key, and return whether the node has given an early answer."""
        ask_redis(self.redis_ports[node.name], "SET", "early", "v")
        return early_count(node.name) > 0

    def replace_disk(self, node: NodeProcess) -> None:
        """Start a node with today's program and an empty data directory."""
        node.stop()
        shutil.rmtree(node.data)
        self.start_current(node)

    def wait_for_value(self, value: str) -> None:
        """Wait until all nodes show this value under the key ``k``."""
        wait_until(
            "all nodes show the value",
            lambda: all(get(n, "k").fields.get("value") == value for n in self.names),
        )

    def test_to_a_release_with_a_new_message(self) -> None:
        """Nodes send a new kind of message only after the last one is updated."""
        self.begin(self.start_current)
        agreed = f"now uses protocol version {PROTOCOL_VERSION}"
        wait_until("all agree", lambda: all(agreed in n.log_text for n in self.nodes))
        with self.load.running():
            for node in self.nodes:
                self.assertNotIn("greeted by", "".join(n.log_text for n in self.nodes))
                node.command = NEXT
                self.replace(node, self.start_current)
            wait_until(
                "all nodes get the new message",
                lambda: all("greeted by" in node.log_text for node in self.nodes),
            )
        self.assert_all_well()
        for node in self.nodes:
            self.assertNotIn("rejected", node.log_text)
