"""
What Helm makes of the chart, without a cluster; ``.ci/run manifests`` runs this.

``helm template`` sees no installed objects.  So the tests render a copy of the chart,
whose one ``lookup`` reads a file.  ``tests/kubernetes`` uses the real one.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml
from cryptography import x509
from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT
from twisted_kvs.cli.admin.haproxy import CHECKS, DEAD_AFTER, DEFAULTS, TLS_CHECKS
from twisted_kvs.service.auth_file import read_auth_file

[RELEASED] = PROJECT.glob("tests/releases/*/*.tgz")
LOOKUP = "lookup (index . 1) (index . 2) $root.Release.Namespace (last .)"
FROM_FILE = 'dig (index . 2) (last .) dict ($root.Files.Get "installed" | fromJson)'
QUICK = "tls.generate=false"
"""Making the keys takes most of the time."""
BALANCER, NO_BALANCER = "balancer.enabled=true", "balancer.enabled=false"
Object = dict[str, Any]


class Refusal(Exception):
    """Helm has refused the values."""


class _StrictLoader(yaml.SafeLoader):
    """Refuses a key that appears twice, as Kubernetes does."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> Any:
        keys = [key.value for key, _ in node.value]
        assert len(set(keys)) == len(keys), keys
        return super().construct_mapping(node, deep)


def only(objects: Sequence[Object], kind: str) -> Object:
    """Return the one object of a kind."""
    [found] = [one for one in objects if one["kind"] == kind]
    return found


def names(objects: Sequence[Object]) -> list[str]:
    """Return ``Kind/name`` of each object, in order."""
    return sorted(f"{one['kind']}/{one['metadata']['name']}" for one in objects)


def pod(objects: Sequence[Object], kind: str = "StatefulSet") -> Object:
    """Return the specification of the pods that an object makes."""
    spec = only(objects, kind)["spec"]
    found: Object = spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"]
    return found


def pods(objects: Sequence[Object]) -> list[Object]:
    """Return the specifications of the pods of nodes and jobs."""
    return [pod(objects, kind) for kind in ("StatefulSet", "Job", "CronJob")]


def variables(spec: Object) -> list[tuple[str, str | None]]:
    """Return the variables of a pod's container."""
    return [(one["name"], one.get("value")) for one in spec["containers"][0]["env"]]


def certified(objects: Sequence[Object]) -> x509.SubjectAlternativeName:
    """Return the names in the generated certificate."""
    [secret] = [one for one in objects if one.get("type") == "kubernetes.io/tls"]
    found = x509.load_pem_x509_certificate(base64.b64decode(secret["data"]["tls.crt"]))
    return found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


class ChartCase(SynchronousTestCase):
    """Renders a copy of the chart."""

    def setUp(self) -> None:
        """Copy the chart into a parent chart, which has no dependency yet."""
        self.parent = Path(self.mktemp()).absolute()
        self.chart = self.parent / "charts" / "twisted-kvs"
        shutil.copytree(PROJECT / "deploy" / "chart", self.chart)
        checks = self.chart / "templates" / "_checks.tpl"
        checks.write_text(checks.read_text("utf-8").replace(LOOKUP, FROM_FILE), "utf-8")
        self.install([])

    def install(self, objects: Sequence[Object]) -> None:
        """Let the chart see these objects."""
        by_kind: dict[str, Object] = {}
        for one in objects:
            by_kind.setdefault(one["kind"], {})[one["metadata"]["name"]] = one
        (self.chart / "installed").write_text(json.dumps(by_kind), "utf-8")

    def render(
        self, *values: str, release: str = "kvs", chart: Path | None = None
    ) -> list[Object]:
        """Return the objects for these values, each as for ``--set``."""
        command = ["helm", "template", release, str(chart or self.chart)]
        command += [f"--set={value}" for value in values]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Refusal(done.stderr)
        return list(filter(None, yaml.load_all(done.stdout, _StrictLoader)))

    def assert_refused(self, reason: str, *values: str, **more: Any) -> None:
        refusal = self.assertRaises(Refusal, self.render, *values, **more)
        self.assertIn(reason, str(refusal))


class ReleasedTests(ChartCase):
    """What worked with the chart of the last release keeps working."""

    def test_same_objects(self) -> None:
        """An upgrade changes no name, selector, volume or container."""

        def lasting(objects: list[Object]) -> list[object]:
            # Secrets are random, and a job is replaced at each change.
            return [
                one["metadata"] if one["kind"] == "Secret" else one
                for one in objects
                if one["kind"] != "Job"
            ]

        for release, values in (
            ("kvs", "nodes=3"),
            ("other", "nodes=7,groups=4,secret.name=own,tls.secretName=mine"),
            ("a" * 46, "tls.mode=none,env.KVS_DRAIN_S=2.5,storage.className=fast"),
            ("a" * 51, f"{QUICK},membersJob=false,imagePullSecrets[0].name=pull"),
            ("kvs", f"{QUICK},podAnnotations.a=b,nodeSelector.c=d,global.team=data"),
        ):
            old = self.render(values, release=release, chart=RELEASED)
            self.install([])
            new = self.render(values, release=release)
            self.assertEqual(lasting(new), lasting(old))
            self.install(old)
            upgraded = self.render(values, release=release)
            self.assertEqual(upgraded, [one for one in new if one["kind"] != "Secret"])

    def test_job_with_the_new_image(self) -> None:
        """The program of the old chart's job finds all that it imports."""
        [container] = pod(self.render(QUICK, chart=RELEASED), "Job")["containers"]
        words = [*container["command"], *container.get("args", ())]
        imports = re.findall("(?m)^from twisted_kvs.*", "\n".join(words))
        self.assertEqual(len(imports), 4)
        subprocess.run([sys.executable, "-c", "\n".join(imports)], check=True)

    def test_variable_that_is_installed_twice(self) -> None:
        """It stays so, because Helm 3 would delete both entries with one of them."""
        old = self.render(QUICK, "env.K=2", chart=RELEASED)
        # As the chart of 0.3.0 has installed it, and later ones have kept it.
        pod(old)["containers"][0]["env"].insert(2, {"name": "K", "value": "3"})
        self.install(old)
        new = self.render(QUICK, "env.K=2")
        self.assertEqual(pod(new)["containers"], pod(old)["containers"])

    def test_reused_values(self) -> None:
        """With ``--reuse-values`` the new defaults are missing, and nothing changes."""
        changes = (
            (QUICK, "secret.generate=false", "balancer.enabled=auto"),
            (QUICK, "backup.enabled=true", BALANCER),
        )
        wanted = [[*filter(_has_spec, self.render(*values))] for values in changes]
        show = ["helm", "show", "values", str(RELEASED)]
        reused = yaml.safe_load(subprocess.check_output(show))
        # Values may have been reused since 0.3.0, which had none of these.
        for name in "nameOverride", "fullnameOverride", "site", "backup", "userId":
            del reused[name]
        (self.chart / "values.yaml").write_text(yaml.safe_dump(reused), "utf-8")
        found = [[*filter(_has_spec, self.render(*values))] for values in changes]
        self.assertEqual(found, wanted)


def _has_spec(one: Object) -> bool:
    return "spec" in one


class SiteTests(ChartCase):
    """One release for each site."""

    PARIS = QUICK, "site.name=paris", "site.domain=paris.example"
    JOIN = "site.join={a:8080,b:8080}"
    PEERS = "site.peers[0].ipBlock.cidr=10.1.0.0/16"

    def test_first_site(self) -> None:
        """Its nodes found the cluster, under names that other sites can resolve."""
        objects = self.render(*self.PARIS)
        found = dict(variables(pod(objects)))
        self.assertEqual(found["KVS_SITE"], "paris")
        self.assertEqual(found["IPPORT"], "$(POD_NAME).kvs.paris.example:8080")
        self.assertIn("kvs-2.kvs.paris.example:8080", str(found["VIEW"]))
        [job] = pod(objects, "Job")["containers"]
        self.assertEqual(job["command"][-1], ".kvs.paris.example:8080")

    def test_key_patterns(self) -> None:
        """They reach the pods as lists with commas."""
        patterns = "site.idKeys={bull:*:id}", "site.orderedKeys={bull:*,3/*}"
        found = dict(variables(pod(self.render(*self.PARIS, *patterns))))
        self.assertEqual(found["KVS_ID_KEYS"], "bull:*:id")
        self.assertEqual(found["KVS_ORDERED_KEYS"], "bull:*,3/*")
        found = dict(variables(pod(self.render("majorityKeys={docket:*,4/*}"))))
        self.assertEqual(found["KVS_MAJORITY_KEYS"], "docket:*,4/*")
        patterns = "site.localKeys={paris:*,rome:*}", "exemptKeys={docket:*}"
        found = dict(variables(pod(self.render(*self.PARIS, *patterns))))
        self.assertEqual(found["KVS_LOCAL_KEYS"], "paris:*,rome:*")
        self.assertEqual(found["KVS_EXEMPT_KEYS"], "docket:*")

    def test_further_site(self) -> None:
        """Its nodes join; they need the cluster's secret and an open network."""
        values = *self.PARIS, self.JOIN, "secret.generate=false"
        self.assert_refused("site.peers: is empty", *values)
        self.assert_refused("Copy it from", *self.PARIS, self.JOIN, self.PEERS)
        objects = self.render(*values, self.PEERS, NO_BALANCER)
        found = dict(variables(pod(objects)))
        self.assertEqual(
            (found["KVS_JOIN"], found.get("VIEW")), ("a:8080,b:8080", None)
        )
        policy = only(objects, "NetworkPolicy")["spec"]
        for peers in policy["ingress"][0]["from"], policy["egress"][0]["to"]:
            self.assertIn({"ipBlock": {"cidr": "10.1.0.0/16"}}, peers)

    def test_changes(self) -> None:
        """A release can take a site, but Helm refuses what no pod would start with."""
        self.install(self.render(QUICK))
        self.render(QUICK, "site.name=paris")
        self.assert_refused("site.domain: ", *self.PARIS)
        self.install([])
        self.install(self.render(QUICK, "site.name=paris"))
        self.render(QUICK, "site.name=paris")
        self.assert_refused("env.KVS_OLD_SITE=paris", QUICK)
        self.render(QUICK, "site.name=rome", "env.KVS_OLD_SITE=paris")


class NameTests(ChartCase):
    """Kubernetes takes the names for every release that Helm takes."""

    def test_names_that_look_like_numbers(self) -> None:
        """The name of a secret stays a text."""
        objects = self.render(QUICK, "secret.name=20.27")
        self.assertEqual(only(objects, "Secret")["metadata"]["name"], "20.27")
        self.assertNotIn(": 20.27", json.dumps(objects))

    def test_values_that_are_null(self) -> None:
        """A value without which the cluster would not work is refused by its name."""
        for value in ("tls.days", "tls.mode", "storage.size"):
            self.assert_refused(value.partition(".")[2], f"{value}=null")

    def test_long_names(self) -> None:
        """Names and labels fit, differ between releases, and agree with each other."""
        seen: list[str] = []
        odd = ("a" * 41 + "-" + "b" * 11, "shop.example.org")
        for release in (*("a" * n for n in (45, 46, 47, 52, 53)), *odd):
            objects = self.render("backup.enabled=true", release=release)
            seen += names(objects)
            for one in objects:
                # Kubernetes adds 11 characters to these two, for labels and jobs.
                limit = 52 if one["kind"] in ("StatefulSet", "CronJob") else 63
                name, labels = (
                    one["metadata"]["name"],
                    one["metadata"].get("labels", {}),
                )
                self.assertLessEqual(len(name), limit, name)
                for text in (name, *labels.values()):
                    self.assertTrue(re.fullmatch(r"[a-z][-a-z\d]{,61}[a-z\d]", text))
            nodes = only(objects, "StatefulSet")["metadata"]["name"]
            self.assertIn(f"Service/{nodes}", names(objects))
            self.assertIn(f"Service/{nodes}-client", names(objects))
            self.assertIn(
                ("IPPORT", f"$(POD_NAME).{nodes}:8080"), variables(pod(objects))
            )
            self.assertIn(nodes, pod(objects, "Job")["containers"][0]["command"])
            backup = variables(pod(objects, "CronJob"))
            self.assertIn(("KVS_NODE", f"{nodes}-client:8080"), backup)
            hosts = certified(objects).get_values_for_type(x509.DNSName)
            self.assertLessEqual(
                {f"{nodes}-client", f"*.{nodes}.default.svc"}, {*hosts}
            )
        self.assertEqual(len(set(seen)), len(seen))


class DependencyTests(ChartCase):
    """The chart inside another one."""

    def depend(self, *aliases: str, condition: str = "{}.enabled") -> None:
        entries = [
            {"name": "twisted-kvs", "version": "*", "alias": alias}
            | {"condition": condition.format(alias)}
            for alias in aliases
        ]
        chart = {"apiVersion": "v2", "name": "kvs", "version": "1.0.0"}
        text = json.dumps({**chart, "dependencies": entries})
        (self.parent / "Chart.yaml").write_text(text, "utf-8")

    def shop(self, *values: str) -> list[Object]:
        return self.render(*values, release="shop", chart=self.parent)

    def test_enabled(self) -> None:
        """It turns the chart on and off; where it cannot, Helm says why."""
        self.depend("cache")
        self.assertEqual(self.shop("cache.enabled=false"), [])
        # As with the chart of 0.3.0, the alias is no part of a name.
        self.assertIn("StatefulSet/shop", names(self.shop("cache.enabled=true")))
        self.depend("cache", condition="")
        reason = "condition: cache.enabled"
        self.assert_refused(reason, "cache.enabled=false", chart=self.parent)

    def test_aliases(self) -> None:
        """Two clusters of one release share no object and no selector."""
        self.depend("cache", "flags")
        self.assert_refused("would both name their objects kvs", chart=self.parent)
        both = "cache.backup.enabled=true,flags.backup.enabled=true"
        for values, wanted in (
            ("cache.nameOverride=cache", {"shop-cache", "shop"}),
            ("cache.nameOverride=a,flags.fullnameOverride=kvs", {"shop-a", "kvs"}),
        ):
            objects = self.shop(both, values)
            self.assertEqual(len({*names(objects)}), len(objects))
            sets = [one for one in objects if one["kind"] == "StatefulSet"]
            self.assertEqual({one["metadata"]["name"] for one in sets}, wanted)
            self.assertNotEqual(*(one["spec"]["selector"] for one in sets))

    def test_global(self) -> None:
        """All pods use the parent's registry and its secrets for pulling."""
        self.depend("cache")
        values = (
            f"cache.{QUICK},cache.backup.enabled=true,cache.imagePullSecrets[0].name=a",
            "global.imageRegistry=mirror.example,global.imagePullSecrets={a,b}",
        )
        for given, wanted in (
            ("twisted-kvs:0.4.0", "mirror.example/twisted-kvs:0.4.0"),
            ("team/kvs", "mirror.example/team/kvs"),
            ("own.example/kvs", "own.example/kvs"),
            ("localhost:5000/kvs", "localhost:5000/kvs"),
        ):
            for spec in pods(self.shop(*values, f"cache.image={given}")):
                self.assertEqual(spec["containers"][0]["image"], wanted)
                self.assertEqual(spec["imagePullSecrets"], [{"name": n} for n in "ab"])

    def test_null_in_the_parent(self) -> None:
        """The values of a parent can remove the chart's defaults."""
        self.depend("cache")
        values = "cache: {resources: null, groups: 2, env: {KVS_DRAIN_S: null}}"
        (self.parent / "values.yaml").write_text(values, "utf-8")
        spec = pod(self.shop(f"cache.{QUICK}"))
        self.assertEqual(spec["containers"][0]["resources"], {})
        self.assertNotIn("KVS_DRAIN_S", dict(variables(spec)))


class ValueTests(ChartCase):
    """Ordinary values give what they say."""

    def test_null(self) -> None:
        """Null removes a default."""
        for values in ("resources=null", "resources=null,groups=2,env=null"):
            objects = self.render(QUICK, values, "podAnnotations=null,backup=null")
            self.assertEqual(pod(objects)["containers"][0]["resources"], {})

    def test_overridden(self) -> None:
        """A variable or an annotation that the chart also sets appears once."""
        objects = self.render(
            f"{QUICK},env.KVS_REDIS_ANNOUNCE=lb.example:6379,env.K=2",
            r"podAnnotations.prometheus\.io/scrape=false",
            r"podAnnotations.prometheus\.io/path=",
        )
        found = variables(pod(objects))
        self.assertEqual(len(dict(found)), len(found))
        self.assertIn(("KVS_REDIS_ANNOUNCE", "lb.example:6379"), found)
        self.assertIn(("K", "2"), found)
        template = only(objects, "StatefulSet")["spec"]["template"]
        annotations = template["metadata"]["annotations"]
        self.assertEqual(annotations["prometheus.io/scrape"], "false")
        self.assertEqual(annotations["prometheus.io/path"], "")

    def test_addresses_in_the_certificate(self) -> None:
        """IP addresses are certified as such, and host names as host names."""
        given = "tls.extraNames={10.1.2.3,fd00::1,[fd00::2],1.example}"
        found = certified(self.render(given))
        addresses = {*map(str, found.get_values_for_type(x509.IPAddress))}
        self.assertEqual(addresses, {"127.0.0.1", "10.1.2.3", "fd00::1", "fd00::2"})
        hosts = found.get_values_for_type(x509.DNSName)
        self.assertEqual([h for h in hosts if re.search(r"\d", h)], ["1.example"])
        self.assert_refused("10.1.2.300", "tls.extraNames={10.1.2.300}")
        for no_host in "kvs.example:8080", "https://kvs.example:8080", "a.org b.org":
            self.assert_refused("expected a host", f"tls.extraNames={{{no_host}}}")

    def test_user(self) -> None:
        """No pod has a fixed id with ``auto``, and any user can read its secrets."""
        ids = ("runAsUser", "runAsGroup", "fsGroup")
        for given, user, mode in ("auto", None, 0o444), (10**9, 10**9, 0o440):
            for spec in pods(self.render(QUICK, f"backup.enabled=true,userId={given}")):
                security = spec["securityContext"]
                self.assertEqual([*map(security.get, ids)], [user] * 3)
                self.assertTrue(security["runAsNonRoot"])
                sources = [v.get("secret", v.get("projected")) for v in spec["volumes"]]
                self.assertEqual({s["defaultMode"] for s in sources if s}, {mode})


class SecretTests(ChartCase):
    """The chart generates a secret only for a new cluster."""

    def test_two_lines(self) -> None:
        """Applications and operators have different secrets for their tokens."""
        path = self.parent / "auth"
        entries = only(self.render(QUICK), "Secret")["stringData"]
        path.write_text(entries["auth"], "utf-8")
        self.assertEqual(len(set(read_auth_file(str(path)))), 2)

    def test_mistyped(self) -> None:
        """An upgrade with a name that no secret has is refused."""
        installed = self.render("secret.name=own")
        self.install(installed)
        self.assert_refused("The pods use the secret own:", "secret.name=onw")
        self.assert_refused("The pods use the secret own:")
        self.assert_refused("secret kvs-tls:", "secret.name=own,tls.secretName=x")
        self.install([*installed, {"kind": "Secret", "metadata": {"name": "copy"}}])
        self.assertNotIn("Secret", str(names(self.render("secret.name=copy"))))

    def test_one_name_for_both(self) -> None:
        """The generated certificate would collide with the cluster's secret."""
        for values in "secret.name=own,tls.secretName=own", "tls.secretName=kvs":
            self.assert_refused("expected another name", values)

    def test_new_certificate(self) -> None:
        """One is generated when TLS is turned on, or the old one was deleted."""
        for before in self.render("tls.mode=none"), self.render(QUICK):
            self.install(before)
            self.assertIn("Secret/kvs-tls", names(self.render()))

    def test_volumes_that_remain(self) -> None:
        """A new secret is refused for old volumes, unless they are being deleted."""
        [claim] = only(self.render(QUICK), "StatefulSet")["spec"][
            "volumeClaimTemplates"
        ]
        claim["kind"], claim["metadata"]["name"] = "PersistentVolumeClaim", "data-kvs-0"
        self.install([claim])
        self.assert_refused("such as data-kvs-0", QUICK)
        changes: list[Object] = [{"deletionTimestamp": "2027-01-01"}, {"labels": {}}]
        for change in changes:
            self.install([{**claim, "metadata": claim["metadata"] | change}])
            self.assertIn("Secret/kvs", names(self.render(QUICK)))


class SizeTests(ChartCase):
    """``nodes`` stays within the guarantees."""

    def test_at_most_16(self) -> None:
        """A larger cluster of an earlier chart may stay or shrink, but not grow."""
        self.assert_refused("nodes: got 17, expected at most 16", "nodes=17")
        installed = self.render(QUICK, chart=RELEASED)
        only(installed, "StatefulSet")["spec"]["replicas"] = 20
        self.install(installed)
        for nodes in (20, 18):
            found = only(self.render(QUICK, f"nodes={nodes}"), "StatefulSet")
            self.assertEqual(found["spec"]["replicas"], nodes)
        self.assert_refused("expected at most 16", QUICK, "nodes=21")

    def test_a_replica_stays(self) -> None:
        """Fewer pods stop than a key has replicas, before and after the upgrade."""
        for before, after, least in (
            ("replicas=3", "replicas=3", 6),
            ("groups=2", "groups=2", 6),
            ("replicas=1", "replicas=1", 8),
            ("replicas=2", "replicas=7", 7),
            ("replicas=5", "replicas=2", 7),
            ("env.K=2", "replicas=5", 7),
            ("replicas=5", "env.K=2", 7),
        ):
            self.install(self.render(QUICK, "nodes=8", before, chart=RELEASED))
            self.render(QUICK, after, f"nodes={least}")
            reason = f"nodes: got {least - 1}, expected at least {least}"
            self.assert_refused(reason, QUICK, after, f"nodes={least - 1}")

    def test_groups_stay(self) -> None:
        """Groups cannot be joined."""
        self.install(self.render(QUICK, "groups=4"))
        self.assert_refused("groups cannot be joined", QUICK, "groups=2")


class BackupTests(ChartCase):
    """The CronJob; ``tests/kubernetes`` restores one of its backups."""

    def test_is_a_client(self) -> None:
        """The network policy admits its pod, and no service leads to it."""
        self.assertNotIn("CronJob/kvs-backup", names(self.render(QUICK)))
        for mode, wanted in ("require", "/run/kvs/ca.crt"), ("none", None):
            values = QUICK, NO_BALANCER, f"backup.enabled=true,tls.mode={mode}"
            objects = self.render(*values)
            job = only(objects, "CronJob")["spec"]["jobTemplate"]["spec"]
            [clients] = only(objects, "NetworkPolicy")["spec"]["ingress"][1]["from"]
            labels = job["template"]["metadata"]["labels"]
            self.assertEqual(labels, clients["podSelector"]["matchLabels"])
            found = dict(variables(pod(objects, "CronJob")))
            self.assertEqual(found.get("KVS_CA"), wanted)

    def test_claim(self) -> None:
        """The chart creates it once, and never where it could not see that it has."""
        enabled = f"{QUICK},backup.enabled=true"
        objects = self.render(enabled)
        metadata = only(objects, "PersistentVolumeClaim")["metadata"]
        self.assertEqual(metadata["annotations"]["helm.sh/hook-delete-policy"], "never")
        self.assertNotIn("labels", metadata)
        self.assert_refused("backup.claim: expected", enabled, "secret.generate=false")
        for installed, given, used in ([], "own", "own"), (objects, "", "kvs-backup"):
            self.install(installed)
            found = self.render(enabled, f"backup.claim={given}")
            self.assertNotIn("PersistentVolumeClaim", str(names(found)))
            volume = pod(found, "CronJob")["volumes"][-1]
            self.assertEqual(volume["persistentVolumeClaim"], {"claimName": used})

    def test_failure_deletes_nothing(self) -> None:
        """Old backups stay if no node answers; an unknown one is not restored."""
        objects = self.render(QUICK, "backup.enabled=true,backup.keep=1")
        *program, _, keep = pod(objects, "CronJob")["containers"][0]["command"]
        place, auth = self.parent / "backups", self.parent / "auth"
        auth.write_text(only(objects, "Secret")["stringData"]["auth"], "utf-8")
        place.mkdir()
        old = [place / f"2027-01-0{day}T031700Z.backup" for day in (1, 2)]
        for path in old:
            path.touch()
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            env = {
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "KVS_AUTH_FILE": str(auth),
                "KVS_NODE": f"127.0.0.1:{refusing.getsockname()[1]}",
            }
            for more, said in (
                ({}, env["KVS_NODE"]),
                ({"RESTORE": "monday"}, f"has:\n{old[0].name}\n{old[1].name}\n"),
                ({"RESTORE": ""}, "no such backup"),
                ({"RESTORE": "latest"}, f"restoring {old[1].name}"),
            ):
                done = subprocess.run(
                    [*program, place, keep],
                    env=env | more,
                    capture_output=True,
                    text=True,
                    check=False,
                )
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(said, done.stdout + done.stderr)
                self.assertEqual(sorted(place.iterdir()), old)

    def test_good_backups_stay(self) -> None:
        """Neither an incomplete backup nor an empty one uses up a good one."""
        objects = self.render(QUICK, "backup.enabled=true,backup.keep=1")
        *program, _, keep = pod(objects, "CronJob")["containers"][0]["command"]
        place, fake = self.parent / "backups", self.parent / "kvs"
        fake.write_text(
            '#!/bin/sh\n[ "$1" = export ] || exit 0\n'
            'echo "$LINE" > "$3$SUFFIX"\n[ -z "$SUFFIX" ] || exit 5\n',
            "utf-8",
        )
        fake.chmod(0o700)
        place.mkdir()
        key = '{"type":"key","key":"k"}'
        good = place / "2001-01-01T031700Z.backup"
        good.write_text(key, "utf-8")
        (place / "2001-01-02T031700Z.backup.incomplete").touch()
        for line, suffix, status, left in (
            ('{"type":"key","key":"~link:version"}', "", 5, [".backup", ".incomplete"]),
            (key, ".incomplete", 5, [".backup", ".incomplete"]),
            (key, "", 0, [".backup"]),
        ):
            path = f"{self.parent}:{os.environ['PATH']}"
            done = subprocess.run(
                [*program, place, keep],
                env={"PATH": path, "LINE": line, "SUFFIX": suffix},
                capture_output=True,
                check=False,
            )
            self.assertEqual(done.returncode, status, done.stderr)
            self.assertEqual([one.suffix for one in sorted(place.iterdir())], left)
            self.assertEqual(good.exists(), bool(status))


class BalancerTests(ChartCase):
    """HAProxy leads Redis clients to the primary."""

    def added(self, *values: str) -> list[Object]:
        """Return the objects that the balancer adds or changes."""
        values = QUICK, "secret.generate=false", *values
        without = self.render(NO_BALANCER, *values)
        return [one for one in self.render(*values) if one not in without]

    def test_no_rights(self) -> None:
        """It changes no node, has no role or secret, and admits only clients."""
        added = self.added()
        kinds = "ConfigMap Deployment NetworkPolicy PodDisruptionBudget Service"
        self.assertEqual(names(added), [f"{x}/kvs-primary" for x in kinds.split()])
        template = only(added, "Deployment")["spec"]["template"]
        self.assertFalse(template["spec"]["automountServiceAccountToken"])
        self.assertNotIn("secret", str(template))
        policy, client = only(added, "NetworkPolicy")["spec"], {"kvs-client": "true"}
        selected = policy["podSelector"]["matchLabels"]
        self.assertEqual(template["metadata"]["labels"], selected | client)
        [rule] = policy["ingress"]
        self.assertEqual(rule["from"], [{"podSelector": {"matchLabels": client}}])
        self.assertNotIn("NetworkPolicy", str(self.added("networkPolicy=false")))

    def test_checks(self) -> None:
        """It asks the pods of its own site, however many, with TLS if they have it."""
        added = self.added()
        self.assertEqual(self.added("nodes=9,site.name=a,site.domain=a.example"), added)
        self.assertIn("check-ssl", str(added))
        self.assertNotIn("check-ssl", str(self.added("tls.mode=none")))

    def test_same_lines(self) -> None:
        """It treats connections and checks nodes as the file of ``kvs init`` does."""
        config = only(self.added(), "ConfigMap")["data"]["haproxy.cfg"]
        for block in DEFAULTS, CHECKS, TLS_CHECKS:
            self.assertIn(block, config)
        self.assertNotIn("on-marked", config)
        backups = re.findall(r"server (\w+-?)\S* .* backup ", config)
        self.assertEqual(backups, ["main-"] * 16 + ["ready-"] * 16 + ["any"])
        for server in re.findall(r"(?m)^ +server(?! domain).*", config):
            self.assertRegex(server, f" ipv4@.* {re.escape(DEAD_AFTER)}$")

    def test_refusals(self) -> None:
        """Groups are refused, and so is a generated certificate without its name."""
        self.assert_refused("expected false with groups", QUICK, BALANCER, "groups=2")
        self.assertEqual(self.added("groups=2"), [])
        self.install(self.render())
        self.render(BALANCER)
        self.install(
            [only(self.render("secret.generate=false,nameOverride=old"), "Secret")]
        )
        old = BALANCER, "tls.secretName=kvs-old-tls"
        self.assert_refused("lacks the name kvs-primary", *old)
        self.render(*old, "tls.generate=false")
