"""A node finds the memory of its container, and fits its limits to it."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.startup import configured
from twisted_kvs.core.memory_limits import LEAST, MIB, PLENTY
from twisted_kvs.core.settings import Settings
from twisted_kvs.service.memory_size import find_memory_bytes, fit_memory

V2 = "30 20 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw"
V1 = "40 36 0:36 {} /v1 rw - cgroup cgroup rw,memory"
NO_V1_LIMIT = 9223372036854771712


class FindingTests(SynchronousTestCase):
    """Reads the files of made-up machines."""

    def find(self, cgroups: str, mounts: str, files: dict[str, object]) -> int:
        root = Path(self.mktemp())
        files = {"proc/self/cgroup": cgroups, "proc/self/mountinfo": mounts, **files}
        for name, content in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(f"{content}\n")
        return find_memory_bytes(root)

    def test_container_sees_its_cgroup_as_the_root(self) -> None:
        self.assertEqual(self.find("0::/", V2, {"cg/memory.max": MIB}), MIB)

    def test_lowest_ancestor_counts(self) -> None:
        files: dict[str, object] = {
            "cg/pods/pod/node/memory.max": "max",
            "cg/pods/pod/memory.max": 3 * MIB,
            "cg/pods/memory.high": 2 * MIB,
            "cg/other/memory.max": MIB,
        }
        self.assertEqual(self.find("0::/pods/pod/node", V2, files), 2 * MIB)

    def test_v1_container_mounts_only_its_own_cgroup(self) -> None:
        cgroups, mounts = "4:memory:/docker/a\n0::/", f"{V2}\n{V1.format('/docker/a')}"
        files: dict[str, object] = {"v1/memory.limit_in_bytes": 2 * MIB}
        self.assertEqual(self.find(cgroups, mounts, files), 2 * MIB)
        files["v1/memory.stat"] = f"rss 0\nhierarchical_memory_limit {MIB}"
        self.assertEqual(self.find(cgroups, mounts, files), MIB)

    def test_without_a_limit_the_machine_counts(self) -> None:
        machine = find_memory_bytes(Path(self.mktemp()))
        self.assertTrue(64 * MIB < machine < NO_V1_LIMIT)
        self.assertEqual(self.find("0::/", V2, {"cg/memory.max": "max"}), machine)
        files: dict[str, object] = {"v1/a/memory.limit_in_bytes": NO_V1_LIMIT}
        self.assertEqual(self.find("4:memory:/a", V1.format("/"), files), machine)


class FittingTests(SynchronousTestCase):
    """Derives the settings of nodes with so many MiB."""

    def fit(self, mib: int, **environ: str) -> Settings:
        return fit_memory(configured(**environ), mib * MIB).settings

    def test_plenty_of_memory_changes_nothing(self) -> None:
        self.assertEqual(self.fit(4096), configured().settings)
        self.assertEqual(self.fit(10**6).memory.step_bytes, PLENTY.step_bytes)

    def test_limits_grow_with_memory(self) -> None:
        """Each size also passes the assertions on the relations of the limits."""
        limits = [self.fit(mib).memory.step_bytes for mib in range(32, 5000, 96)]
        self.assertEqual(limits, sorted(limits))
        self.assertEqual((limits[0], limits[-1]), (LEAST.step_bytes, PLENTY.step_bytes))

    def test_a_limit_that_is_set_stays_even_if_it_is_the_default(self) -> None:
        self.assertEqual(self.fit(256).body_bytes_in_flight_max, LEAST.bodies_bytes)
        settings = self.fit(
            256, KVS_BODY_BYTES_IN_FLIGHT_MAX="256mb", KVS_CONNECTIONS_MAX="8192"
        )
        self.assertEqual(settings.body_bytes_in_flight_max, 256 * MIB)
        self.assertIsNone(settings.several_bodies_bytes_max)
        self.assertEqual(settings.connections_max, 8192)

    def test_largest_body_always_fits(self) -> None:
        settings = self.fit(256, KVS_VALUE_BYTES_MAX="16mb")
        self.assertGreater(settings.body_bytes_in_flight_max, settings.body_bytes_max)

    def test_groups_share_the_memory(self) -> None:
        memory = self.fit(1088, KVS_GROUPS="4").memory
        self.assertEqual(memory.total_bytes, 1088 * MIB)
        self.assertEqual(memory.process_bytes, 256 * MIB)
        self.assertEqual(memory.step_bytes, LEAST.step_bytes)
