"""
Gives the owner of mirrored keys back what only their copy still has.

A shop pushes ``sale:tea``, which stands at 5000.  Its machine is replaced, and the new
one sells a tea at once, so it has 1.  Head office has the only copy of the 5000.  If
the operator chooses ``--fill``, a mirror runs once in the opposite direction.  It
writes the keys that the shop lacks.  It must not replace ``sale:tea``, but if it only
skipped that key, the link would next push the 1 over the 5000.

So ``Totals`` adds the two (``commands/totals.py``).  That is right only if the shop's
cluster has never had the 5000, and a restored shop has had a part of them.  So the
record of a pushed mirror names its origins, the clusters that have written it.  Only a
cluster with another identity adds.  The former origins count, too, since the disk of a
replaced machine may return.

With ``--take-back``, the copy wins instead.  That is the choice for a head office that
was restored from Monday's backup, while a shop has Tuesday's prices.

``Choices`` gives a ``Return`` to the opposite mirror, as its target.  This module does
no I/O.

The cases are ``test_a_new_machine_sells_at_once`` and ``test_newer_prices_return`` in
``links/test_choices.py``.
"""

from __future__ import annotations

from typing import Any, cast

from msgspec.structs import replace

from twisted_kvs.core.messages.requests import KEYS_MAX, NOW
from twisted_kvs.links.calls.base import Answer, Call
from twisted_kvs.links.calls.ends import Feed
from twisted_kvs.links.calls.mirrors import (
    AddEarlier,
    Apply,
    Change,
    Follow,
    Progress,
    Publish,
    ReadKeys,
    ReadPart,
)
from twisted_kvs.links.shop.transfer import Transfer

from .differences import NameSet, differences_of


class Totals:
    """Adds head office's copies to the keys of a shop, if that has a new machine."""

    def __init__(self, mirror: Transfer, records: list[Progress]) -> None:
        self._mirror, own = mirror, mirror.terms.origin
        origins = {origin for one in records for origin in one.origins}
        self._is_new = bool(own and origins) and origins.isdisjoint(("", own))

    async def added(self, names: list[str], *, adds: bool) -> set[str]:
        """
        Return the names whose keys in the shop then have all that head office has.

        :param adds: if not, nothing is written.
        """
        mirror, added = self._mirror, set[str]()
        while names and self._is_new:
            call = ReadKeys(mirror.rule, NOW, names[:KEYS_MAX])
            copies = (await mirror.target.ask(call)).changes
            added |= await self._add([c for c in copies if not c.is_large], adds=adds)
            for copy in copies:
                if copy.is_large and await self._add_large(copy, adds=adds):
                    added.add(copy.name)
            names = names[len(copies) :]
        return added

    async def _add(self, copies: list[Change], *, adds: bool) -> set[str]:
        mirror = self._mirror
        conflicts = await mirror.source.ask(AddEarlier(mirror.rule, copies, adds))
        return {copy.name for copy in copies}.difference(conflicts)

    async def _add_large(self, copy: Change, *, adds: bool) -> bool:
        call, has_all = ReadPart(self._mirror.rule, NOW, copy), True
        while part := await self._mirror.target.ask(call):
            if part.changes:
                has_all &= bool(await self._add(part.changes, adds=adds))
            if part.cursor == "0" or not (has_all or adds):
                break
            call = replace(call, cursor=part.cursor, offset=part.offset)
        return has_all


class Return:
    """The owner of a mirror's keys, as the ``End`` to which they are copied back."""

    def __init__(self, mirror: Transfer) -> None:
        self._mirror = mirror

    async def follow(self, call: Follow) -> Feed:
        return await self._mirror.source.follow(call)

    async def ask(self, call: Call[Answer]) -> Answer:
        if isinstance(call, Publish) or (isinstance(call, Apply) and not call.is_part):
            return cast(Answer, await self._write(call))
        return await self._mirror.source.ask(call)

    async def _write(self, call: Apply | Publish) -> Any:
        raise NotImplementedError  # Fill and TakeBack implement it.

    async def finish(self) -> None:
        """Do what the last write has left to do."""

    async def overwrites_left(self) -> int:
        """Count the copies that the mirror will overwrite after the return."""
        return 0


class Fill(Return):
    """Writes the keys that the shop lacks, and adds to its totals."""

    def __init__(self, mirror: Transfer, totals: Totals) -> None:
        super().__init__(mirror)
        self._totals, self._kept = totals, NameSet()
        """The keys that the shop had already, and that lack a part of their copy."""
        self._due: list[str] = []
        """The keys that the shop had already, until their totals are added."""

    async def _write(self, call: Apply | Publish) -> Any:
        await self.finish()
        answer = await self._mirror.source.ask(cast(Call[Any], call))
        if isinstance(call, Publish):
            self._due = [call.name] * (answer is False)
        else:
            self._due = answer.kept
        return answer

    async def finish(self) -> None:
        added = await self._totals.added(self._due, adds=True)
        for name in self._due:
            if name not in added:
                self._kept.add(name)
        self._due = []

    async def overwrites_left(self) -> int:
        # The shop may have changed other keys since they have arrived, but knowingly.
        if not self._kept.count:
            return 0
        names = (await differences_of(self._mirror)).other_values
        return names.count - sum(not self._kept.may_have(one) for one in names.kept)


class TakeBack(Return):
    """Writes the keys that the owner lacks, and those that the preview has counted."""

    def __init__(self, mirror: Transfer, counted: NameSet) -> None:
        super().__init__(mirror)
        self._counted = counted

    async def _write(self, call: Apply | Publish) -> Any:
        owner, is_counted = self._mirror.source, self._counted.may_have
        if isinstance(call, Publish):
            return await owner.ask(replace(call, only_new=not is_counted(call.name)))
        if newer := [one for one in call.changes if one.write and is_counted(one.name)]:
            stored = await owner.ask(replace(call, changes=newer, only_new=False))
            others = [one for one in call.changes if not is_counted(one.name)]
            call = replace(call, stored=stored, changes=others)
        return await owner.ask(call)
