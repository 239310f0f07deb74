"""
Check, split and lock the data directory of a machine when it starts.

Rule: G8, split.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from twisted.application.service import Service

from twisted_kvs.core.errors import BadConfiguration, KVSError, StoreRefused
from twisted_kvs.service.configuration.options import Configuration
from twisted_kvs.service.configuration.variables import OLD_SITE, SITE
from twisted_kvs.service.lifecycle import StartFailed, not_usable, one_line
from twisted_kvs.storage.sqlite.directory import StoreDirectory

from .splitting import check, prepare


class MachineDirectory(Service):
    """
    Splits a machine's data directory if needed, and locks it; start this service before
    the launcher.

    The split happens before the reactor runs, so SIGTERM ends the process at once.
    """

    def __init__(self, machine: Configuration, *, given: str) -> None:
        """:param given: the setting that chose the directory, and its value."""
        self._machine, self._setting = machine, given
        self._lock = ExitStack()
        self.warnings: list[str] = []
        """The warnings that ``check`` has found, to be logged at the start."""

    def check(self) -> None:
        """
        Report a bad directory before the daemon forks; nothing stays open.

        :raises KVSError: with one line.
        """
        machine = self._machine
        self._check_site()
        if machine.groups == 1:
            # With one group the service never starts; only remove what a failed split
            # has left.
            self._prepare().close()
        elif machine.directory is not None:
            with self._naming_the_setting():
                root = Path(machine.directory)
                check(root, machine.groups, name=machine.me, secrets=machine.secrets)

    def startService(self) -> None:
        """:raises StartFailed: with one line, if the directory cannot be split."""
        super().startService()
        try:
            self._lock = self._prepare()
        except KVSError as error:
            raise StartFailed(f"kvs: {one_line(error)}") from None
        except KeyboardInterrupt:
            raise StartFailed("kvs: interrupted; nothing is lost") from None

    def stopService(self) -> None:
        """Release the lock; each group holds a lock of its own until it has ended."""
        super().stopService()
        self._lock.close()

    def _check_site(self) -> None:
        """
        Refuse to change the machine's site unless ``KVS_OLD_SITE`` confirms the change:
        each site has its own primary.
        """
        machine, site = self._machine, self._machine.settings.site
        stored = self._stored_site()
        if stored in ("", site):
            if machine.old_site:
                self.warnings.append(
                    f"{OLD_SITE.name} has no effect, because this node does not leave "
                    "a site at this start; remove it"
                )
            return
        if stored == machine.old_site:
            return
        got = f": got {site!r}" if site else " is not set"
        raise BadConfiguration(
            f"{SITE.shown}{got}, but {machine.directory} belongs to a node of the site "
            f"{stored!r}; set {SITE.name}={stored}, or, to move the node "
            f"on purpose, start it once with {OLD_SITE.name}={stored}"
        )

    def _stored_site(self) -> str:
        """Return the site that the data directory records; empty if there is none."""
        machine = self._machine
        if machine.directory is None:
            return ""
        with self._naming_the_setting():
            identity = StoreDirectory(
                Path(machine.directory),
                name=machine.me,
                fingerprints=machine.secrets.fingerprints,
                may_be_divided=True,
            ).inspect()
        return identity.site if identity else ""

    def _prepare(self) -> ExitStack:
        machine = self._machine
        if machine.directory is None:
            return ExitStack()
        with self._naming_the_setting():
            root = Path(machine.directory)
            return prepare(
                root,
                machine.groups,
                name=machine.me,
                secrets=machine.secrets,
                site=machine.settings.site,
            )

    @contextmanager
    def _naming_the_setting(self) -> Iterator[None]:
        try:
            yield
        except StoreRefused as error:
            raise BadConfiguration(not_usable(self._setting, error)) from None
