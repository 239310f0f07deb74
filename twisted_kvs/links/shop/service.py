"""
The Twisted service that runs the link of a shop while its node is the primary.

Two nodes may run it for a while, as in a partition.  Each write of a link requires that
its rule's progress record is unchanged, so the slower node's write fails.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from twisted.application.internet import TimerService
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from twisted_kvs.core.errors import KVSError
from twisted_kvs.links.calls.reports import RuleStatus
from twisted_kvs.links.ends.local import LocalEnd
from twisted_kvs.links.ends.reports import LinkReports
from twisted_kvs.links.ends.sealed import SealedStore
from twisted_kvs.links.ends.setups import ShopMemory
from twisted_kvs.links.ends.store import LinkStore, record_key, shielded
from twisted_kvs.links.fleet.allowance import Allowance
from twisted_kvs.links.fleet.follower import Follower
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.links.status import StoredReport
from twisted_kvs.node_api import NodeApi
from twisted_kvs.service.configuration.link_proxy import LinkProxy

from .dialling.remote_office import RemoteOffice
from .link import Link
from .router import ProvingRouter
from .transfer import World

POLL_S = 0.25
RESTART_S = 5.0
"""The pause after an internal error."""
_REASONS_MAX = 1000


def world_of(node: NodeApi) -> World:
    """Return the clocks and the random generator of a node."""
    runtime = node.runtime
    sleep = partial(deferLater, runtime.clock)
    return World(runtime.now, lambda: runtime.wall_us() / 1e6, sleep, runtime.rng)


class LinkService(TimerService):
    """Starts the link when this node becomes the primary, and stops it afterwards."""

    _log = Logger()

    def __init__(
        self,
        node: NodeApi,
        file: LinkFile,
        is_draining: Callable[[], bool],
        proxy: LinkProxy | None = None,
    ) -> None:
        super().__init__(POLL_S, self._start_or_stop)
        self.clock = node.runtime.clock
        self._node, self._file, self._is_draining = node, file, is_draining
        self._store, self._proxy = LinkStore(node), proxy
        self._office: RemoteOffice | None = None
        self._loops: list[Deferred[None]] = []
        self._next_start = 0.0
        self._last_reason = ""
        self._logged_reasons: set[str] = set()
        """The reasons logged during this outage; each address has its own reason."""
        self._sealed = SealedStore(self._store, file.token)

    def stopService(self) -> Any:
        self._stop()
        return super().stopService()

    def _start_or_stop(self) -> None:
        node = self._node
        if not node.primary_order.is_primary or node.obstacle(
            draining=self._is_draining()
        ):
            self._stop()
        elif self._office is None and node.runtime.now() >= self._next_start:
            self._office = RemoteOffice(
                self._file,
                self.clock,
                node.runtime.rng,
                proxy=self._proxy,
            )
            self._run(self._start(self._office))

    def _run(self, loop: Coroutine[Any, Any, None]) -> Deferred[None]:
        running = ensureDeferred(loop)  # It may call this method before it waits.
        self._loops = [*(one for one in self._loops if not one.called), running]
        return running.addErrback(self._restart_after)

    async def _start(self, office: RemoteOffice) -> None:
        reports, file = LinkReports(self._store), self._file
        if renewed := await self._sealed.load_bytes("token"):
            office.use_token(renewed.decode())
        last_report = await shielded(
            reports.value(record_key("report", ""), StoredReport)
        )
        world = world_of(self._node)
        router = ProvingRouter(file.route, office, self._sealed, world, file.report_s)
        shop = LocalEnd(self._store, "", WeakKeyDictionary(), reports)
        link = Link(
            Follower(Allowance(file.rules, file.allow), ShopMemory(self._store)),
            shop,
            office,
            router,
            world,
            self._run,
            on_token=partial(self._store_token, office),
            on_change=self._log_status,
            report_s=file.report_s,
            contact=last_report.report.contact if last_report else 0.0,
            offset=shop.offset,
        )
        self._run(router.run())
        await link.run()

    async def _store_token(self, office: RemoteOffice, token: str) -> None:
        await self._sealed.save_bytes("token", token.encode())
        office.use_token(token)

    def _log_status(self, status: RuleStatus) -> None:
        if status.state == "cut":  # Log once: all rules share the reason.
            if (
                status.reason not in self._logged_reasons
                and len(self._logged_reasons) < _REASONS_MAX
            ):
                self._logged_reasons.add(status.reason)
                self._log.warn("the link is cut: {reason}", reason=status.reason)
            self._last_reason = ""
            return
        self._logged_reasons.clear()
        advice = "; see: kvs link resume" if status.state == "held" else ""
        reason = status.reason and f": {status.reason}{advice}"
        if status.reason and status.reason == self._last_reason:
            reason = "" if status.state == "live" else ", for the same reason"
        self._last_reason = status.reason
        self._log.emit(
            LogLevel.warn if reason else LogLevel.info,
            "the link's rule '{rule}' is {state}{reason}",
            rule=str(status.rule),
            state=status.state,
            reason=reason,
        )

    def _restart_after(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            if not failure.check(KVSError):
                self._log.failure(
                    "internal error in the link; starting it again", failure
                )
            self._next_start = self._node.runtime.now() + RESTART_S
            self._stop()

    def _stop(self) -> None:
        loops, self._loops = self._loops, []
        for loop in loops:
            loop.cancel()
        if self._office is not None:
            self._office.close()
            self._office = None
