"""The HTTP API of machines with groups."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from pathlib import Path
from types import MethodType
from typing import cast

from tests.support.groups.machines import Machine, MachinesCase, key_in
from tests.support.web.fakes import FakeOperations, match_of
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.groups.lists import LIST_KEYS
from twisted_kvs.web.dispatch import Dispatcher
from twisted_kvs.web.port.request import Right

SECRET = "s" * 40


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

    def test_no_route_stores_a_foreign_key(self) -> None:
        """Whatever a route writes is in the group of its key, and in no other."""
        bodies: dict[str, Callable[[str], object]] = {
            "PUT /kv-store/{key}": lambda key: {"val": 1},
            "PUT /v1/raw/{key}": lambda key: b"1",
            "DELETE /kv-store/{key}": lambda key: b"",
            "POST /v1/batch": lambda key: {"writes": [{"key": key, "value": 1}]},
            "POST /v1/commands": lambda key: {"commands": [["INCR", key]]},
            "POST /v1/bulk": lambda key: {"key": key, "value": 1},
        }
        routes = cast(MethodType, match_of(FakeOperations())).__self__
        writing = {
            f"{method} {path}"
            for method, path, route in cast(Dispatcher, routes).list_all()
            if method != "GET" and route.right is not Right.ADMIN
        }
        # The console goes through the Redis port, which redirects foreign keys.
        # A machine with groups refuses links.
        self.assertEqual(writing, {*bodies, "POST /kvs/console", "POST /v1/link"})
        machine, expected = self.machine(2), set()
        for number, (name, port) in enumerate(product(bodies, (None, 0))):
            key = key_in(1, 2, f"r{number}-")
            method, path = name.format(key=key).split()
            if method == "DELETE":
                machine.put(key)
            else:
                expected.add(key)
            kind = "application/x-ndjson" if "bulk" in path else "application/json"
            body = bodies[name](key)
            reply = machine.ask(method, path, body, group=port, Content_Type=kind)
            self.assertIn(reply.status, (200, 201), reply)
        self.assertEqual([self.stored(machine, n) for n in (0, 1)], [set(), expected])

    def stored(self, machine: Machine, group: int) -> set[str]:
        looking = machine.connections[group].call(
            group, LIST_KEYS, ("", RequestOptions())
        )
        self.network.flush()
        return {entry.key for entry in self.successResultOf(looking)[0].entries}

    def test_relayed_pops(self) -> None:
        """An element returns only if its client has left before the answer."""
        machine, key = self.machine(2), key_in(1, 2)
        pop = "POST", "/v1/commands", {"commands": [["LPOP", key]]}
        machine.ask(*pop[:2], {"commands": [["RPUSH", key, "a", "b", "c"]]})
        self.assertEqual(machine.ask(*pop).fields["results"], ["a"])
        with self.network.frozen():
            machine.send(*pop).transport.abortConnection()
            self.network.flush()
        self.network.advance(0.1)
        self.assertEqual(machine.get(key).fields["value"], ["c"])
        self.network.advance(3)
        self.assertEqual(machine.get(key).fields["value"], ["b", "c"])

    def test_several_slots(self) -> None:
        """Keys that are written together need one tag, even within one group."""
        machine = self.machine(2)
        for tag, status in (("", 400), ("{t}", 200)):
            a, b = tag + key_in(0, 2, "a"), tag + key_in(0, 2, "b")
            writes = [{"key": a, "value": 1}, {"key": b, "if_none_match": "*"}]
            for path, body in (
                ("/v1/batch", {"writes": writes}),
                (
                    "/v1/commands",
                    {"commands": [["INCR", a]], "if_none_match": {b: "*"}},
                ),
                ("/v1/commands", {"commands": [["MSET", a, 1, b, 2]]}),
            ):
                reply = machine.ask("POST", path, body)
                self.assertEqual(reply.status, status, reply)
                self.assertEqual(b"need the same tag" in reply.body, not tag)
            self.assertEqual(machine.get(a).status, 200 if tag else 404)

    def test_refusals_keep_the_session(self) -> None:
        """An answer without a body for it has the whole payload in its header."""
        machine, keys = self.machine(2), [key_in(group, 2) for group in (0, 1)]
        payload = machine.put(keys[1], 1, machine.put(keys[0]).payload).payload
        for reply in (
            machine.get(key_in(1, 2, "none"), payload),
            machine.ask(
                "PUT",
                f"/v1/raw/{keys[1]}",
                If_None_Match="*",
                KVS_Causal_Payload=payload,
            ),
        ):
            self.assertIn(reply.status, (404, 412))
            self.assertEqual(reply.payload.split(".")[1::3], ["2", "3"])

    def test_payload_of_more_groups(self) -> None:
        """A machine that is still to be split refuses it, and writes nothing."""
        payload = self.machine(4).put("k").payload
        for groups, given in product((1, 2), (payload, f",{payload}")):
            machine = self.machine(groups)
            refused = machine.put("k", 1, given)
            self.assertEqual((refused.status, machine.get("k").status), (503, 404))
            self.assertIn("KVS_GROUPS", refused.fields["msg"])

    def test_access_tokens(self) -> None:
        """The group that answers applies the client's token, also to keys in a body."""
        auth = Path(self.mktemp())
        auth.write_text(SECRET)
        machine = self.machine(2, KVS_AUTH_FILE=str(auth))
        token = AccessToken("app", frozenset({"write"}), "own/", 2**40)
        bearer = {"Authorization": f"Bearer {encode_token(token, SECRET.encode())}"}
        for stem, status in (("own/", 200), ("other/", 403)):
            body = {"writes": [{"key": key_in(1, 2, stem), "value": 1}]}
            self.assertEqual(
                machine.ask("POST", "/v1/batch", body, **bearer).status, status
            )
        self.assertEqual(machine.get(key_in(1, 2, "own/")).status, 401)

    def test_group_stands_still(self) -> None:
        """
        A write to a frozen group gets 504 and is not made later.  Other groups keep
        taking writes.
        """
        machine, late = self.machine(2), key_in(1, 2)
        machine.ends[0, 1].frozen = True
        self.assertEqual(machine.put(late).status, 504)
        self.assertEqual(machine.put(key_in(0, 2)).status, 201)
        self.assertNotEqual(machine.ask("GET", "/health/ready").status, 200)
        machine.ends[0, 1].frozen = False
        self.assertEqual(machine.get(late).status, 404)
        self.assertEqual(machine.ask("GET", "/health/ready").status, 200)


class AssignmentTests(MachinesCase):
    """The routes for members speak for the machine."""

    def test_add_and_remove(self) -> None:
        """One request adds a machine to all groups, and one removes it from all."""
        [first], new = self.cluster(1, 2, k=2), self.machine(2)
        keys = [key_in(group, 2) for group in (0, 1)]
        for key in keys:
            first.put(key)
        for kind, nodes in (("add", 2), ("remove", 1)):
            path = f"/kv-store/update_view?type={kind}"
            asked = first if kind == "add" else new
            named = new if kind == "add" else first
            done = asked.ask("PUT", path, {"ip_port": named.name}).fields
            self.assertEqual(done["number_of_nodes"], nodes)
            self.network.advance(3)
        first.stop()
        self.assertEqual([new.get(key).fields["value"] for key in keys], ["v", "v"])
        replicas = new.ask("GET", "/kv-store/get_all_replicas").fields["replicas"]
        self.assertEqual(replicas, [new.name])

    def test_groups_have_different_replicas(self) -> None:
        """With more machines than K, each one stores a part from the start."""
        machines = self.cluster(2, 2, k=1)
        for group, machine in enumerate(machines):
            path = "/kv-store/get_all_replicas"
            own = machines[0].ask("GET", path, group=group).fields["replicas"]
            self.assertEqual(own, [machine.name])
            details = machine.ask("GET", "/kv-store/get_node_details").fields
            self.assertEqual(details["replica"], "Yes")
