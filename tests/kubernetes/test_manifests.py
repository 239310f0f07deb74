"""The plain manifests, applied over those of the last release."""

from __future__ import annotations

import json
import re
import secrets
import subprocess
from pathlib import Path

from tests.process.harness import PROJECT
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION

from .case import IMAGE, KubernetesCase

PART_BYTES = 1_000_000
"""A ConfigMap holds 1 MiB, so the released wheel reaches the pods in parts."""
JOIN_PARTS = {
    "name": "join",
    "image": IMAGE,
    "command": ["sh", "-c", "cat /parts/part-* >/released/kvs.zip"],
    "securityContext": {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
    },
    "volumeMounts": [{"name": n, "mountPath": f"/{n}"} for n in ("parts", "released")],
}


class ManifestTests(KubernetesCase):
    """A cluster that runs on the manifests and the program of the last release."""

    def test_update(self) -> None:
        """No request fails, and afterwards ``kubectl scale`` adds a member."""
        [wheel] = PROJECT.glob("tests/releases/*/*.whl")
        entries = (
            f"--from-literal={n}={secrets.token_hex()}" for n in ("secrets", "auth")
        )
        self.kubectl("create", "secret", "generic", "kvs", *entries)
        self.create_certificate()
        released = wheel.with_name("kubernetes.yaml").read_text("utf-8")

        with self.step("the last release", nodes=4):
            self.apply(self.with_program(released, wheel))
            self.wait_for_pods()
            self.start_load("http")
        self.assertEqual(self.status(0)["protocol"]["speaks"], PROTOCOL_MIN)

        files = sorted((PROJECT / "deploy" / "kubernetes").glob("*.yaml"))
        manifests = "---\n".join(file.read_text("utf-8") for file in files)
        with self.step("update", nodes=4):
            self.apply(manifests)
        self.assertEqual(self.status(0)["protocol"]["version"], PROTOCOL_VERSION)

        with self.step("kubectl scale", nodes=5):
            self.kubectl("scale", "statefulset/kvs", "--replicas=5")

    def create_certificate(self) -> None:
        """Create the secret ``kvs-tls``, with a certificate that is its own CA."""
        key, certificate = Path(self.mktemp()), Path(self.mktemp())
        make = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kvs"
        # Clients check the name that they dial, and demand a CA's usage.
        names = f"-addext subjectAltName=DNS:kvs-client,DNS:*.kvs.{self.namespace}.svc"
        usage = "-addext keyUsage=digitalSignature,keyCertSign"
        command = f"{make} {names} {usage}".split()
        command += ["-keyout", str(key), "-out", str(certificate)]
        subprocess.run(command, check=True, capture_output=True)
        files = {"tls.crt": certificate, "tls.key": key, "ca.crt": certificate}
        entries = (f"--from-file={name}={path}" for name, path in files.items())
        self.kubectl("create", "secret", "generic", "kvs-tls", *entries)

    def with_program(self, manifests: str, wheel: Path) -> str:
        """Return manifests that put a wheel on the path before the image's program."""
        content, parts = wheel.read_bytes(), []
        for number, start in enumerate(range(0, len(content), PART_BYTES)):
            name, file = f"part-{number}", Path(self.mktemp()).absolute()
            file.write_bytes(content[start : start + PART_BYTES])
            self.kubectl("create", "configmap", name, f"--from-file={name}={file}")
            parts.append({"configMap": {"name": name}})
        for field, item in (
            ("env", {"name": "PYTHONPATH", "value": "/released/kvs.zip"}),
            ("volumeMounts", {"name": "released", "mountPath": "/released"}),
            ("volumes", {"name": "released", "emptyDir": {}}),
            ("volumes", {"name": "parts", "projected": {"sources": parts}}),
        ):
            added = rf"\g<0>\1  - {json.dumps(item)}\n"
            manifests = re.sub(rf"( +){field}:\n", added, manifests)
        added = rf"\1initContainers: [{json.dumps(JOIN_PARTS)}]\n\g<0>"
        return re.sub(r"( +)containers:\n", added, manifests)

    def apply(self, manifests: str) -> None:
        given = manifests.replace("image: twisted-kvs\n", f"image: {IMAGE}\n")
        self.kubectl("apply", "--filename=-", given=given)
