"""The link file as people save it, and what a node says about ``KVS_LINK``."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import cast

import trustme
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.links.chain import RULES
from tests.support.links.shops import token_of
from tests.support.startup import configured
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.links.link_file import LinkFile, read_link_file
from twisted_kvs.tap import INodeReactor, node_service


class FileTests(SynchronousTestCase):
    """A file with a CA."""

    def setUp(self) -> None:
        ca = trustme.CA().cert_pem.bytes().decode()
        self.file = LinkFile(
            rules=RULES, office=["https://office.example:8080"], token=token_of(), ca=ca
        )
        self.text, self.path = self.file.encode() + "\n", Path(self.mktemp())

    def refusal(self, text: str | None, **more: str) -> str:
        """Return why a node does not start with this file; None: with none."""
        if text is not None:
            self.path.write_text(text)
        reactor = cast(INodeReactor, MemoryReactorClock())
        with self.assertRaises((BadConfiguration, SystemExit)) as caught:
            settings = configured(KVS_DATA_DIR="", KVS_LINK=str(self.path), **more)
            node_service(settings, reactor)
        said = str(caught.exception)
        self.assertIn("KVS_LINK", said)
        self.assertNotIn(self.file.token[-20:], said)
        return said

    def changed(self, **fields: object) -> str:
        return json.dumps(json.loads(self.text) | fields)

    def test_encodings(self) -> None:
        """The file may be saved by PowerShell or Notepad."""
        for encoding in "utf-8", "utf-8-sig", "utf-16":
            for end in "\n", "\r\n":
                self.path.write_text(self.text, encoding, newline=end)
                self.assertEqual(read_link_file(str(self.path)), self.file, encoding)

    def test_newer_file(self) -> None:
        """The fields that a later release adds are ignored."""
        self.path.write_text(self.changed(later=1))
        self.assertEqual(read_link_file(str(self.path)), self.file)

    def test_no_link_file(self) -> None:
        """A missing, empty, truncated or other file stops the node at its start."""
        self.assertIn("expected a readable file", self.refusal(None))
        self.assertIn("it is empty", self.refusal("\n"))
        deep = self.changed(later=None).replace("null", "[" * 10**5)
        for text in self.text[:-20], self.text * 2, self.file.token, "[" * 10_000, deep:
            self.assertIn("expected the output of kvs link add", self.refusal(text))

    def test_wrapped_lines(self) -> None:
        """The error names the line that a mail program has wrapped."""
        wrapped = re.sub(r"(.{76})(?=.)", "\\1\r\n", self.text)
        number = self.text[: self.text.index('"token"')].count("\n") + 1
        self.assertRegex(self.refusal(wrapped), f"line {number} ends .* wrapped")

    def test_edited_fields(self) -> None:
        """The error names the field that is wrong."""
        for words, text in (
            ("office", self.changed(office=[])),
            ("office", self.changed(office=["office.example:8080"])),
            ("token", self.changed(token=f"{self.file.token}\n")),
            ("report_s", self.changed(report_s=0)),
            ("valid certificate", self.changed(ca=self.file.ca[:-100])),
            ("allow: got '', expected", self.changed(allow=[""])),
            ("allow: got 'stock:*', expected", self.changed(allow=["stock:*"])),
            ("'allowed', expected 'allow'", self.changed(allowed=["stock:"])),
            ("'CA', expected 'ca'", self.text.replace('"ca"', '"CA"')),
            ("'office-ca', expected", self.text.replace('"ca"', '"office-ca"')),
            ("'push' inside rules", self.changed(push=["stock:"])),
            ("rules: got the field 'pulls'", self.text.replace('"pull"', '"pulls"')),
            ("0 rules", self.changed(rules={"name": "shop7"})),
        ):
            self.assertIn(words, self.refusal(text))

    def test_groups(self) -> None:
        """A cluster with groups cannot be a shop."""
        self.assertIn("KVS_GROUPS", self.refusal(self.text, KVS_GROUPS="2"))
