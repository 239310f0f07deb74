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
        "a shop with TLS sends its token over plain HTTP",
        "return [one for one in ways if not is_downgrade(one, trusted)]",
        "return ways",
        f"{_TLS}.test_no_way_back_to_http",
    ),
)
