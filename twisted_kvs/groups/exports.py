"""
Joins the backups of all groups of a machine into one.

All groups take their snapshots at the start.  Their lines then follow each other group
by group, because the parts of a large value must stay together.

Invariant: if one group can give only a full backup, all give one.

Rule: G6, several keys.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.exports import ExportOpened, ExportOptions
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.export.exports import BATCH_S, OPEN_S, Export
from twisted_kvs.web.api import Stream
from twisted_kvs.web.messages.exports import BackupChunks, BackupPiece, piece_of
from twisted_kvs.web.messages.feed import LINES

from .connections import CALL_S, GroupConnections, Procedure, gather
from .parts import CHECKPOINT, GroupParts


class OpenGroup(NamedTuple):
    """A request to take the snapshot of one group for one reader."""

    reader: str
    """A random id of the reader, chosen by the process that has the client."""
    options: ExportOptions
    token: str
    """The reader's encoded causal payload for this group."""


# The limit lets a proxy try a second replica.
OPEN: Procedure[OpenGroup, ExportOpened] = Procedure(
    "open export", OpenGroup, ExportOpened, limit_s=2 * OPEN_S + CALL_S
)
NEXT: Procedure[str, BackupPiece] = Procedure(
    "next batch", str, BackupPiece, limit_s=BATCH_S + CALL_S
)
CLOSE: Procedure[str, None] = Procedure("close export", str, None)


class GroupExports:
    """Serves this group's backups to all processes of the machine."""

    def __init__(self, connections: GroupConnections, node: NodeApi) -> None:
        self._node = node
        # Each group has all libraries of functions.
        self._with_libraries = connections.slot_range[0] == connections.groups[-1]
        self._exports: dict[str, Export | None] = {}
        """The export of each reader; None while it is being opened."""
        connections.serve(OPEN, self._open)
        connections.serve(NEXT, self._next)
        connections.serve(CLOSE, self._close)

    async def _open(self, request: OpenGroup) -> ExportOpened:
        reader, options, encoded = request
        self._exports[reader] = None
        export = await self._node.export(options, self._node.payloads.decode(encoded))
        if reader in self._exports:
            self._exports[reader] = export
        else:
            export.close()
        return export.opened

    async def _next(self, reader: str) -> BackupPiece:
        if (export := self._exports.get(reader)) is None:
            raise NotServing("the process of a group has restarted")
        return piece_of(await export.next(), with_libraries=self._with_libraries)

    def _close(self, reader: str) -> None:
        if export := self._exports.pop(reader, None):
            export.close()


class MergedExport:
    """One client's backup of all groups."""

    def __init__(self, connections: GroupConnections, parts: GroupParts) -> None:
        self._connections, self._parts = connections, parts
        self._reader = ""
        self._unread_groups: list[int] = []

    async def open(self, options: ExportOptions, tokens: Sequence[str]) -> Stream:
        """
        Take all snapshots, and return the answer.

        :param tokens: the encoded causal payloads of the request.
        :raises KVSError: if a token is invalid, or a group cannot take a snapshot.
        """
        payloads, cursors = self._parts.split_payloads(tokens), {}
        if options.since:
            cursors = self._parts.split_checkpoint(options.since, prefix=options.prefix)
        groups = await self._open_all(options, cursors, payloads)
        if len({one.reset for one in groups.values()}) > 1:
            groups = await self._open_all(options, {}, payloads)
        combine, each = self._parts.combine, groups.items()
        opened = ExportOpened(
            number=0,
            reset=any(one.reset for _, one in each),
            start=combine({n: one.start for n, one in each}, CHECKPOINT),
            checkpoint=combine({n: one.checkpoint for n, one in each}, CHECKPOINT),
            token=combine({n: one.token for n, one in each}),
            stale=any(one.stale for _, one in each),
        )
        return Stream(BackupChunks(opened, self._read, self._close), LINES)

    async def _open_all(
        self, options: ExportOptions, cursors: dict[int, str], payloads: dict[int, str]
    ) -> dict[int, ExportOpened]:
        self._close()
        self._reader = secrets.token_hex(8)
        self._unread_groups, calls = list(self._connections.groups), []
        for group in self._unread_groups:
            own = replace(options, since=cursors.get(group, ""))
            request = OpenGroup(self._reader, own, payloads.get(group, ""))
            calls.append(self._connections.call(group, OPEN, request))
        try:
            return dict(enumerate(await gather(calls)))
        except BaseException:
            self._close()
            raise

    async def _read(self) -> BackupPiece:
        group = self._unread_groups[0]
        piece = await self._connections.call(group, NEXT, self._reader)
        if piece.is_last:
            self._connections.notify(self._unread_groups.pop(0), CLOSE, self._reader)
        return BackupPiece(piece.lines, not self._unread_groups)

    def _close(self) -> None:
        for group in self._unread_groups:
            self._connections.notify(group, CLOSE, self._reader)
