"""The HTTP API of machines with groups."""

from __future__ import annotations

from .machines import MachinesCase, key_in


class KeyTests(MachinesCase):
    """Requests that name keys."""

    def test_any_port_has_all_keys(self) -> None:
        """A key that is written at one port is read at every other, of any machine."""
        first, _, last = self.cluster(3, 4, k=2)
        payload = ""
        for group in range(4):
            payload = first.put(key_in(group, 4), group, payload).payload
        for group in range(4):
            for port in (None, 0, 1, 2, 3):
                path = f"/kv-store/{key_in(group, 4)}"
                read = last.ask("GET", path, group=port, KVS_Causal_Payload=payload)
                self.assertEqual(read.fields["value"], group)
                self.assertNotIn("kvs-stale", read.headers)
        self.assertEqual(len(last.ask("GET", "/v1/keys").fields["keys"]), 4)
        self.assertEqual(len(last.ask("GET", "/v1/watch?follow=false").lines), 6)
