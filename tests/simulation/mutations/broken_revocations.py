"""Ways to break the revocation of a shop's files."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_FILE = "tests.cli.commands.test_token.RevokeTests.test_file_of_a_shop"

MUTATIONS = (
    Mutation(
        "links",
        "a revoked file leaves the older files of its shop valid",
        "return is_older or not self._revoked",
        "return not self._revoked",
        _FILE,
    ),
)
