"""One release of the Helm chart for each site, with namespaces in place of clusters."""

from __future__ import annotations

import json

from twisted.trial.unittest import FailTest

from .case import KubernetesCase

ADMITTED = "export KVS_TOKEN=$(kvs token --name=test --rights=read,write,admin)"


def _domain(site: KubernetesCase) -> str:
    return f"{site.namespace}.svc.cluster.local"


def _node_names(site: KubernetesCase) -> list[str]:
    return [f"kvs-{number}.kvs.{_domain(site)}:8080" for number in range(3)]


def _site_values(name: str, site: KubernetesCase, other: KubernetesCase) -> str:
    """Return the option of Helm that describes one of two sites."""
    labels = {"kubernetes.io/metadata.name": other.namespace}
    peers = [{"namespaceSelector": {"matchLabels": labels}}]
    values = {"name": name, "domain": _domain(site), "peers": peers}
    return f"--set-json=site={json.dumps(values)}"


class SiteTests(KubernetesCase):
    """The steps of "Several sites" in docs/operations/kubernetes.md."""

    def test_second_site_joins(self) -> None:
        """Both sites have all keys and a primary of their own; no request fails."""
        berlin, paris = self, KubernetesCase()
        paris.setUp()
        self.addCleanup(paris.kubectl, "delete", "namespace", paris.namespace)
        names = f"--set=tls.extraNames={{*.kvs.{paris.namespace}.svc}}"
        berlin.install(_site_values("berlin", berlin, paris), names)
        berlin.in_pod(f"{ADMITTED}; kvs put early 1")
        berlin.start_load("http", "redis")

        seeds = f"--set=site.join={{{','.join(_node_names(berlin))}}}"
        joining = _site_values("paris", paris, berlin), seeds
        refused = self.assertRaises(FailTest, paris.install, *joining)
        self.assertIn("Copy it from the first site", str(refused))
        for name in "kvs", "kvs-tls":
            secret = json.loads(berlin.kubectl("get", "secret", name, "-o=json"))
            secret["metadata"] = {"name": name}
            paris.kubectl("create", "--filename=-", given=json.dumps(secret))
        paris.install(*joining)
        paris.start_load("http", "redis")
        paris.kvs(0, "balance")

        paris.kvs(0, "put", "late", "2")
        self.assertEqual(paris.kvs(0, "get", "early").strip(), "1")
        self.wait_until("the write arrives", lambda: berlin.kvs(0, "get", "late"))
        for name, site in ("berlin", berlin), ("paris", paris):
            site.check_load()
            status = site.status(0)
            self.assertEqual(len(status["alive"]), 6)
            self.assertEqual(len(status["replicas"]), 3)
            self.assertCountEqual(status["sites"][name]["members"], _node_names(site))
            self.assertIn(status["sites"][name]["primary"], _node_names(site))
