"""
The folders select the tests: ``CONTRIBUTING.md`` says which command runs each.

This is the only place that sets the Hypothesis profiles.
``default`` draws the same examples at every run, so only a change can make a test
fail.  ``long`` draws five times as many, and ``soak`` new ones for hours:
``HYPOTHESIS_PROFILE=soak python -m twisted.trial tests.unit.core``.
"""

from __future__ import annotations

import gc
import os

from hypothesis import HealthCheck, settings

from tests.support.abandoned import ignore_abandoned_coroutines

ignore_abandoned_coroutines()
# With the usual thresholds, a tenth of the time goes into the collector.
gc.set_threshold(10_000)

# No deadlines and no check for slowness: both time examples by the wall clock, and a
# busy machine is not a bug.
settings.register_profile(
    "default",
    derandomize=True,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("long", settings.get_profile("default"), max_examples=500)
settings.register_profile(
    "soak",
    settings.get_profile("default"),
    derandomize=False,
    max_examples=5_000,
    stateful_step_count=100,
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "default"))
