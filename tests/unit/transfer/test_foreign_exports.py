"""The exports of Consul and etcd; that of etcd is a real one."""

from __future__ import annotations

import base64
import json

from twisted.trial.unittest import SynchronousTestCase

from tests.support.transfer.foreign_exports import EXPORTS
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.values import from_stored
from twisted_kvs.transfer.backups.files import in_utf_8
from twisted_kvs.transfer.backups.foreign_files import is_export
from twisted_kvs.transfer.loads.foreign_exports import read_export
from twisted_kvs.transfer.loads.migration import ImportedKey, LeftOut

CONSUL, ETCD = ((EXPORTS / f"{n}.json").read_text("utf-8") for n in ("consul", "etcd"))
GREEN = "grün".encode()


class ExportTests(SynchronousTestCase):
    """What ``kvs import`` finds in them."""

    def setUp(self) -> None:
        self.warnings: list[str] = []

    def read(self, content: bytes) -> tuple[dict[bytes, bytes], list[str]]:
        """Return the values, and what is left out."""
        self.assertTrue(is_export(in_utf_8(content)))
        found = list(read_export("file", [content], self.warnings.append))
        return (
            {x.name: from_stored(x.value) for x in found if isinstance(x, ImportedKey)},
            [x.what for x in found if isinstance(x, LeftOut)],
        )

    def test_as_people_save_them(self) -> None:
        """Values keep their bytes, also after jq, an editor or PowerShell."""
        consul = {b"app/": b"", b"app/colour": GREEN, "app/größe".encode(): b"\0\xff"}
        etcd = {b"/app/colour": GREEN, b"/app/empty": b"", b"bin\xff": b"\0\xff"}
        for text, wanted in (
            (CONSUL, (consul, ["the flags of 'app/größe'"])),
            (ETCD, (etcd, ["'lock' in database 0"])),
        ):
            for saved in (
                text.encode(),
                text.encode("utf-8-sig"),
                text.replace("\n", "\r\n").encode("utf-16"),
                json.dumps(json.loads(text), indent=2, sort_keys=True).encode(),
                f"\n{json.dumps(json.loads(text))}\n\n".encode(),
            ):
                self.assertEqual(self.read(saved), wanted)

    def test_answer_of_consul(self) -> None:
        """That of its HTTP API is read, too."""
        text = b'[{"LockIndex":0,"Key":"a/","Flags":0,"Value":null,"ModifyIndex":9}]'
        self.assertEqual(self.read(text), ({b"a/": b""}, []))

    def test_written_by_a_script(self) -> None:
        """As for Consul, flags may be missing, and base64 may have line breaks."""
        value = bytes(range(256))
        lines = base64.encodebytes(value).decode()
        for text in (lines, lines.replace("\n", "\r\n")):
            saved = json.dumps([{"key": "a/"}, {"key": "a/b", "value": text}]).encode()
            self.assertEqual(self.read(saved), ({b"a/": b"", b"a/b": value}, []))
            self.assertIn("values are base64", self.warnings.pop())

    def test_empty_stores(self) -> None:
        """Their exports are complete."""
        for text in (b"[]\n", b'{"header":{"revision":1}}\n'):
            self.assertEqual(self.read(text), ({}, []))

    def test_incomplete(self) -> None:
        """Nothing is imported, and the message says why."""
        for text, words in (
            (CONSUL[:-9], "no complete export of Consul"),
            (CONSUL.replace("AP8=", "grün"), "'app/größe' is not base64"),
            ('[{"key": "colour", "value": "light green"}]', "not base64.*convert it"),
            ('[{"key": "colour", "val": "green"}]', "it has no values"),
            (ETCD + ETCD, "no complete export of etcd"),
            (ETCD.replace('"count"', '"more":true,"count"'), "--limit"),
            ('{"header":{},"kvs":[{"key":"YQ=="}]}', "--keys-only"),
        ):
            with self.assertRaisesRegex(BadRequest, words):
                read_export("file", [text.encode()], self.fail)
