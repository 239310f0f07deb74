"""Ways to break how a shop takes new addresses and a new CA."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_ADDRESSES = "tests.links.test_routes.AddressTests"
_STORED = "tests.links.test_routes.StoredRouteTests"
_TLS = "tests.links.test_routes.CertificateTests"

MUTATIONS = (
    Mutation(
        "links",
        "a shop leaves its addresses for one that does not answer",
        'return f"{error!s:.250}"',
        "pass",
        f"{_ADDRESSES}.test_wrong_address",
    ),
    Mutation(
        "links",
        "a shop takes another cluster for its head office",
        "if self._trust.cluster not in identities:",
        "if False:",
        f"{_ADDRESSES}.test_copied_keys",
    ),
    Mutation(
        "links",
        "a copy of head office's keys has its identity",
        "return etag([read.version.dot])",
        "return read.version.value.hex()",
        f"{_ADDRESSES}.test_copied_keys",
        also=(
            ("[etag([one.dot]) for one in await", "[one.value.hex() for one in await"),
        ),
    ),
    Mutation(
        "links",
        "the proof of one address counts for all",
        "kept = [one for one in trusted if one in ways] if way in ways else trusted",
        "kept = ways",
        f"{_ADDRESSES}.test_each_address_proves_itself",
    ),
    Mutation(
        "links",
        "a shop moves to an address that takes no calls",
        "await self.dialler.try_token(way)",
        "pass",
        f"{_ADDRESSES}.test_address_that_takes_no_calls",
    ),
    Mutation(
        "links",
        "a shop that restarts has no identity for a proof",
        "self._trust = self._stored = stored",
        'self._trust = self._stored = replace(stored, cluster="")',
        f"{_ADDRESSES}.test_proof_without_an_old_way",
    ),
    Mutation(
        "links",
        "a shop keeps the identity from before a restore",
        "cluster=cluster or self._trust.cluster",
        "cluster=self._trust.cluster or cluster",
        f"{_ADDRESSES}.test_restored_head_office",
    ),
    Mutation(
        "links",
        "head office proves the identity of only one side of a partition",
        "in await self.store.siblings(_IDENTITY)]",
        "in await self.store.siblings(_IDENTITY)][:1]",
        f"{_ADDRESSES}.test_first_contact_in_a_partition",
    ),
    Mutation(
        "links",
        "a shop that has missed a move does not say what it needs",
        "if self._note_cut() >= LOST_S else",
        "if self._note_cut() < 0 else",
        f"{_ADDRESSES}.test_missed_change",
    ),
    Mutation(
        "links",
        "probes fill a metered line",
        "(1 if is_cut else PROBE_REPORTS)",
        "1",
        f"{_ADDRESSES}.test_rate_of_probes",
    ),
    Mutation(
        "links",
        "a shop reports a route that it has not stored",
        "await self.records.save(_WANTED, heard)",
        "with suppress(KVSError): await self.records.save(_WANTED, heard)",
        f"{_STORED}.test_route_that_is_not_stored",
    ),
    Mutation(
        "links",
        "an import can redirect the token of a shop",
        "hashlib.sha256(file_token.encode()).digest()",
        "bytes(32)",
        f"{_STORED}.test_imported_records",
    ),
    Mutation(
        "links",
        "a shop keeps trusting the old CA",
        "kept = [one for one in trusted if one in ways] if way in ways else trusted",
        "kept = trusted",
        f"{_TLS}.test_early_ca",
    ),
    Mutation(
        "links",
        "a wrong address loses a shop when the certificates change",
        "if is_cut and not {*trusted} <= {*ways_of(wanted)}:",
        "if False:",
        f"{_TLS}.test_new_ca_and_a_wrong_address",
    ),
    Mutation(
        "links",
        "a shop with TLS sends its token over plain HTTP",
        "return [one for one in ways if not is_downgrade(one, trusted)]",
        "return ways",
        f"{_TLS}.test_no_way_back_to_http",
    ),
)
