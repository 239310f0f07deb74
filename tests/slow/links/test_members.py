"""Shops follow the members of head office, and no removal strands one."""

from __future__ import annotations

import shlex
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from tests.support.cli.machines import CommandsCase
from tests.support.groups.machines import PORT, Machine
from tests.support.links.chain import RULES, Chain
from tests.support.links.import_cases import ImportCase
from tests.support.links.route_cases import NEW, OLD, RouteCase
from tests.support.links.shops import content, pass_wall_time, token_of
from tests.support.links.status_cases import new_report
from twisted_kvs.cli.admin import stranded_shops
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.reports import Addresses, Route
from twisted_kvs.links.fleet.shops import STORED
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.wire import Wire

FIRST, SECOND, THIRD = "10.0.0.1", "10.0.0.2", "10.0.0.3"
UNPROVEN = f"{STORED}, but does not use all of them (http://x: connection refused)"


class LearningTests(RouteCase, ImportCase):
    """A real shop has a file with the first of two members."""

    def begin_with(self, *hosts: str, **more: Any) -> None:
        self.wire = Wire(in_file=Route(tuple(map(self.url, [OLD, *hosts]))))
        self.start(wire=self.wire, office_nodes=2, **more)
        self.wire.hosts |= dict.fromkeys([FIRST, SECOND, NEW], self.office)

    def dialled(self) -> set[str]:
        known = self.after(40).addresses
        return (
            {url.split("/")[2].split(":")[0] for url in known.dialled}
            if known
            else set()
        )

    def test_shop_learns_a_member(self) -> None:
        """It keeps its other address, and does not differ after a restore."""
        self.begin_with(FIRST)
        self.assertEqual(self.dialled(), {OLD, FIRST, SECOND})
        self.wire.hosts |= {OLD: None, FIRST: None}
        self.restart_shop()
        self.assert_order_arrives(SECOND)
        self.office.restore()
        self.assertEqual(self.after(30).setup, "latest")

    def test_other_name(self) -> None:
        self.begin_with()
        self.assertEqual(self.dialled(), {OLD})
        self.assertEqual({one.host for one in self.wire.requests}, {OLD})

    def test_member_behind_a_firewall(self) -> None:
        """The shop has heard of it, but is not known to have it."""
        self.begin_with(FIRST)
        self.wire.hosts[SECOND] = None
        self.assertEqual(self.dialled(), {OLD, FIRST})
        self.assertIn(SECOND, self.after(0).setup_reason)

    def test_member_that_the_operator_leaves_out(self) -> None:
        self.begin_with(FIRST)
        self.assertEqual(self.announce(FIRST).setup, "latest")
        self.assertEqual(self.dialled(), {FIRST})

    def test_edited_file(self) -> None:
        """The shop does not return to the members."""
        self.begin_with(FIRST)
        self.advance(40)
        self.wire.in_file = Route((self.url(NEW),))
        self.restart_shop()
        self.assertEqual(self.dialled(), {NEW})

    def test_keeping_the_shops_addresses(self) -> None:
        """A restored head office does not send the shop back to the members."""
        self.begin_with(FIRST)
        self.announce(NEW)
        self.office.restore()
        self.assertEqual(self.after(30).setup, "differs")
        self.chain.set(keep="shop")
        self.assertEqual(self.dialled(), {NEW})

    def assert_follows_after_a_restore(self) -> None:
        """Remove the first member, and restore a backup on the second and a third."""
        self.assertLessEqual({FIRST, SECOND}, self.dialled())
        backup = self.export()
        first, second = self.office.names
        self.wait(self.chain.machines.nodes[second].update_view("remove", first))
        self.wire.hosts |= {FIRST: None, THIRD: self.office}
        self.assertNotIn(FIRST, self.dialled())
        self.office.kill(keep_disk=False)
        settings, third = self.chain.machines.own_settings, Name(f"{THIRD}:8080")
        self.office.names[:], settings[third] = [second, third], settings[second]
        self.office.start()
        self.advance(10)
        self.load(backup)
        self.assertEqual(self.dialled() - {OLD}, {SECOND, THIRD})
        self.assertEqual(self.after(0).setup, "latest")

    def test_restore_after_the_member_of_the_file_has_gone(self) -> None:
        self.begin_with(FIRST)
        self.assert_follows_after_a_restore()

    def test_restore_after_a_named_member_has_gone(self) -> None:
        self.begin_with()
        self.announce(FIRST, SECOND)
        self.assert_follows_after_a_restore()

    def test_correct_change_is_never_refused(self) -> None:
        self.begin_with()
        self.chain.set(office=[*map(self.url, (NEW, FIRST, SECOND))])
        setups = [self.after(0.25).setup for _ in range(60)]
        self.assertEqual(({*setups}, setups[-1]), ({"pending", "latest"}, "latest"))


class CheckTests(RouteCase):
    """``update_view`` reaches the last of three members, which no shop has dialled."""

    def begin_with(self, k: int) -> None:
        self.wire = Wire(in_file=Route((self.url(FIRST),)))
        self.chain = chain = Chain(wire=self.wire, office_nodes=3, k=k)
        self.addCleanup(chain.close)
        self.office, self.advance = chain.office, chain.advance
        self.first, _, self.last = (chain.machines.nodes[n] for n in self.office.names)

    def connect(self) -> None:
        self.wire.hosts[FIRST] = End(self.chain.machines, self.office.names[:1])
        self.advance(15)

    def refusal(self) -> str:
        """Return why the first member must stay; check the time for the rest."""
        began, links, why = self.last.runtime.now(), self.office.links(self.last), ""
        try:
            self.wait(links.check_removal(self.first.me))
        except BadRequest as error:
            why = str(error)
        self.assertLess(self.last.runtime.now() - began, 1 - Settings().probe_s)
        return why

    def silence_first(self) -> None:
        process = self.chain.machines.process(self.first)
        assert process is not None
        self.chain.machines.pause(process)

    def test_at_a_proxy(self) -> None:
        self.begin_with(k=2)
        self.connect()
        self.assertIn(" of shop7;", self.refusal())

    def test_silent_primary(self) -> None:
        self.begin_with(k=3)
        self.connect()
        self.silence_first()
        self.assertIn(" of shop7;", self.refusal())

    def test_without_links(self) -> None:
        """A proxy that reaches no replica does not refuse."""
        self.begin_with(k=1)
        self.chain.cut_line()
        self.advance(5)
        self.silence_first()
        self.assertEqual(self.refusal(), "")


class RemovalTests(CommandsCase):
    """Head office has three members, and its shops only report."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        self.first, self.second, self.third = self.members = self.cluster(3, 1, 3)
        self.urls = [f"http://{one.name}" for one in self.members]

    def printed(self, line: str, status: int = 0) -> str:
        return self.kvs(self.third, *shlex.split(line), status=status).output

    def report(
        self,
        name: str,
        at: Machine,
        headers: dict[str, str] | None = None,
        **fields: Any,
    ) -> Any:
        """Let a shop report, by default without addresses; return its setup, if any."""
        body = gzip_messages.encode(replace(new_report(), **fields))
        token = token_of(replace(RULES, name=name))
        fields = {"Authorization": f"Bearer {token}", "Content-Length": len(body)}
        fields |= {"Host": at.name, "Connection": "close", **(headers or {})}
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        client = at.connect(PORT)
        client.transport.write(f"POST /v1/link HTTP/1.1\r\n{lines}\r\n".encode() + body)
        self.network.advance(1)
        return content(client.reply).get("setup")

    def assert_refused(self, member: Machine, shops: str) -> None:
        said = self.printed(f"remove {member.name}", 2)
        self.assertRegex(said, f"was not removed.* of {shops};.*--force")
        path, body = "/kv-store/update_view?type=remove", {"ip_port": member.name}
        reply = self.third.ask("PUT", path, body)
        self.assertEqual(reply.status, 400)
        self.assertIn(f" of {shops};", reply.fields["msg"])

    def test_only_the_stranded_shop_is_named(self) -> None:
        self.report("a", self.first, addresses=Addresses(tuple(self.urls[:1])))
        self.report("b", self.first, addresses=Addresses(tuple(self.urls[:2])))
        self.assertIn(
            f"it dials: {', '.join(self.urls[:2])}\n", self.printed("link ls b")
        )
        self.assert_refused(self.first, "a")
        self.printed(f"remove {self.second.name}")
        self.assert_refused(self.first, "a, b")
        self.printed(f"remove {self.first.name} --force")

    def test_other_member_is_dead(self) -> None:
        self.report("a", self.first, addresses=Addresses(tuple(self.urls[:2])))
        self.second.stop()
        self.network.advance(10)
        self.assert_refused(self.first, "a")

    def test_shop_has_missed_a_member(self) -> None:
        self.report("a", self.first, addresses=Addresses(tuple(self.urls[:2])))
        self.report("b", self.first, addresses=Addresses(tuple(self.urls)))
        self.assertRegex(
            self.printed("link ls --outdated"), r"^NAME.*\na .*pending.*\n\n"
        )

    def test_command_waits_for_a_connected_shop(self) -> None:
        self.report("a", self.first, addresses=Addresses(tuple(self.urls[:1])))
        learned = Addresses(tuple(self.urls[:1]), tuple(self.urls))
        body = gzip_messages.encode(replace(new_report(), addresses=learned))
        header = f"Bearer {token_of(replace(RULES, name='a'))}"
        send = self.first.send
        self.network.callLater(30, send, "POST", "/v1/link", body, Authorization=header)
        self.assertIn("another member: a\n", self.printed(f"remove {self.first.name}"))

    def test_shop_of_0_9_0(self) -> None:
        """It counts as having the members only when it has proved them."""
        setup = self.report("a", self.first)
        self.assertCountEqual(setup["route"]["office"], self.urls)
        self.assertIn(f"at least: {self.urls[0]}\n", self.printed("link ls a"))
        self.report("a", self.first, setup_id=setup["id"], obstacle=UNPROVEN)
        self.assert_refused(self.first, "a")
        self.assertIsNone(self.report("a", self.first, setup_id=setup["id"]))
        self.assertIsNone(self.report("a", self.second, setup_id=setup["id"]))
        self.printed(f"remove {self.first.name}")
        later = self.report("a", self.second, setup_id=setup["id"])
        self.assertCountEqual(later["route"]["office"], self.urls[1:])
        self.printed(f"remove {self.second.name}")

    def test_shop_of_0_9_0_behind_a_balancer(self) -> None:
        """It is told nothing, and the command names the address to check."""
        self.assertIsNone(self.report("a", self.first, {"Host": "balancer:8080"}))
        self.assertIsNone(self.report("b", self.first, {"X-Forwarded-For": "10.9.9.9"}))
        said = self.printed(f"remove {self.first.name}")
        self.assertRegex(said, "a, b: .*http://balancer:8080 must lead to another")

    def test_name_of_a_member(self) -> None:
        """The command refuses until that name also leads to another member."""
        in_dns = {"office.test": [self.first.host]}

        def look_up(host: str, *_: object, **__: object) -> list[object]:
            return [(0, 0, 0, "", (one, 0)) for one in in_dns.get(host, [host])]

        dns = SimpleNamespace(getaddrinfo=look_up, SOCK_STREAM=1)
        self.patch(stranded_shops, "socket", dns)
        known = Addresses((f"http://office.test:{PORT}",))
        self.report("a", self.first, addresses=known)
        self.assertIn(" of a;", self.printed(f"remove {self.first.name}", 2))
        in_dns["office.test"].append(self.second.host)
        self.printed(f"remove {self.first.name}")

    def test_unknown_addresses(self) -> None:
        """As after a restore, a shop is known that has not reported."""
        self.report("a", self.first, addresses=Addresses(tuple(self.urls)))
        body = gzip_messages.encode({"call": "none"})
        header = f"Bearer {token_of(replace(RULES, name='b'))}"
        self.first.ask("POST", "/v1/link", body, Authorization=header)
        self.network.advance(1)
        self.assert_refused(self.first, "b")
        self.printed("link rm b")
        self.printed(f"remove {self.first.name}")
