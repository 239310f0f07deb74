"""The Helm chart, while clients write and read at both ports."""

from __future__ import annotations

from itertools import product

from twisted.trial.unittest import FailTest

from .case import STEP_S, UPDATES, WAIT, KubernetesCase


class ChartTests(KubernetesCase):
    """The life of one cluster: each step needs the one before."""

    def test_no_request_fails(self) -> None:
        """
        Updates, scaling, and deleted pods or volumes fail no request, lose no write and
        leave no member dead.
        """
        with self.step("install", nodes=3):
            self.install()
            self.start_load("http", "redis")
        self.check_secured()
        generated = self.secrets()

        for number in range(1, UPDATES + 1):
            changed = f"env.KVS_STREAMS_MAX={500 + number}"
            self.rolling_update(f"rolling update {number}", changed, nodes=3)
        with self.step("deleted pod", nodes=3):
            self.replace_pod("kvs-1")
        with self.step("deleted volume", nodes=3):
            self.replace_pod("kvs-0", with_volume=True)

        pods = self.pods()
        with self.step("3 -> 5 nodes", nodes=5):
            self.upgrade("nodes=5")
        with self.step("deleted volume of a node that has joined", nodes=5):
            self.replace_pod("kvs-3", with_volume=True)
        with self.step("5 -> 3 nodes", nodes=3):
            self.upgrade("nodes=3")
        with self.step("back to 5 nodes, one of them with its old volume", nodes=5):
            self.kubectl("delete", "persistentvolumeclaim/data-kvs-4")
            self.command("helm", "rollback", "kvs", *WAIT)
        self.assertLessEqual(pods.items(), self.pods().items(), "scaling restarts pods")
        self.assertEqual(self.secrets(), generated)

    def test_more_groups(self) -> None:
        """A split loses no key; afterwards no request fails, and groups stay."""
        self.install()
        admitted = "export KVS_TOKEN=$(kvs token --name=test --rights=read,write)"
        keys = [f"old{n}" for n in range(8)]
        for key in keys:
            self.in_pod(f"{admitted}; kvs put {key} {key}")
        # A rolling split is a partition, and Redis clients must support clusters.
        with self.step("1 -> 2 groups", nodes=3):
            self.upgrade("groups=2")
            self.wait_for_pods()
            self.ports = [8081, 8082]
            self.start_load("http")
        for number, key in product(range(3), keys):
            self.assertEqual(self.kvs(number, "get", key).strip(), key)
        refused = self.assertRaises(FailTest, self.upgrade, "groups=1")
        self.assertIn("groups cannot be joined", str(refused))
        changed = "env.KVS_STREAMS_MAX=500"
        self.rolling_update("rolling update with groups", changed, nodes=3)
        with self.step("3 -> 4 nodes with groups", nodes=4):
            self.upgrade("nodes=4")
        refused = self.assertRaises(FailTest, self.upgrade, "nodes=3,replicas=1")
        self.assertIn("nodes: got 3, expected at least 4", str(refused))
        with self.step("4 -> 3 nodes with groups", nodes=3):
            self.upgrade("nodes=3")
        # Replicas that the same update adds have no data yet.
        self.kubectl("scale", "statefulset/kvs", "--replicas=6")
        refused = self.assertRaises(FailTest, self.upgrade, "nodes=3,replicas=5")
        self.assertIn("nodes: got 3, expected at least 4", str(refused))

    def test_installed_again(self) -> None:
        """Secrets that were given are used, and outlive the release like its data."""
        entries = (f"--from-literal={name}={name * 8}" for name in ("secrets", "auth"))
        self.kubectl("create", "secret", "generic", "own", *entries)
        self.install("--set=secret.name=own")
        self.assertEqual(self.in_pod("cat /run/kvs/auth"), "auth" * 8)
        admitted = "KVS_TOKEN=$(kvs token --name=test --rights=read,write)"
        self.in_pod(f"{admitted} kvs put colour green")
        authority = self.in_pod("cat /run/tls/ca.crt")
        self.command("helm", "uninstall", "kvs")
        self.wait_until("the pods are gone", lambda: not self.pods())
        self.install("--set=secret.name=own")
        self.assertEqual(self.in_pod(f"{admitted} kvs get colour"), "green")
        self.assertEqual(self.in_pod("cat /run/tls/ca.crt"), authority)

    def secrets(self) -> str:
        return self.kubectl("get", "secrets", "kvs", "kvs-tls", "-o=json")

    def check_secured(self) -> None:
        """Check that a client needs a token, and TLS."""
        for line, reason in (
            ("kvs ls", "token"),
            ("env -u KVS_CA kvs ls --node=http://localhost:8080", "requires TLS"),
        ):
            refused = self.assertRaises(FailTest, self.in_pod, line)
            self.assertIn(reason, str(refused))

    def replace_pod(self, name: str, *, with_volume: bool = False) -> None:
        """Delete a pod, and wait until Kubernetes has made a new one."""
        claim = f"persistentvolumeclaim/data-{name}"
        old_pod = self.pods()[name]
        old_volume = self.kubectl("get", claim, "-o=jsonpath={.spec.volumeName}")
        if with_volume:
            # Kubernetes keeps the claim until its pod is gone.
            self.kubectl("delete", claim, "--wait=false")
        self.kubectl("delete", f"pod/{name}")
        self.wait_until("a new pod", lambda: self.pods().get(name, old_pod) != old_pod)
        self.kubectl(
            "wait", "--for=condition=Ready", f"pod/{name}", f"--timeout={STEP_S}s"
        )
        volume = self.kubectl("get", claim, "-o=jsonpath={.spec.volumeName}")
        self.assertEqual(volume != old_volume, with_volume)
