"""The limits and the tags of messages between nodes."""

from __future__ import annotations

from typing import get_args

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.peer import (
    MESSAGE_BYTES_MAX,
    PeerAnswer,
    PeerRequest,
    Standing,
)
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import VALUE_BYTES_MAX


class LimitTests(SynchronousTestCase):
    """How the limits of messages go together."""

    def test_the_greatest_parts_fit_into_a_message(self) -> None:
        """A part, a batch and a single greatest version stay below the limit."""
        settings = Settings()
        room = MESSAGE_BYTES_MAX - VALUE_BYTES_MAX
        self.assertGreater(room, settings.delta_part_bytes_max)
        self.assertGreater(room, settings.push_batch_bytes_max)
        self.assertGreaterEqual(VALUE_BYTES_MAX, settings.value_bytes_max)

    def test_standings_are_ordered(self) -> None:
        """A serving node has caught up further than a provisional one."""
        ordered = sorted(Standing)
        self.assertEqual(
            ordered, [Standing.LAGGING, Standing.PROVISIONAL, Standing.SERVING]
        )


class TagTests(SynchronousTestCase):
    """Nodes of other releases know a message by its tag, not by its class."""

    def assert_tags(self, union: object, tags: str) -> None:
        found = [kind.__struct_config__.tag for kind in get_args(union)]
        self.assertEqual(sorted(found), tags.split())

    def test_requests(self) -> None:
        """Requests keep their tags."""
        self.assert_tags(
            PeerRequest,
            "AskEvicted AskLosses AskReceipts AskVote CountSubscribers DirectRead "
            "Exchange Forward ForwardGets Hello HoldExport Join NextBatch NextPart "
            "OpenExport Poll Preload "
            "PreloadedPush Publish Pull Push Served SpeculativePush Tell TryCommit",
        )

    def test_answers(self) -> None:
        """Answers keep their tags."""
        self.assert_tags(
            PeerAnswer,
            "Call Committed DirectAnswer Evicted ExchangeAnswer ExportBatch "
            "ExportOpened Forwarded Held HeldReceipts HelloAnswer JoinAnswer Losses "
            "PartAnswer PreloadAnswer PublishAnswer PullAnswer PushAnswer Refused "
            "ServedAnswer SubscriberCounts TellAnswer Vote",
        )

    def test_results(self) -> None:
        """The results of forwarded requests keep their tags."""
        self.assert_tags(
            Result, "Changed Examined Followed Listed Read Rejected Replied"
        )
