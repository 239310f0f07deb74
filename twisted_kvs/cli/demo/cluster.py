"""
``kvs demo``: a cluster of processes on loopback, in one terminal.

The user gives orders, typed or from the web page: partition the network, heal it, kill
a node, start it again.

Invariants: no node outlives the demo, however it ends.  A node that dies ends neither
the other nodes nor the demo.  The demo removes its temporary directory.
"""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any

from twisted.internet.defer import (
    Deferred,
    DeferredList,
    DeferredLock,
    ensureDeferred,
    succeed,
)
from twisted.internet.error import ReactorNotRunning
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater, react
from twisted.python.failure import Failure

from twisted_kvs.cli.terminal import own_command
from twisted_kvs.client import TwistedClient
from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.service.configuration.env_values import find_path

from .children import Child, NodePlan, Spawn, spawn_with
from .input_lines import follow_lines
from .plan import HOST, DemoPlan, can_listen, find_ports, is_default_cluster, node_plans
from .welcome import things_to_try, welcome, welcome_to_shops

READY_S = 60.0
"""
How long the demo waits for its nodes to answer; generous, for a busy machine.  A node
that exits is noticed at once.
"""
POLL_S = 0.1
STOP_S = 4.8
RESET_S = 10.0
"""A node that has not emptied itself by then is killed, and started again."""
LOG_LINES_SHOWN = 5

Echo = Callable[[str], object]
Ask = Callable[[str], Deferred[object]]
"""Probes whether the node at an address answers; fails with a ``KVSError``."""


@dataclass(eq=False, repr=False)
class Demo:
    """The running cluster of ``kvs demo``, whose nodes a user can kill or partition."""

    nodes: Sequence[NodePlan]
    _: KW_ONLY
    reactor: IReactorTime
    spawn: Spawn
    ask: Ask
    echo: Echo
    welcome: str
    """The instructions that the demo prints once all nodes answer."""
    on_cut: Callable[[Collection[int]], object] = lambda _: None
    """Called with the nodes on one side when a partition begins, and with no nodes when
    it ends."""

    def __post_init__(self) -> None:
        self._children: list[Child] = []
        self._isolated: frozenset[int] = frozenset()
        """The numbers of the nodes on one side of the partition, if there is one."""
        self._is_up = self._has_failed = self._is_stopping = False
        self._stopped: Deferred[None] = Deferred()
        self._orders = DeferredLock()

    async def run(self) -> int:
        """
        Start all nodes, print the instructions, and wait until all nodes are stopped.

        :returns: an exit status: 1 if the cluster did not come up.
        """
        self._children = [self._start(node) for node in self.nodes]
        if not await self._all_answer():
            if not self._is_stopping:
                await self.stop()
            return 1
        self._is_up = True
        self.echo(self.welcome)
        await self._stopped
        return 0

    @property
    def state(self) -> dict[str, list[int]]:
        """The numbers of the nodes that are partitioned off, and of running nodes."""
        shops = [node.number for node in self.nodes if node.shop]
        running = [child.node.number for child in self._children if child.alive]
        state = {"cut": sorted(self._isolated), "running": running}
        return state | {"shops": shops} if shops else state

    def order(self, text: str) -> Deferred[str]:
        """
        Carry out a user's order (cut, heal, kill, start), and print what it did.

        Orders run one at a time, in the order of their arrival.

        :returns: fires with the line that was printed; fails with ``BadRequest`` if the
            order is wrong.
        """

        async def execute() -> str:
            message = await self._execute(text)
            self.echo(message)
            return message

        return self._orders.run(lambda: ensureDeferred(execute()))

    def order_typed(self, text: str) -> None:
        """Carry out an order from the terminal; print the error if it is invalid."""

        def refused(failure: Failure) -> None:
            failure.trap(BadRequest)
            self.echo(failure.getErrorMessage())

        if text:
            self.order(text).addErrback(refused)

    async def _execute(self, text: str) -> str:
        if self._is_stopping or not self._is_up:
            raise BadRequest("the nodes are starting or stopping")
        numbers = {str(node.number): node.number for node in self.nodes}
        shops = {node.shop: node.number for node in self.nodes if node.shop}
        word, *names = text.split() or [""]
        if word == "cut":
            of_site = [str(node.number) for node in self.nodes if [node.site] == names]
            names = of_site or names
        chosen = {(shops | numbers).get(name, -1) for name in names}
        everyone, running = set(numbers.values()), set(self.state["running"])
        match word, sorted(chosen):
            case "cut", [_, *_] if chosen < everyone:
                self._cut_off(chosen)
                sides = _list(chosen), _list(everyone - chosen)
                return f"the network is cut between {sides[0]} and {sides[1]}"
            case "heal", []:
                self._cut_off(())
                return "the network is healed: all nodes reach each other"
            case "kill", [number] if number in running:
                child = self._children[number]
                child.kill()
                await child.gone
                return f"{child.end}; start it again with: start {number}"
            case "start", [number] if number in everyone - running:
                self._children[number] = self._start(self.nodes[number])
                return f"node {number} is starting"
            case "kill", [number] if number in everyone:
                raise BadRequest(f"node {number} is not running")
            case "start", [number] if number in everyone:
                raise BadRequest(f"node {number} is running already")
        raise BadRequest(
            f"got {text[:100]!r}, expected: cut N ..., heal, kill N or start N, with N "
            f"from 0 to {len(numbers) - 1}; Ctrl-C stops the demo"
        )

    async def reset(self) -> None:
        """Replace the only node, which has no data directory, by a new one."""
        [child] = self._children
        timer = self.reactor.callLater(RESET_S, child.kill)
        await child.reset()
        if timer.active():
            timer.cancel()
        if not child.alive:
            await self.order("start 0")

    def _start(self, node: NodePlan) -> Child:
        child = Child(node, self._report_exit)
        child.makeConnection(self.spawn(child, node))
        self._send_partition(child)
        return child

    def _cut_off(self, numbers: Iterable[int]) -> None:
        self._isolated = frozenset(numbers)
        self.on_cut(self._isolated)
        for child in self._children:
            self._send_partition(child)

    def _send_partition(self, child: Child) -> None:
        is_isolated = child.node.number in self._isolated
        child.cut_off(
            n.name for n in self.nodes if (n.number in self._isolated) != is_isolated
        )

    def stop(self) -> Deferred[None]:
        """Stop all nodes: SIGTERM, then SIGKILL after ``STOP_S``; fires when gone."""
        if self._is_stopping:
            return succeed(None)
        self._is_stopping = True
        return ensureDeferred(self._stop())

    async def _stop(self) -> None:
        self.echo("stopping ...")
        all_gone = DeferredList([child.gone for child in self._children])
        kill_timer = self.reactor.callLater(STOP_S, self._signal_all, "KILL")
        self._signal_all("TERM")
        await all_gone
        if kill_timer.active():
            kill_timer.cancel()
        self._stopped.callback(None)

    def _signal_all(self, name: str) -> None:
        for child in self._children:
            child.signal(name)

    async def _all_answer(self) -> bool:
        """Poll until all nodes answer; return False on an exit, a stop or a timeout."""
        deadline = self.reactor.seconds() + READY_S
        waiting = list(self._children)
        while waiting:
            child = waiting[0]
            if not all(each.alive for each in self._children) or self._is_stopping:
                return False
            try:
                await self.ask(child.node.name)
                waiting.pop(0)
                continue
            except KVSError as error:
                if self.reactor.seconds() > deadline:
                    self.echo(f"no answer from {child.node.name}: {error}")
                    return False
            await deferLater(self.reactor, POLL_S)
        return True

    def _report_exit(self, child: Child) -> None:
        if self._is_stopping or self._has_failed or child.is_killed:
            return
        if self._is_up:
            self.echo(f"{child.end}; start it again with: start {child.node.number}")
        else:
            # Report only the first node that fails; the others would show the same
            # error.
            self._has_failed = True
            self.echo(f"{child.end}\n{_last_lines(child.node.log)}")


def _list(numbers: Collection[int]) -> str:
    return f"node{'s' * (len(numbers) > 1)} {', '.join(map(str, sorted(numbers)))}"


def _last_lines(log: Path) -> str:
    try:
        lines = log.read_text("utf-8", "replace").splitlines()[-LOG_LINES_SHOWN:]
    except OSError as error:
        return f"  no log: {error}"
    return "\n".join(f"  {line}" for line in lines)


def run_demo(
    plan: DemoPlan,
    *,
    echo: Echo,
    is_free: Callable[[int], bool] = can_listen,
) -> int:
    """
    Run the demo until Ctrl-C.

    :returns: an exit status.
    :raises BadConfiguration: if a port is taken.
    """
    directory = plan.directory or Path(tempfile.mkdtemp(prefix="kvs-demo-"))
    directory = directory.absolute()
    try:
        directory.mkdir(parents=True, exist_ok=True)
        final_plan = find_ports(plan, is_free=is_free)
        if final_plan.port != plan.port:
            usual, new = (f"{p.port} to {p.page_port}" for p in (plan, final_plan))
            echo(f"a port from {usual} is in use: the demo takes {new}")
        is_default = is_default_cluster(final_plan, is_free=is_free)
        return _run(final_plan, directory, echo, is_default=is_default)
    finally:
        if plan.directory is None:
            shutil.rmtree(directory, ignore_errors=True)


def stop_on_signals(reactor: Any) -> None:
    """Stop the reactor at SIGINT, SIGTERM or SIGHUP, however often they arrive."""

    def stop() -> None:
        with suppress(ReactorNotRunning):
            reactor.stop()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # With nohup, or as a background job of a script, the demo goes on.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: reactor.callFromThread(stop))


def _run(plan: DemoPlan, directory: Path, echo: Echo, *, is_default: bool) -> int:
    nodes = node_plans(plan, directory)
    # Imported here because it imports Klein, which installs a reactor.
    from .port import make_site
    from .shops import start_relays

    def echo_safely(text: str) -> None:
        # The demo goes on if nothing reads its output, or its terminal is closed.
        with suppress(OSError):
            echo(text)

    # Use TLS if the nodes do: they inherit these environment variables.
    cert = os.environ.get("KVS_TLS_CERT")
    ca = find_path(os.environ.get("KVS_TLS_CA") or cert) if cert else None

    async def main(reactor: Any) -> None:
        async def ask(name: str) -> object:
            # Ignore KVS_TOKEN and KVS_CA: they may belong to another cluster.
            client = TwistedClient(name, reactor=reactor, token="", ca=ca or "")
            async with client:
                return await client.ask("GET", "/health/live")  # Needs no token.

        kvs, page_port = own_command(), plan.page_port
        if plan.shops:
            text = welcome_to_shops(nodes, page_port, kvs, ca)
        else:
            to_try = things_to_try(nodes, kvs, ca)
            text = welcome(
                nodes,
                plan.replicas,
                page_port=page_port,
                to_try=to_try,
                is_default=is_default,
            )
        demo = Demo(
            nodes,
            reactor=reactor,
            spawn=spawn_with(reactor, os.environ),
            ask=lambda name: ensureDeferred(ask(name)),
            echo=echo_safely,
            welcome=text,
            on_cut=start_relays(nodes, plan.shops, reactor, os.environ, ca),
        )
        site = make_site([n.name for n in nodes], demo, reactor=reactor, ca=ca)
        reactor.listenTCP(plan.page_port, site, interface=HOST)
        follow_lines(reactor, demo.order_typed)
        # Install the handlers after the reactor's start, which installs its own.
        reactor.callWhenRunning(stop_on_signals, reactor)
        # Make the reactor wait for all nodes to exit before it stops.
        reactor.addSystemEventTrigger("before", "shutdown", demo.stop)
        raise SystemExit(await demo.run())

    try:
        react(lambda reactor: ensureDeferred(main(reactor)))
    except SystemExit as end:
        return int(end.code or 0)
