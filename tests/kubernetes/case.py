"""
A test in a namespace of its own, in the Kubernetes that ``kubectl`` uses.

``KUBERNETES_IMAGE`` turns these tests on, and names the image of the nodes.
``KUBERNETES_UPDATES`` is the number of rolling updates in a row.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from twisted.trial.unittest import FailTest, SynchronousTestCase

from tests.process.harness import FAULTS, PROJECT

IMAGE = os.environ.get("KUBERNETES_IMAGE", "")
HAPROXY = os.environ.get("KUBERNETES_HAPROXY_IMAGE", "")
"""Empty: the chart's default."""
UPDATES = int(os.environ.get("KUBERNETES_UPDATES", "1"))
STEP_S = 600
"""Limit for each command, and for each wait."""
CHART = str(PROJECT / "deploy" / "chart")
WAIT = ("--wait", "--wait-for-jobs", f"--timeout={STEP_S}s")
POLL_S = 2.0
WRITES_MIN = 10
"""Each client must succeed so often after a step."""
WARNING = re.compile(r"^\S+ (?:warn|error|critical) .*$", re.MULTILINE)


class KubernetesCase(SynchronousTestCase):
    """Runs commands in the namespace, and watches a cluster named ``kvs`` there."""

    skip: str | None = None if IMAGE else "needs Kubernetes; see .ci/run kubernetes"

    def setUp(self) -> None:
        """Create the namespace, which admits only pods without privileges."""
        self.namespace = f"kvs-test-{secrets.token_hex(4)}"
        self.kubectl("create", "namespace", self.namespace)
        self.addCleanup(self.kubectl, "delete", "namespace", self.namespace)
        restricted = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "namespace", self.namespace, restricted)
        self.clients: list[str] = []
        self.ports = [8080]
        """Each answers for one group of a node."""

    def command(self, program: str, *arguments: str, given: str = "") -> str:
        """Run ``kubectl`` or ``helm`` with this input, and return its output."""
        done = subprocess.run(
            [program, "--namespace", self.namespace, *arguments],
            input=given,
            capture_output=True,
            text=True,
            timeout=STEP_S + 30,
            check=False,
        )
        if done.returncode:
            raise FailTest(f"{program} {' '.join(arguments)[:200]}: {done.stderr}")
        return done.stdout

    def kubectl(self, *arguments: str, given: str = "") -> str:
        return self.command("kubectl", *arguments, given=given)

    def install(self, *options: str, chart: str = CHART) -> None:
        image = f"--set=image={IMAGE},balancer.image={HAPROXY}"
        self.command("helm", "install", "kvs", chart, image, *options, *WAIT)
        # DNS may remember for 30 s that there was no such pod.
        host = f"kvs-0.kvs.{self.namespace}.svc"
        look_up = f"python3 -c \"import socket; print(socket.gethostbyname('{host}'))\""
        self.wait_until("the pod has its name", lambda: self.in_pod(look_up))

    def upgrade(self, value: str) -> None:
        change = ("--reuse-values", f"--set={value}")
        self.command("helm", "upgrade", "kvs", CHART, *change, *WAIT)

    def in_pod(self, line: str) -> str:
        """Run a line of shell beside the first node."""
        return self.kubectl("exec", "kvs-0", "--", "sh", "-c", line).strip()

    def wait_until(self, what: str, look: Callable[[], object]) -> None:
        """Look until the result is true; a command that fails is tried again."""
        give_up_at, seen = time.monotonic() + STEP_S, None
        while time.monotonic() < give_up_at:
            try:
                if look():
                    return
            except FailTest as error:
                seen = error
            time.sleep(POLL_S)
        self.fail(f"not within {STEP_S} s: {what}; last error: {seen}")

    def wait_for_pods(self) -> None:
        """Wait until all pods are ready, and have the newest template."""
        self.kubectl("rollout", "status", "statefulset/kvs", f"--timeout={STEP_S}s")

    def pods(self) -> dict[str, str]:
        """Return the unique id of each node's pod, by name."""
        selected = "--selector=app.kubernetes.io/name=twisted-kvs"
        items = json.loads(self.kubectl("get", "pods", selected, "-o=json"))["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in items}

    def start_load(self, *kinds: str) -> None:
        """Start the pod ``load``, with a token that a node has issued."""
        issue = ("kvs", "token", "--name=load", "--rights=read,write,admin")
        env = {"KVS_TOKEN": self.kubectl("exec", "kvs-0", "--", *issue).strip()}
        files = {"load.py": Path(__file__).with_name("load.py").read_text("utf-8")}
        files["ca.crt"] = self.kubectl("exec", "kvs-0", "--", "cat", "/run/tls/ca.crt")
        env["KVS_CA"] = "/load/ca.crt"
        self.clients = [f"{kind}-{how}" for kind in kinds for how in ("kept", "new")]
        for made in (_config_map(files), _load_pod(kinds, env)):
            self.kubectl("create", "--filename=-", given=json.dumps(made))
        self.wait_until("the load has begun", self._written)

    def kvs(self, number: int, *arguments: str, port: int = 8080) -> str:
        """Run the ``kvs`` command against one node."""
        host = f"kvs-{number}.kvs.{self.namespace}.svc"
        return self.kubectl(
            "exec", "load", "--", "kvs", *arguments, f"--node={host}:{port}"
        )

    def status(self, number: int, port: int = 8080) -> dict[str, Any]:
        printed = self.kvs(number, "status", "--json", port=port)
        status: dict[str, Any] = json.loads(printed)
        return status

    @contextmanager
    def step(self, name: str, *, nodes: int) -> Iterator[None]:
        """Check after a change that it has harmed neither clients nor the cluster."""
        began = time.monotonic()
        try:
            yield
            self.wait_for_pods()
            self.check_load()
            written = self._written()
            for number in range(nodes):
                self._check_node(number, nodes, written)
        except FailTest as error:
            print(f"{name}: {error}")
            self.show_state()
            raise
        took_s = time.monotonic() - began
        print(f"{name}: {took_s:.0f} s; {len(written)} writes so far, none has failed")

    def rolling_update(self, name: str, value: str, *, nodes: int) -> None:
        """Change a value; no request fails, and no old or new pod logs a warning."""
        pods = self.pods()
        earlier = {pod: self.kubectl("logs", pod) for pod in pods}
        # Kubernetes deletes a log with its pod, so read it while the pod runs.
        with self.step(name, nodes=nodes), ThreadPoolExecutor(nodes) as threads:
            following = {
                pod: threads.submit(self.kubectl, "logs", "--follow", pod)
                for pod in pods
            }
            self.upgrade(value)
            self.wait_for_pods()
        self.assertFalse(pods.items() & self.pods().items(), "a pod was not replaced")
        for pod, old_log in following.items():
            self.assertIn("Received SIGTERM", old_log.result())
            log = old_log.result().removeprefix(earlier[pod]) + self.kubectl(
                "logs", pod
            )
            self.assertFalse(WARNING.findall(log), f"{pod} has warned:\n{log}")

    def _written(self) -> set[str]:
        lines = self.kubectl("logs", "load").splitlines()
        return {line.split()[1] for line in lines if line.startswith("wrote ")}

    def check_load(self) -> None:
        """Check that all clients go on, and that none of their requests has failed."""
        before = self._written()

        def all_go_on() -> bool:
            counts = Counter(key.rpartition("-")[0] for key in self._written() - before)
            return all(counts[client] >= WRITES_MIN for client in self.clients)

        self.wait_until("all clients go on", all_go_on)
        lines = self.kubectl("logs", "load").splitlines()
        failed = [line for line in lines if not line.startswith("wrote ")]
        if failed:
            self.fail("\n".join([f"{len(failed)} requests failed", *failed[:20]]))

    def _check_node(self, number: int, nodes: int, written: set[str]) -> None:
        names = {f"kvs-{n}.kvs:8080" for n in range(nodes)}

        def is_healthy(port: int) -> bool:
            status = self.status(number, port)
            self.assertEqual(set(status["view"]), names)
            self.assertEqual(set(status["alive"]), names)
            self.assertEqual(status["compaction"]["blocked_s"], {})
            # A replica that serves lists its own keys, and not those of another one.
            return bool(status["role"] == "proxy" or status["standing"] == "serving")

        self.wait_until(
            f"kvs-{number} is healthy", lambda: all(map(is_healthy, self.ports))
        )
        self.wait_until(
            f"kvs-{number} has all keys",
            lambda: written <= set(self.kvs(number, "ls").split()),
        )
        log = self.kubectl("logs", f"kvs-{number}")
        self.assertIsNone(FAULTS.search(log), log)

    def show_state(self) -> None:
        """Print the objects, and the end of each log."""
        print(self.kubectl("get", "pods,jobs,persistentvolumeclaims", "-o=wide"))
        for pod in self.kubectl("get", "pods", "-o=name").split():
            try:
                print(f"{pod}:", self.kubectl("logs", "--tail=40", pod), sep="\n")
            except FailTest as error:
                print(error)


def _config_map(files: dict[str, str]) -> dict[str, object]:
    metadata = {"name": "load"}
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": metadata,
        "data": files,
    }


def _load_pod(kinds: tuple[str, ...], env: dict[str, str]) -> dict[str, object]:
    container = {
        "name": "load",
        "image": IMAGE,
        "imagePullPolicy": "IfNotPresent",
        "command": ["python3", "/load/load.py", *kinds],
        "env": [{"name": name, "value": value} for name, value in env.items()],
        "volumeMounts": [{"name": "load", "mountPath": "/load"}],
        "securityContext": {
            "runAsNonRoot": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "load", "labels": {"kvs-client": "true"}},
        "spec": {
            "restartPolicy": "Never",
            "containers": [container],
            "volumes": [{"name": "load", "configMap": {"name": "load"}}],
        },
    }
