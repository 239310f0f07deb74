"""
A shop and its head office: simulated clusters of real nodes, with a line between them.

The line carries the real bodies of ``POST /v1/link``, so tokens' rules and the encoding
are tested, too.  Only treq and the HTTP port are left out.

With a ``Wire``, nothing is left out: the link's service dials head office's HTTP port
over a line with a speed, behind a proxy::

    self.start(wire=Wire.of(kbit_per_s=64, request_bytes_max=2**20))
    self.chain.cut_repeatedly(up_s=20, down_s=2)
    sent = self.chain.wire.up.carried
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any
from weakref import WeakKeyDictionary

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.trial.unittest import FailTest, SynchronousTestCase

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import KVSError, PeerUnreachable, error_of
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.core.messages.link_changes import ChangedLinks, LinkChange
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.ends import ANSWERS, RequestTooLarge
from twisted_kvs.links.calls.mirrors import Follow, Page
from twisted_kvs.links.calls.reports import Choice
from twisted_kvs.links.ends.feeds import ReadAhead
from twisted_kvs.links.ends.local import LocalEnd
from twisted_kvs.links.ends.setups import ShopMemory
from twisted_kvs.links.ends.store import LinkStore, shielded
from twisted_kvs.links.fleet.allowance import Allowance
from twisted_kvs.links.fleet.follower import Follower
from twisted_kvs.links.shop.link import Link
from twisted_kvs.links.shop.service import world_of
from twisted_kvs.links.status import LinkStatus
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.ends import End, cooperating
from twisted_kvs.simulation.world.wire import Wire
from twisted_kvs.simulation.world.wired_line import REPORT_S, Branch, without_spinning
from twisted_kvs.web.link_api import Resume

from .fixed_route import FixedRoute

RULES = LinkRules(
    "shop7", pull=("price:",), push=("sale:",), send=("orders",), receive=("jobs",)
)
HTTP_BYTES = 600
"""About the size of a request's headers, with its access token."""


class _Machines(SimulatedCluster):
    """The nodes of both ends, each with the settings of its end."""

    def advance(
        self, seconds: float, *, until: Callable[[], bool] = lambda: False
    ) -> bool:
        with cooperating(self.clock):
            return super().advance(seconds, until=until)


class Cluster(End):
    """One end, whose nodes a test starts and kills."""

    def __init__(self, machines: _Machines, names: list[Name]) -> None:
        super().__init__(machines, names)
        self.start()

    def start(self, *names: Name) -> None:
        """Start some nodes, or all, unless they run."""
        stopped = [n for n in names or self.names if n not in self.machines.nodes]
        self.machines.start(stopped, view=self.names)

    def kill(self, *nodes: Node, keep_disk: bool = True) -> None:
        """Kill some nodes, or all."""
        for node in nodes or self.nodes():
            self.machines.kill(node.me, keep_disk=keep_disk)

    def configure(self, **changes: Any) -> None:
        """Change the settings with which the nodes start from now on."""
        settings = self.machines.own_settings
        settings.update({n: replace(settings[n], **changes) for n in self.names})

    def snapshot(self) -> dict[Name, SimulatedDisk]:
        """Return a copy of each disk."""
        return {name: self.machines.disks[name].copied() for name in self.names}

    def restore(self, disks: dict[Name, SimulatedDisk] | None = None) -> None:
        """Replace all machines: by empty ones, or by ones with these disks."""
        self.start()
        self.kill(keep_disk=False)
        self.machines.disks.update(disks or {})
        self.start()


@dataclass(eq=False)
class Line:
    """Head office, as the link of one node reaches it."""

    chain: Chain
    node: Node
    """The shop's node."""
    calls: list[Call[Any]] = field(default_factory=list)
    bytes_down: int = 0

    def _check(self, office: Node) -> None:
        chain = self.chain
        if chain.is_cut(self.node) or chain.machines.process(office) is None:
            raise PeerUnreachable("the line is down")

    async def _travel(self, office: Node) -> None:
        await deferLater(self.node.runtime.clock, self.chain.delay_s)
        self._check(office)

    async def _send(self, call: Call[Any]) -> tuple[Node, Any]:
        chain = self.chain
        if not (nodes := chain.office.nodes()):
            raise PeerUnreachable("head office is down")
        office = nodes[chain.dials % len(nodes)]
        await self._travel(office)
        body = gzip_messages.encode(call)
        chain.wire.up.carried += len(body) + HTTP_BYTES
        if len(body) > chain.wire.request_bytes_max:
            raise RequestTooLarge(f"a proxy refuses a request of {len(body)} bytes")
        self.calls.append(call)
        header = f"Bearer {chain.token.encode(NO_SECRET)}".encode()

        def arrive() -> Deferred[Any]:
            if chain.machines.process(office) is None:
                raise PeerUnreachable("head office is down")
            links = chain.office.links(office)
            return ensureDeferred(links.answer_shop(header, body))

        late_s = chain.loses(call)
        if late_s is not None:
            late = deferLater(chain.machines.clock, late_s, arrive)
            chain.late.add(late)
            late.addCallbacks(_discard, lambda failure: failure.trap(KVSError))
            late.addErrback(chain.failed).addBoth(lambda _: chain.late.remove(late))
            await deferLater(self.node.runtime.clock, 0.05)
            raise PeerUnreachable("the answer is lost")
        answer = await self._wait(office, arrive())
        return office, answer

    async def _wait(self, office: Node, work: Any) -> Any:
        """Await the work of a node, which never ends if that is killed."""
        ended: list[Any] = []
        shielded(work).addBoth(ended.append)
        while not ended:
            await self._travel(office)
        self._check(office)
        if isinstance(ended[0], Failure):
            ended[0].raiseException()
        return ended[0]

    def _text(self, frame: bytes) -> bytes:
        self.bytes_down += len(frame)
        self.chain.wire.down.carried += len(frame)
        [text] = gzip_messages.Splitter().feed(frame)
        if text.startswith(b'{"code":'):
            refusal = gzip_messages.decode(text, gzip_messages.Refusal)
            raise error_of(refusal.code)(refusal.msg)
        return text

    async def ask(self, call: Call[Any]) -> Any:
        _, answer = await self._send(call)
        return gzip_messages.decode(self._text(answer.body), ANSWERS[type(call)])

    async def follow(self, call: Follow) -> ReadAhead:
        office, stream = await self._send(call)

        async def read() -> Page:
            ended: Deferred[Any] = shielded(stream.pieces.next())
            self.chain.streams[ended] = self.node, office
            try:
                frame = await ended
            finally:
                del self.chain.streams[ended]
            await self._travel(office)
            if frame is None:
                raise PeerUnreachable("head office has ended the answer")
            page: Page = gzip_messages.decode(self._text(frame), Page)
            return page

        return ReadAhead(read, stream.pieces.close, self.node.runtime.clock)


def _discard(answer: Any) -> None:
    if hasattr(answer, "pieces"):
        answer.pieces.close()


class Chain(Branch):
    """A shop and its head office.  The link runs at each primary of the shop."""

    shop: Cluster
    office: Cluster
    machines: _Machines

    def __init__(
        self,
        rules: LinkRules = RULES,
        *,
        shop_nodes: int = 1,
        office_nodes: int = 1,
        shop: Settings | None = None,
        office: Settings | None = None,
        k: int = 3,
        seed: int = 0,
        wire: Wire | None = None,
        allow: tuple[str, ...] | None = (),
    ) -> None:
        self._is_wired = wire is not None
        """If not, ``wire`` only counts bytes and limits a request's size."""
        machines = _Machines(seed, k=k)
        shops = [Name(f"10.0.1.{n + 1}:8080") for n in range(shop_nodes)]
        offices = [Name(f"10.0.0.{n + 1}:8080") for n in range(office_nodes)]
        machines.own_settings = {
            **dict.fromkeys(shops, replace(shop or Settings(), link=rules)),
            **dict.fromkeys(offices, office or Settings()),
        }
        self.on_step: Callable[[], None] = lambda: None
        self.streams: dict[Deferred[Any], tuple[Node, Node]] = {}
        self.lines: dict[Node, Line] = {}
        """With a wire, ``wired_lines`` take their place."""
        self._loops: dict[Node, list[Deferred[None]]] = {}
        machines.ends = lambda process, _: self.stop_link(process.node)
        machines.after_step = self.on_time_step
        ends = Cluster(machines, shops), Cluster(machines, offices)
        token = LinkToken.issue(rules, days=90, now=1.0)
        super().__init__(*ends, rules, token, allow, wire or Wire())
        self.advance = machines.advance

    def start_twin(self) -> Cluster:
        """Start another shop with the same file, on the same line."""
        name, settings = (
            Name(f"10.0.2.{len(self.shops)}:8080"),
            self.machines.own_settings,
        )
        settings[name] = settings[self.shop.names[0]]
        self.shops.append(twin := Cluster(self.machines, [name]))
        return twin

    def start_test_node(self) -> Cluster:
        """Start another cluster, of one empty node; see ``Wire.hosts``."""
        settings = self.machines.own_settings
        name = Name(f"10.0.3.{len(settings)}:8080")
        settings[name] = settings[self.office.names[0]]
        return Cluster(self.machines, [name])

    def on_time_step(self) -> None:
        for ended, (shop, office) in [*self.streams.items()]:
            is_broken = self.is_cut(shop) or self.machines.process(office) is None
            if is_broken and not ended.called:
                _break(ended)
        super().on_time_step()
        self.on_step()

    def _start_link(self, node: Node) -> None:
        async def keep_token(token: str) -> None:
            raise AssertionError("without an auth file, no token is renewed")

        if self._is_wired:
            super()._start_link(node)
            return
        self.running.add(node)
        self.lines[node] = line = Line(self, node)
        shop = LocalEnd(LinkStore(node), "", WeakKeyDictionary())
        world = world_of(node)
        world = world._replace(now=without_spinning(world.now, self.shop))
        loops = self._loops[node] = []

        def spawn(loop: Any) -> Deferred[None]:
            loops.append(running := ensureDeferred(loop).addErrback(self.failed))
            return running

        follower = Follower(Allowance(self.rules, self.allow), ShopMemory(shop.store))
        link = Link(
            follower,
            shop,
            line,
            FixedRoute(),
            world,
            spawn,
            keep_token,
            lambda _: None,
            REPORT_S,
            offset=shop.offset,
        )
        spawn(link.run())

    def failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            # Only a failed check may count as catching a mutation.
            kind = FailTest if failure.check(FailTest) else RuntimeError
            self.machines.errors.append(kind(failure.getTraceback()))

    def _stop_link(self, node: Node) -> None:
        if self._is_wired:
            super()._stop_link(node)
        for loop in self._loops.pop(node, ()):
            loop.cancel()

    def reach(
        self, state: str, *, end: Cluster | None = None, limit_s: float = 30
    ) -> LinkStatus:
        """Let time pass until the link has a state, and no rule is behind."""
        for _ in range(int(limit_s)):
            self.advance(1)
            found = self.status(end)
            states = {one.state for one in found.rules} if found else set()
            if found and found.state == state and states <= {state, "live"}:
                return found
        raise FailTest(f"the link is not {state}: {found}")

    def set(self, **fields: Any) -> ChangedLinks:
        """Change the link as ``kvs link set --all`` does; see ``LinkChange``."""
        changing = self.office.links().change(LinkChange(all=True, **fields))
        return self.machines.wait(ensureDeferred(changing), limit_s=30)

    def resume(self, choice: Choice, *, end: Cluster | None = None) -> None:
        """Choose for all holds, as ``kvs link resume`` does."""
        found = self.reach("held", end=end)
        holds = {found.name: [one.hold.id for one in found.rules if one.hold]}
        resuming = (end or self.shop).links().resume(Resume(holds, choice))
        self.machines.wait(ensureDeferred(resuming), limit_s=5)


def _break(stream: Deferred[Any]) -> None:
    # The page may still come, even while the link handles the error.
    stream._suppressAlreadyCalled = True
    stream.errback(PeerUnreachable("the line is down"))


class ChainCase(SynchronousTestCase):
    """Tests with one chain."""

    def start(self, rules: LinkRules = RULES, **more: Any) -> None:
        """Start a chain, and wait until its link is live."""
        self.chain = chain = Chain(rules, **more)
        self.shop, self.office, self.advance = chain.shop, chain.office, chain.advance
        self.addCleanup(chain.close)
        chain.reach("live")

    def assert_mirrored(self) -> None:
        """Check that both mirrors of ``RULES`` are equal to their sources."""
        self.assertEqual(self.shop.contents("price:"), self.office.contents("price:"))
        pushed = self.office.contents("shop7:sale:")
        self.assertEqual(pushed, self.shop.contents("sale:"))
