"""The options of a request reach a peer whole, in the form that all releases read."""

from __future__ import annotations

from msgspec import Struct, msgpack
from msgspec.structs import fields
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.options import (
    NO_OPTIONS,
    Attempt,
    OwnerOptions,
    Placement,
    ReadOptions,
    RequestOptions,
)
from twisted_kvs.core.messages.quotas import Holding, Quota
from twisted_kvs.core.messages.wire_options import WireOptions, from_wire, to_wire

GROUPS: dict[str, type[Struct]] = {
    "read": ReadOptions,
    "placement": Placement,
    "attempt": Attempt,
    "owner": OwnerOptions,
}
NOT_SENT = {"outlasts_failover"}


class WireOptionsTests(SynchronousTestCase):
    """A request is forwarded."""

    def test_each_option_arrives_in_its_own_field(self) -> None:
        """No option is lost or swapped, also not one that is added later."""
        # Structs check no types, so each field can hold its own name.
        values: dict[str, object] = {
            one.name: one.name for one in fields(RequestOptions)
        }
        for name, group in GROUPS.items():
            names = {one.name for one in fields(group)} - NOT_SENT
            values[name] = group(**{one: one for one in names})
        options = RequestOptions(**values)  # type: ignore[arg-type]  # See above.
        wire = to_wire(options)
        for one in fields(WireOptions):
            self.assertEqual(getattr(wire, one.name), one.name)
        self.assertEqual(from_wire(wire), options)

    def test_defaults_are_not_sent(self) -> None:
        """An older node would refuse a new option, even at its default."""
        self.assertEqual(msgpack.decode(msgpack.encode(to_wire(NO_OPTIONS))), {})
        self.assertEqual(from_wire(WireOptions()), NO_OPTIONS)

    def test_writes_of_the_owner(self) -> None:
        """They keep the names and the order of fields that protocol 11 has."""
        quota = Quota("shop7", 100, (Holding("a", ("b",)),))
        owner = OwnerOptions(is_owner=True, leaves_room=True, quota=quota)
        self.assertEqual(
            msgpack.decode(msgpack.encode(to_wire(RequestOptions(owner=owner)))),
            {
                "is_owner": True,
                "for_mirror": True,
                "quota": ["shop7", 100, [["a", ["b"]]], None],
            },
        )

    def test_groups_do_not_show_on_the_wire(self) -> None:
        """A node of the last release gets the flat map that it would send itself."""
        options = RequestOptions(
            id="7",
            placement=Placement(ordered=True, site="eu"),
            attempt=Attempt(patient=True),
        )
        self.assertEqual(
            msgpack.decode(msgpack.encode(to_wire(options))),
            {"id": "7", "ordered": True, "patient": True, "site": "eu"},
        )
