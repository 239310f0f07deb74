"""What operators see of sites, and how replicas are spread over them."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cli.admin.drawn_clusters import Placed, clusters
from tests.support.cli.machines import CommandsCase
from tests.support.groups.machines import PORT, Machine
from twisted_kvs.cli.admin.placement import (
    lasting_sites,
    plan_with_sites,
    replica_counts,
    replicas_of,
)


class PlanTests(SynchronousTestCase):
    """For any views and sites."""

    @given(clusters(), st.text("abcd-", min_size=16, max_size=16))
    def test_plan(self, cluster: Placed, letters: str) -> None:
        """Each move replaces one replica; sites end even, and so do their machines."""
        _, k, leaving = cluster
        named = zip(cluster.views[0], letters, strict=False)
        sites = lasting_sites({n: site for n, site in named if site != "-"}, leaving)
        for move in plan_with_sites(cluster.views, k, sites, leaving):
            before = replicas_of(cluster.views[move.group], k, sites)
            for name in move.members_to_put_last(cluster.views[move.group], k, sites):
                self.assertEqual(
                    replicas_of(cluster.views[move.group], k, sites), before
                )
                cluster = cluster.put_last(move.group, name)
            after = replicas_of(cluster.views[move.group], k, sites)
            self.assertEqual(after, before - {move.old} | {move.new})
        if len(cluster.staying) < k:
            return
        replicas = [replicas_of(view, k, sites) for view in cluster.views]
        for held in replicas:
            self.assertNotIn(leaving, held)
            self.assertEqual(len(held), max(k, len({*sites.values()})))
            counts = Counter(map(sites.get, held))
            for proxy in cluster.staying - held:
                self.assertLessEqual(max(counts.values()), counts[sites.get(proxy)] + 1)
        for site in sites.values():
            own = [name for name in cluster.staying if sites.get(name) == site]
            load = replica_counts(replicas, own).values()
            self.assertLessEqual(max(load) - min(load), 1)


class CommandTests(CommandsCase):
    """Machines at several sites."""

    def start(self, sites: str, *, k: int, groups: int = 1) -> list[Machine]:
        """Start a machine for each name of a site."""
        names = sites.split()
        view = ",".join(f"10.0.0.{1 + n}:{PORT}" for n in range(len(names)))
        machines = [
            self.machine(groups, K=str(k), VIEW=view, KVS_SITE=x) for x in names
        ]
        self.network.advance(3)
        return machines

    def test_status_and_balance(self) -> None:
        """The status shows an extra replica, which balancing makes one of the K."""
        a, _, c, _ = self.start("berlin berlin paris paris", k=2)
        shown = self.kvs(a, "status").stdout
        self.assertIn(f"; for other sites: {c.name}\n", shown)
        self.assertRegex(shown, rf"\nparis +2, 3 .* 0.0 s +{c.name}\n")
        self.assertIn("kvs balance", shown)
        self.assertEqual(
            self.kvs(a, "balance").stdout,
            f"moved 1 replica; the replicas are {a.name}, {c.name}\n",
        )
        self.assertNotIn("kvs balance", self.kvs(a, "status").stdout)

    def test_metrics(self) -> None:
        """The metrics name the sites and their primaries."""
        a, b = self.start("berlin paris", k=1)
        text = a.ask("GET", "/metrics").body.decode()
        self.assertIn('kvs_site{site="berlin"} 1', text)
        self.assertIn(f'kvs_peer_site{{peer="{b.name}",site="paris"}} 1', text)
        self.assertIn(f'kvs_site_primary{{primary="{b.name}",site="paris"}} 1', text)

    def test_add_warns(self) -> None:
        """A mistyped or forgotten site is reported when its node is added."""
        [a, _] = self.start("berlin berlin", k=2)
        added = self.kvs(a, "add", self.machine(1, KVS_SITE="Berlin").name)
        self.assertIn("as node 2 in the site Berlin;", added.stdout)
        for text in added.stderr, self.kvs(a, "status").stdout:
            self.assertIn("Berlin HAS ONE NODE, and its name resembles berlin", text)
        self.assertIn("named no site", self.kvs(a, "add", self.machine(1).name).stderr)

    def test_groups(self) -> None:
        """Extra replicas move within their site, and the whole site can be removed."""
        a, b = self.start("berlin paris", k=1, groups=2)
        c = self.machine(2, KVS_SITE="paris")
        self.assertIn("moved 1 replica;", self.kvs(a, "add", c.name).stdout)
        self.assertRegex(self.kvs(a, "status").stdout, "paris .* group: (1, 2|2, 1)\n")
        self.assertEqual(
            a.ask("GET", "/kvs/status").fields["sites"]["berlin"],
            {"members": [a.name], "primary": a.name},
        )
        self.assertIn(f"to {c.name}", self.kvs(a, "remove", b.name).stderr)
        self.assertIn("holds 2 of 2 groups", self.kvs(a, "remove", c.name).stdout)
