"""The plain manifests, applied over those of the last release."""

from __future__ import annotations

import ast
import re
import secrets
from pathlib import Path
from zipfile import ZipFile

from tests.process.harness import PROJECT
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION

from .case import IMAGE, KubernetesCase

# Puts the released program on the path before the one of the image.
RELEASED_PROGRAM = {
    "env": "{name: PYTHONPATH, value: /released/kvs.zip}",
    "volumeMounts": "{name: released, mountPath: /released}",
    "volumes": "{name: released, configMap: {name: released}}",
}


class _NoDocstrings(ast.NodeTransformer):
    def visit_Expr(self, node: ast.Expr) -> ast.AST:
        # Only a string may stand before "from __future__".
        return ast.Expr(ast.Constant("")) if type(node.value) is ast.Constant else node


class ManifestTests(KubernetesCase):
    """A cluster that runs on the manifests and the program of the last release."""

    def test_update(self) -> None:
        """No request fails, and afterwards ``kubectl scale`` adds a member."""
        [wheel] = PROJECT.glob("tests/releases/*/*.whl")
        given = f"--from-file=kvs.zip={self.shrink(wheel)}"
        self.kubectl("create", "configmap", "released", given)
        entries = (
            f"--from-literal={n}={secrets.token_hex()}" for n in ("secrets", "auth")
        )
        self.kubectl("create", "secret", "generic", "kvs", *entries)
        released = wheel.with_name("kubernetes.yaml").read_text("utf-8")
        for field, item in RELEASED_PROGRAM.items():
            released = re.sub(rf"( +){field}:\n", rf"\g<0>\1  - {item}\n", released)

        with self.step("the last release", nodes=4):
            self.apply(released)
            self.wait_for_pods()
            self.start_load("http", tls=False)
        self.assertEqual(self.status(0)["protocol"]["speaks"], PROTOCOL_MIN)

        files = sorted((PROJECT / "deploy" / "kubernetes").glob("*.yaml"))
        with self.step("update", nodes=4):
            self.apply("---\n".join(file.read_text("utf-8") for file in files))
        self.assertEqual(self.status(0)["protocol"]["version"], PROTOCOL_VERSION)

        with self.step("kubectl scale", nodes=5):
            self.kubectl("scale", "statefulset/kvs", "--replicas=5")

    def shrink(self, wheel: Path) -> Path:
        """Return a copy of a wheel that fits into a ConfigMap, which holds 1 MiB."""
        smaller = Path(self.mktemp()).absolute()
        with ZipFile(wheel) as whole, ZipFile(smaller, "w") as copy:
            for entry in whole.infolist():
                # Neither a node nor `kvs status` imports these.
                if re.match(r"twisted_kvs/(simulation|cli/transfer)/", entry.filename):
                    continue
                content = whole.read(entry)
                # The test opens no page in a browser, and uninstalls nothing.
                if re.search(r"/web/ui/|\.dist-info/RECORD", entry.filename):
                    content = b""
                if entry.filename.endswith(".py"):
                    content = ast.unparse(
                        _NoDocstrings().visit(ast.parse(content))
                    ).encode()
                copy.writestr(entry, content, compresslevel=9)
        return smaller

    def apply(self, manifests: str) -> None:
        given = manifests.replace("image: twisted-kvs\n", f"image: {IMAGE}\n")
        self.kubectl("apply", "--filename=-", given=given)
