"""Machines that disagree about the number of groups say so."""

from __future__ import annotations

from pathlib import Path
from typing import cast

import trustme
from twisted.internet.defer import ensureDeferred
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher

from tests.support.certificates import write_certificate
from tests.support.groups.machines import PORT, Collector, Machine, MachinesCase
from tests.support.groups.requests import samples_of
from twisted_kvs.core.causality import Name
from twisted_kvs.peers.sockets.certificates import Certificates, TlsFiles
from twisted_kvs.service.group_counts import ASK_INTERVAL_S, ASK_TIMEOUT_S, PublicPorts

ONE, OTHER = "10.0.0.1:7000", "10.0.0.2:7000"
VIEW = f"{ONE},{OTHER}"
NOTICED_S = 8


def problem(name: str, theirs: int, mine: int) -> str:
    """Return what a machine says of another one."""
    return f"{name} has KVS_GROUPS={theirs}, but this machine has KVS_GROUPS={mine}"


def others_of(machine: Machine) -> object:
    """Return the machines with another number of groups, by the status."""
    return machine.ask("GET", "/kvs/status").fields["other_group_counts"]


class DisagreementTests(MachinesCase):
    """Two machines with different numbers."""

    def setUp(self) -> None:
        super().setUp()
        self.log: list[str] = []

        def observe(event: LogEvent) -> None:
            self.log.append(formatEvent(event))

        observer = cast(ILogObserver, observe)
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)

    def test_both_say_so(self) -> None:
        """Log, status and metrics name it on both sides, until the numbers agree."""
        one, other = (self.machine(groups, VIEW=VIEW, K="2") for groups in (1, 2))
        self.network.advance(NOTICED_S)
        self.assertEqual([others_of(one), others_of(other)], [{OTHER: 2}, {ONE: 1}])
        for machine, said in (one, problem(OTHER, 2, 1)), (other, problem(ONE, 1, 2)):
            self.assertTrue(any(line.startswith(said) for line in self.log), self.log)
            self.assertEqual(
                {*samples_of(machine, "kvs_group_count_mismatches").values()}, {1}
            )
        one.stop()
        self.machine(2, one.host, VIEW=VIEW, K="2")
        self.network.advance(NOTICED_S)
        self.assertEqual(others_of(other), {})

    def test_two_with_groups(self) -> None:
        """
        Two machines notice their different numbers of groups, although their groups
        reach each other's ports.
        """
        one, other = (self.machine(groups, VIEW=VIEW, K="2") for groups in (2, 4))
        self.network.advance(NOTICED_S)
        self.assertEqual([others_of(one), others_of(other)], [{OTHER: 4}, {ONE: 2}])

    def test_adding(self) -> None:
        """The refusal of ``update_view`` names both numbers; nothing is changed."""
        machines = {groups: self.machine(groups) for groups in (1, 2, 4)}
        for mine, theirs in (1, 2), (2, 1), (2, 4), (4, 2):
            asked, name = machines[mine], machines[theirs].name
            reply = asked.ask(
                "PUT", "/kv-store/update_view?type=add", {"ip_port": name}
            )
            self.assertEqual(reply.status, 400)
            self.assertIn(problem(name, theirs, mine), reply.fields["msg"])
            self.assertEqual(
                asked.ask("GET", "/kvs/status").fields["view"], [asked.name]
            )

    def test_adding_the_port_of_a_group(self) -> None:
        """The refusal says which port to name."""
        asked, new = self.machine(2), self.machine(2)
        path = "/kv-store/update_view?type=add"
        reply = asked.ask("PUT", path, {"ip_port": f"{new.host}:{PORT + 1}"})
        self.assertEqual(reply.status, 400)
        self.assertIn("name the IPPORT of its machine", reply.fields["msg"])

    def test_adding_nothing(self) -> None:
        """If no machine answers, the refusal says that."""
        path = "/kv-store/update_view?type=add"
        reply = self.machine(2).ask("PUT", path, {"ip_port": OTHER})
        self.assertIn("no node answers there", reply.fields["msg"])

    def test_joining(self) -> None:
        """A machine with ``KVS_JOIN`` names the numbers, and not the secret."""
        for mine, theirs in (1, 2), (2, 1):
            seed = self.machine(theirs)
            joining = self.machine(mine, KVS_JOIN=seed.name)
            self.network.advance(NOTICED_S)
            said = joining.ask("GET", "/health/ready").fields["msg"]
            self.assertIn(problem(seed.name, theirs, mine), said)
            self.assertNotIn("secret", said)

    def test_who_is_asked(self) -> None:
        """Only a silent member is asked, and rarely."""
        one, other = self.cluster(2, 2, k=2)

        def count_questions(seconds: float) -> int:
            before = len(self.network.connections)
            self.network.advance(seconds)
            made = self.network.connections[before:]
            return sum(near.getPeer().port == PORT for near, _ in made)

        self.assertEqual(count_questions(NOTICED_S), 0)
        other.stop()
        self.network.listen(other.host, PORT, Factory.forProtocol(Collector))
        # Once by each process.
        self.assertEqual(count_questions(ASK_INTERVAL_S), 2)
        self.assertEqual(others_of(one), {})
        one.ask("PUT", "/kv-store/update_view?type=remove", {"ip_port": OTHER})
        self.assertEqual(count_questions(ASK_INTERVAL_S), 0)
        self.assertFalse(
            any(
                near.connected
                for near, _ in self.network.connections
                if near.getPeer().port == PORT
            )
        )


class QuestionTests(MachinesCase):
    """The question at a public port."""

    def count_at(self, name: str, certificates: Certificates | None = None) -> object:
        """Return the number of groups that a port gives."""
        asked = ensureDeferred(PublicPorts(self.network, certificates).ask(Name(name)))
        self.network.advance(ASK_TIMEOUT_S)
        return self.successResultOf(asked)

    def test_other_programs(self) -> None:
        """
        A program that is not a node yields no number, even if its answer never ends.
        """
        for answer in b"HTTP/1.0 200 OK\r\n\r\nhello", b"\xff" * 100_000:

            class Other(Protocol):
                def dataReceived(self, data: bytes, answer: bytes = answer) -> None:
                    assert self.transport is not None
                    self.transport.write(answer)
                    if answer.startswith(b"HTTP"):
                        self.transport.loseConnection()

            self.network.listen("10.0.0.1", PORT, Factory.forProtocol(Other))
            self.assertIsNone(self.count_at(ONE))

    def test_tls(self) -> None:
        """
        A node asks for the number over TLS, and in plain text only if TLS is optional.
        """
        directory = Path(self.mktemp())
        directory.mkdir()
        files = write_certificate(directory, trustme.CA())
        secured, plain = self.machine(2, **files), self.machine(4)
        for required in True, False:
            certificates = Certificates(
                TlsFiles(
                    certificate=files["KVS_TLS_CERT"],
                    key=files["KVS_TLS_KEY"],
                    authorities=files["KVS_TLS_CA"],
                    required=required,
                )
            )
            self.assertEqual(self.count_at(secured.name, certificates), 2)
            self.assertEqual(
                self.count_at(plain.name, certificates), None if required else 4
            )
