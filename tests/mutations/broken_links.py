"""Ways to break the rules of links."""

from __future__ import annotations

from .mutation import Mutation

MUTATIONS = (
    Mutation(
        "links",
        "head office adds a push under any prefix",
        "if not rule.starts_at_shop or is_under(rule, self._allowed()):",
        "if True:",
        "tests.slow.links.test_fleet.AllowanceTests.test_push_needs_its_prefix",
    ),
    Mutation(
        "links",
        "a full copy keeps the keys that the source has deleted",
        'Progress(sweep=None if self.fills else "")',
        "Progress()",
        "tests.slow.links.test_mirrors.FullCopyTests.test_never_empty",
    ),
    Mutation(
        "links",
        "a first copy deletes keys that the link has not written",
        "async for _ in self._names():",
        "for _ in ():",
        "tests.slow.links.test_holds.FirstContactTests.test_keys_of_the_target",
    ),
    Mutation(
        "links",
        "a target accepts a batch after any other",
        "if not _follows(batch, record):",
        "if False:",
        "tests.slow.links.test_queues.QueueTests.test_a_late_batch",
    ),
)
