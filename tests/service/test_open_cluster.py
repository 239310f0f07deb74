"""Which nodes start open while their auth file is missing."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.service.configuration.options import Options
from twisted_kvs.service.open_cluster import (
    FORMAT_WITHOUT_TOKENS,
    remember,
    starts_open,
)
from twisted_kvs.storage.api import STORE_FORMAT

MEMBERS = ("kvs-0.kvs:8080", "kvs-1.kvs:8080", "kvs-2.kvs:8080")


class StartTests(SynchronousTestCase):
    """A node with the settings of the manifests, whose secret has no auth file."""

    def setUp(self) -> None:
        """Mount a secret without it, and have an empty data directory."""
        self.secret, self.data = Path(self.mktemp()), Path(self.mktemp())
        self.secret.mkdir()
        self.data.mkdir()
        self.asked: list[Name] = []

    def is_open(
        self, store_format: int | None, *statuses: int | None, **environ: str
    ) -> bool:
        """Start it; these are the answers of the other members."""
        options = Options(
            {
                "K": "3",
                "VIEW": ",".join(MEMBERS),
                "IPPORT": MEMBERS[0],
                "KVS_DATA_DIR": str(self.data),
                "KVS_AUTH_FILE": str(self.secret / "auth"),
                "KVS_OPEN_UNTIL_AUTH": "true",
                **environ,
            }
        )
        options.parseOptions([])
        answers = dict(zip(MEMBERS[1:], statuses or (None, None), strict=True))

        def ask(name: Name) -> int | None:
            self.asked.append(name)
            return answers[name]

        return starts_open(options.configuration, store_format=store_format, ask=ask)

    def test_store_without_tokens(self) -> None:
        """A node that is older than access tokens starts open, also alone."""
        self.assertTrue(self.is_open(FORMAT_WITHOUT_TOKENS))
        self.assertTrue(self.is_open(FORMAT_WITHOUT_TOKENS, 200, None))

    def test_open_before(self) -> None:
        """A node that was open when it last ran starts open again."""
        remember(str(self.data), True)
        self.assertTrue(self.is_open(STORE_FORMAT))

    def test_had_one(self) -> None:
        """A node that has had an auth file does not open when that is removed."""
        remember(str(self.data), True)
        remember(str(self.data), False)
        self.assertFalse(self.is_open(STORE_FORMAT))
        self.assertFalse(self.is_open(STORE_FORMAT, 401, 503))

    def test_new_volume(self) -> None:
        """An empty volume proves nothing: the node does what the others do."""
        self.assertFalse(self.is_open(None))
        self.assertFalse(self.is_open(None, 401, 401))
        self.assertTrue(self.is_open(None, 200, None))

    def test_some_have_it(self) -> None:
        """One member that asks for tokens is enough to keep the others closed."""
        remember(str(self.data), True)
        self.assertFalse(self.is_open(FORMAT_WITHOUT_TOKENS, 200, 401))
        self.assertFalse(self.is_open(STORE_FORMAT, 401, None))

    def test_other_deployments(self) -> None:
        """Without the setting a missing file is an error, and no member is asked."""
        for no in ({"KVS_OPEN_UNTIL_AUTH": "no"}, {"KVS_AUTH_FILE": "/absent/auth"}):
            self.assertFalse(self.is_open(FORMAT_WITHOUT_TOKENS, 200, 200, **no))
        (self.secret / "auth").symlink_to("nowhere")
        self.assertFalse(self.is_open(FORMAT_WITHOUT_TOKENS, 200, 200))
        self.assertEqual(self.asked, [])
