"""Lists keys (R24), and the versions of a key."""

from __future__ import annotations

import msgspec

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Dot, Name, covers, join
from twisted_kvs.core.errors import TooLarge, ValueDamaged
from twisted_kvs.core.listing import find_page, read_keys
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.values import VALUE_BYTES_MAX, shown_bytes
from twisted_kvs.core.versions import (
    Antichain,
    Version,
    count_siblings,
    rank,
    siblings_etag,
    visible,
)
from twisted_kvs.replication.group import Group

from .bodies import (
    Fate,
    FateName,
    KeyState,
    Listing,
    Reason,
    ValueFields,
    Versions,
    VersionState,
    of_value,
    stamp,
)
from .forwarding import KeyRequest
from .results import Looked


class Lookups:
    """Shows the durable state of this node."""

    def __init__(self, runtime: Runtime, members: Members, group: Group) -> None:
        """Read the replica of ``group``."""
        self._wall_us = runtime.wall_us
        self._members = members
        self._group = group

    def list_keys(self, request: KeyRequest) -> Looked:
        """
        Return one page of keys, or the keys that the client has named.

        :raises TooLarge: if the named keys are too large together.
        """
        replica, selection = self._group.replica, request.options.selection
        wall_us = self._wall_us()
        if selection.keys:
            page = read_keys(replica.chains, selection)
        else:
            page = find_page(replica.chains, selection, wall_us=wall_us)
        vector = join(request.payload.vector, page.upto)
        fresh = not replica.lacks("", vector)
        seen = replica.seen((), Payload(vector, request.payload.lamport))
        listing = Listing(
            keys=[
                self.state(
                    KeyState, key, chain, values=selection.values, wall_us=wall_us
                )
                for key, chain in page.keys
            ],
            prefixes=page.folders,
            next=page.next,
            causal_payload="",
        )
        return Looked(listing, seen, fresh)

    def state(
        self,
        body: type[KeyState],
        key: str,
        chain: Antichain,
        *,
        values: bool,
        wall_us: int = 0,
    ) -> KeyState:
        """
        Return the state of a key, with these siblings, for an answer.

        :param body: the type to return.
        :param wall_us: hides a value that has expired by then.
        """
        version = visible(chain, wall_us=wall_us)
        if version is None:
            return body(key=key, deleted=True)
        try:
            value = of_value(version, read=values)
        except ValueDamaged as error:
            raise ValueDamaged(f"{error}: that of key {key!r}") from None
        count = count_siblings(chain)
        return body(
            key=key,
            etag=siblings_etag(chain),
            timestamp=stamp(version.ts),
            node_id=self._number(version.origin),
            siblings=count if count > 1 else msgspec.UNSET,
            **value,
        )

    def list_versions(self, request: KeyRequest) -> Looked:
        """
        Return all versions of a key, and what became of a write.

        :raises TooLarge: if the versions are too large together.
        """
        replica, key, wall_us = self._group.replica, request.key, self._wall_us()
        read = replica.read(key, request.payload, wall_us=wall_us)
        chain = [x for x in replica.chains.durable(key) if not x.is_seal]
        chain.sort(key=rank, reverse=True)
        size = sum(shown_bytes(version.value) for version in chain)
        if len(chain) > 1 and size > VALUE_BYTES_MAX:
            raise TooLarge(
                f"the {len(chain)} versions of this key have {size} bytes together; "
                f"the limit is {VALUE_BYTES_MAX}"
            )
        decided_by: Reason | None = None
        if len(chain) > 1:
            same = chain[0].ts == chain[1].ts
            decided_by = "address" if same else "timestamp"
        versions = Versions(
            decided_by=decided_by,
            etag=read.etag or None,
            causal_payload="",
            versions=[
                VersionState(
                    dot=name_of(version.dot),
                    timestamp=stamp(version.ts),
                    node_id=self._number(version.origin),
                    shown=version is chain[0] and read.version is not None,
                    **_unless_over(version, wall_us),
                )
                for version in chain
            ],
            write=self._fate(request.options.dot, chain),
        )
        return Looked(versions, read.payload, read.fresh)

    def _fate(self, dot: Dot | None, chain: list[Version]) -> Fate | msgspec.UnsetType:
        if dot is None:
            return msgspec.UNSET
        held_by = sorted(map(self._number, self._group.holders(dot)))
        fate: FateName
        if chain and chain[0].dot == dot:
            fate = "shown"
        elif any(version.dot == dot for version in chain):
            fate = "hidden"
        else:
            known = covers(self._group.replica.durable.vv, dot)
            fate = "replaced" if known else "unknown"
        return Fate(dot=name_of(dot), fate=fate, held_by=held_by)

    def _number(self, name: Name) -> int:
        # A node that was started without a view has the number 0.
        return self._members.view.numbers.get(name, 0)


def _unless_over(version: Version, wall_us: int) -> ValueFields:
    """Return the fields for a value, without the value if it has expired."""
    if not version.is_over(wall_us):
        return of_value(version)
    return {**of_value(version, read=False), "deleted": True}


def name_of(dot: Dot) -> str:
    """Return a dot as clients see it."""
    return f"{dot[0]}:{dot[1]}"
