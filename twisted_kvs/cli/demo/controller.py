"""The process of a ``RemoteDemo``: a demo that a program controls, without a page."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from difflib import get_close_matches
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
from twisted.internet.defer import DeferredLock, ensureDeferred, succeed

from twisted_kvs.core.errors import BadConfiguration, BadRequest
from twisted_kvs.service.configuration import variables

from .children import RESET, SET_BY_DEMO, NodePlan, spawn_with
from .cluster import Demo, stop_on_signals
from .input_lines import follow_lines
from .plan import HOST, DemoPlan, node_plans
from .remote import Answer, Layout, Place
from .shops import start_relays

_UNSUPPORTED = (
    *(variables.AUTH_FILE, variables.JOIN, variables.TLS),
    *(variables.TLS_CA, variables.TLS_CERT, variables.TLS_KEY),
)
"""The program asks the nodes without a token and without TLS, and knows all members."""


def node_environ(
    environ: Mapping[str, str], settings: Mapping[str, str]
) -> dict[str, str]:
    """
    Return an environment with these settings of a node, and with no others.

    The settings in ``environ`` are left out, since they may be those of a real cluster.

    :raises BadConfiguration: if a setting is unknown, or cannot be chosen.
    """
    for name in settings:
        if name in SET_BY_DEMO or name in (one.name for one in _UNSUPPORTED):
            raise BadConfiguration(f"settings: a test cannot choose {name}")
        if name not in variables.NAMES:
            like = get_close_matches(name.upper(), variables.NAMES, n=1, cutoff=0)
            raise BadConfiguration(
                f"settings: got {name!r}, expected a variable such as {like[0]}"
            )
    others = {key: text for key, text in environ.items() if not key.startswith("KVS_")}
    return others | dict(settings)


def _reserve_ports(count: int, stack: ExitStack) -> tuple[int, ...]:
    """
    Return free ports, which the system gives to no other program until the stack ends.

    A port that was only found free may be taken before its node listens, or while the
    node is killed.  So a socket stays bound to it.  That socket does not listen, and so
    ``SO_REUSEADDR`` lets the node bind the port, too.
    """
    ports = []
    for _ in range(count):
        holder = stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # BSD allows the second bind only if the addresses differ.
        holder.bind(("", 0))
        ports.append(holder.getsockname()[1])
    return tuple(sorted(ports))


def _send(answer: Answer) -> None:
    with suppress(OSError):  # The program has ended, and so does its input.
        os.write(1, msgspec.json.encode(answer) + b"\n")


def _run(plan: DemoPlan, nodes: Sequence[NodePlan], environ: Mapping[str, str]) -> None:
    """Start the nodes, and carry out orders until the input ends."""
    from twisted.internet import reactor

    any_reactor: Any = reactor
    demo = Demo(
        nodes,
        reactor=any_reactor,
        spawn=spawn_with(reactor, environ),
        # The program itself waits for the nodes.
        ask=lambda _: succeed(None),
        echo=lambda _: None,
        welcome="",
        on_cut=start_relays(nodes, plan.shops, reactor, environ, None),
    )

    async def obey(line: str) -> None:
        number, _, text = line.partition(" ")
        try:
            if text == RESET:
                await demo.reset()
            elif text != "state":
                await demo.order(text)
        except BadRequest as error:
            _send(Answer(number=int(number), error=str(error)))
        else:
            _send(Answer(number=int(number), running=demo.state["running"]))

    async def kill_all() -> None:
        # An orderly stop would wait for the peers that are cut off, and saves nothing.
        for number in demo.state["running"]:
            with suppress(BadRequest):  # It has just ended by itself.
                await demo.order(f"kill {number}")

    def begin() -> None:
        stop_on_signals(reactor)
        ensureDeferred(demo.run())
        places = [
            Place(host=HOST, port=one.port, redis_port=one.redis_port, log=str(one.log))
            for one in nodes
        ]
        _send(Answer(number=0, places=places))
        follow_lines(
            any_reactor,
            lambda line: orders.run(obey, line),
            at_end=lambda: any_reactor.callFromThread(any_reactor.stop),
        )

    orders = DeferredLock()
    any_reactor.callWhenRunning(begin)
    # After a reset in progress, which would start a killed node again.
    any_reactor.addSystemEventTrigger("before", "shutdown", orders.run, kill_all)
    any_reactor.run()


def main() -> None:
    """Run the demo that the argument describes."""
    layout = msgspec.json.decode(sys.argv[1], type=Layout)
    with ExitStack() as stack:
        try:
            environ = node_environ(os.environ, layout.settings)
            directory = stack.enter_context(TemporaryDirectory(prefix="kvs-test-"))
            ports = _reserve_ports(2 * layout.nodes, stack)
        except (BadConfiguration, OSError) as error:
            _send(Answer(number=0, error=str(error)))
            return
        plan = DemoPlan(
            nodes=layout.nodes,
            replicas=layout.replicas,
            port=ports[0],
            directory=Path(directory),
            http_ports=ports[: layout.nodes],
            redis_ports=ports[layout.nodes :],
            shops=layout.shops,
            is_in_memory=layout.is_in_memory,
        )
        _run(plan, node_plans(plan, Path(directory)), environ)


if __name__ == "__main__":
    main()
