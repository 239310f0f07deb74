"""Answers to writes that are stored in one commit."""

from __future__ import annotations

from tests.support.requests.write.change_case import PUT, ChangeCase, header
from twisted_kvs.core.causality import both_actors
from twisted_kvs.core.messages.requests import Write


class AcksTests(ChangeCase):
    """``KVS-Acks`` of writes that have two actors (R13)."""

    def test_each_write_counts_the_copies_of_its_own(self) -> None:
        """A replica can confirm one write of a commit while it lacks the other."""
        elsewhere = self.client()
        self.simulation.injector.partition(0b0010)
        elsewhere.put(self.names[1], "elsewhere", "1")
        self.simulation.injector.partition(0b0001)
        self.ask(0, PUT, Write("k", b"1"), token=elsewhere.token)
        self.cluster.advance(1)
        # No other replica has that write when the next ones are pushed.
        self.simulation.injector.heal()
        self.simulation.injector.partition(0b0010)
        for name in self.names:
            self.node(0).members.answered(name)
        named = self.send(0, PUT, Write("k", b"2"), token=elsewhere.token)
        other = self.send(0, PUT, Write("other", b"2"))
        answers = [self.cluster.wait(sent) for sent in (named, other)]
        actors = [
            str(header(answer, "KVS-Dot")).rpartition(":")[0] for answer in answers
        ]
        self.assertEqual(tuple(actors[::-1]), both_actors(self.node(0).replica.actor))
        acks = [header(answer, "KVS-Acks") for answer in answers]
        self.assertEqual(acks, ["1/3", "2/3"])
