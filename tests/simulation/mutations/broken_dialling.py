"""Ways to break how a shop dials, and how the port of head office treats it."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_PORT = "tests.web.port.test_shops"

MUTATIONS = (
    Mutation(
        "links",
        "one shop holds any number of bytes",
        "for one in others) > SHOP_BYTES_MAX:",
        "for one in others) < 0:",
        f"{_PORT}.LimitTests.test_streams",
    ),
)
