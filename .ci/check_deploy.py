"""
Check what is in deploy/ and compose.yaml, as far as that can be done without a cluster.

The schemas are those of every release of Kubernetes that kubernetes-validate ships, and
unknown fields fail; a broken copy of each object must fail, too.  The nodes' own
options are read as the pods would read them.  Needs Helm.
"""

from __future__ import annotations

import copy
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import kubernetes_validate
import yaml
from kubernetes_validate.utils import all_versions, major_minor
from twisted.internet.testing import MemoryReactorClock

from twisted_kvs.groups.processes.layout import lay_out
from twisted_kvs.service.configuration.options import Configuration, Options

PROJECT = Path(__file__).parent.parent
MANIFESTS = PROJECT / "deploy" / "kubernetes"
CHART = PROJECT / "deploy" / "chart"
CHART_VALUES = (
    "nodes=3",
    "balancer.enabled=false",
    "groups=16,resources.requests=null,backup.enabled=true,backup.className=slow",
    "nodes=16,resources=null,env=null,userId=auto,backup.enabled=true",
    "nodes=7,tls.mode=none,secret.name=own,env.KVS_DRAIN_S=2.5",
    "tls.mode=allow,tls.extraNames={kvs.example},storage.className=fast,"
    "serviceType=LoadBalancer,imagePullSecrets[0].name=pull,nodeSelector.disk=ssd,"
    "tolerations[0].operator=Exists,podAnnotations.team=data",
)
"""Each must give valid objects, and pods whose nodes start."""
BAD_VALUES = (
    *("nodes=2", "node=5", "tls.mode=off", "groups=3", "env.KVS_GROUPS=2", "tls=null"),
    *("env.POD_NAME=a", "nameOverride=A_b", "userId=0", "backup.keep=0"),
)
IMMUTABLE = ("podManagementPolicy", "selector", "serviceName", "volumeClaimTemplates")
"""Fields of a StatefulSet."""
COMPOSE_FILES = ("compose.yaml", "deploy/compose.tls.yaml")
KINDS = {"NetworkPolicy", "PodDisruptionBudget", "Service", "StatefulSet"}
PROBES = {
    "startupProbe": "/health/live",
    "livenessProbe": "/health/live",
    "readinessProbe": "/health/ready",
}
PORTS = {"http": 8080, "redis": 6379}
DNS = 53
Object = dict[str, Any]


def read_objects(directory: Path = MANIFESTS) -> Iterator[tuple[str, Object]]:
    """Read all manifests."""
    for path in sorted(directory.glob("*.yaml")):
        for found in yaml.safe_load_all(path.read_text("utf-8")):
            yield path.name, found


def is_valid(found: Object, version: str) -> bool:
    """Tell whether an object has what its schema wants, and nothing else."""
    try:
        kubernetes_validate.validate(found, version, strict=True)
    except kubernetes_validate.ValidationError as error:
        print(f"{found['kind']}, Kubernetes {version}: {error.message}")
        return False
    return True


def break_copies(found: Object) -> Iterator[Object]:
    """Misspell a field at the top, and one further down."""
    yield {**found, "speck": {}}
    if "spec" in found:
        broken = copy.deepcopy(found)
        broken["spec"]["selektor"] = broken["spec"].pop("selector", {})
        yield broken


def read_configurations(stateful_set: Object) -> Iterator[Configuration]:
    """Configure each pod's node as its variables say."""
    spec = stateful_set["spec"]
    [container] = spec["template"]["spec"]["containers"]
    for number in range(spec["replicas"]):
        name = f"{stateful_set['metadata']['name']}-{number}"
        environment = {
            entry["name"]: entry["value"]
            .replace("$(POD_NAME)", name)
            .replace("$(POD_NAMESPACE)", "default")
            for entry in container["env"]
            if "value" in entry
        }
        with tempfile.NamedTemporaryFile("w") as secret:
            secret.write("secret\n")
            secret.flush()
            environment["KVS_SECRET_FILE"] = secret.name
            options = Options(environment)
            options.parseOptions([])
            yield options.configuration


def check_stateful_set(objects: dict[str, Object], services: list[Object]) -> None:
    """Compare what the objects say of each other."""
    pods = objects["StatefulSet"]["spec"]
    template = pods["template"]
    labels = template["metadata"]["labels"]
    [headless] = [one for one in services if one["spec"].get("clusterIP") == "None"]
    assert headless["spec"]["publishNotReadyAddresses"] is True
    assert headless["metadata"]["name"] == pods["serviceName"]
    for one in services:
        assert one["spec"]["selector"].items() <= labels.items()
    for selector in (
        pods["selector"],
        objects["PodDisruptionBudget"]["spec"]["selector"],
        objects["NetworkPolicy"]["spec"]["podSelector"],
    ):
        assert selector["matchLabels"].items() <= labels.items()
    host = f".{headless['metadata']['name']}:8080"
    nodes = list(read_configurations(objects["StatefulSet"]))
    first = tuple(node.me for node in nodes[:3])
    for node in nodes:
        assert node.first_view == (first if node.me in first else ()), node
        assert node.me.endswith(host) and {*node.join} == {*first} - {node.me}, node
        assert node.redis_listen == str(PORTS["redis"]) and node.auth_file, node
        assert node.drain_s + 4 < template["spec"]["terminationGracePeriodSeconds"]
        assert not node.warnings, node.warnings
        assert node.replica_count == 3


def check_pod(pods: Object) -> None:
    """Compare what a pod says of itself, and with what the image is made for."""
    pod = pods["template"]["spec"]
    [container] = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert ports == PORTS, ports
    for probe, path in PROBES.items():
        asked = container[probe]["httpGet"]
        assert (asked["path"], asked["port"]) == (path, "http"), (probe, asked)
    security = pod["securityContext"]
    # The volume belongs to the user that may write it.
    assert security["runAsUser"] == security["runAsGroup"] == security["fsGroup"]
    dockerfile = (PROJECT / "Dockerfile").read_text("utf-8")
    assert f"USER {security['runAsUser']}:{security['runAsGroup']}\n" in dockerfile
    claims = {claim["metadata"]["name"] for claim in pods["volumeClaimTemplates"]}
    secrets = {volume["name"]: volume["secret"] for volume in pod["volumes"]}
    mounts = {mount["mountPath"]: mount["name"] for mount in container["volumeMounts"]}
    data, secret = mounts.pop("/data"), mounts.pop("/run/kvs")
    assert data in claims and set(mounts) <= {"/run/tls"}, mounts
    assert "KVS_DATA_DIR=/data" in dockerfile.split()
    files = [e["value"] for e in container["env"] if e["name"].endswith("_FILE")]
    told = f"secret generic {secrets[secret]['secretName']}" + "".join(
        f" --from-file={path.removeprefix('/run/kvs/')}" for path in files
    )
    assert told in (PROJECT / "docs/operations/kubernetes.md").read_text("utf-8"), told


def check_tls(stateful_set: Object) -> None:
    """Compare the pods' use of TLS with the documentation."""
    pod = stateful_set["spec"]["template"]["spec"]
    [container] = pod["containers"]
    assert all(container[probe]["httpGet"]["scheme"] == "HTTPS" for probe in PROBES)
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    secrets = {volume["name"]: volume["secret"] for volume in pod["volumes"]}
    tls = next(read_configurations(stateful_set)).tls
    assert tls is not None and tls.required
    page = (PROJECT / "docs/operations/kubernetes.md").read_text("utf-8")
    [told] = [line for line in page.splitlines() if "--from-file=tls.key=" in line]
    assert f"secret generic {secrets['tls']['secretName']} " in told, told
    for file in map(Path, (tls.certificate, tls.key, tls.authorities)):
        assert file.parent == Path(mounts["tls"]), file
        assert f" --from-file={file.name}" in told, file


def check_network(objects: dict[str, Object], services: list[Object]) -> None:
    """Compare the ways to the pods with their ports."""
    assert objects["PodDisruptionBudget"]["spec"]["maxUnavailable"] == 1
    names = [service["metadata"]["name"] for service in services]
    assert len(set(names)) == len(names), names
    for service in services:
        ports = {port["targetPort"]: port["port"] for port in service["spec"]["ports"]}
        assert ports == PORTS, ports
    spec = objects["NetworkPolicy"]["spec"]
    of_nodes, of_clients = spec["ingress"]
    to_nodes, to_dns = spec["egress"]
    assert [port["port"] for port in of_nodes["ports"]] == ["http"]
    assert [port["port"] for port in of_clients["ports"]] == list(PORTS)
    assert [port["port"] for port in to_nodes["ports"]] == [PORTS["http"]]
    assert {(p["protocol"], p["port"]) for p in to_dns["ports"]} == {
        ("UDP", DNS),
        ("TCP", DNS),
    }


def render(values: str) -> subprocess.CompletedProcess[str]:
    """Let Helm fill in the chart, for a release with an unusual name."""
    command = ["helm", "template", "other", str(CHART), "--set", values]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def check_chart(versions: list[str]) -> None:
    """Check what the chart makes of good values, and that it refuses bad ones."""
    subprocess.run(["helm", "lint", "--quiet", "--strict", str(CHART)], check=True)
    for values in CHART_VALUES:
        done = render(values)
        assert not done.returncode, done.stderr
        found = list(filter(None, yaml.safe_load_all(done.stdout)))
        for version in (versions[0], versions[-1]):
            assert all(is_valid(one, version) for one in found), values
        found = [one for one in found if one["metadata"]["name"] != "other-primary"]
        objects = {one["kind"]: one for one in found}
        check_stateful_set(objects, [one for one in found if one["kind"] == "Service"])
    for values in BAD_VALUES:
        assert "schema" in render(values).stderr, values


def check_groups() -> None:
    """Compare what the chart opens and reserves with what four groups need."""
    done = render("groups=4,resources.limits.cpu=0.5,resources.limits.memory=1.5Gi")
    found = list(filter(None, yaml.safe_load_all(done.stdout)))
    objects = {one["kind"]: one for one in found}
    node = next(read_configurations(objects["StatefulSet"]))
    layout, *_, last = lay_out(replace(node, listen="8080"), MemoryReactorClock())
    http, redis = {*layout.http.ports}, {*(layout.redis.ports if layout.redis else ())}
    assert last.configuration.redis_announce == "other-0.other.default.svc:6382"
    [container] = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert sorted(ports.values()) == sorted(http | redis), ports
    headless, for_clients = (
        {port["targetPort"]: port["port"] for port in one["spec"]["ports"]}
        for one in found
        if one["kind"] == "Service"
    )
    assert (headless, for_clients) == (ports, PORTS)
    policy = objects["NetworkPolicy"]["spec"]
    assert [
        {n for port in rule["ports"] for n in range(port["port"], port["endPort"] + 1)}
        for rule in (*policy["ingress"], policy["egress"][0])
    ] == [http, http | redis, http]
    assert container["resources"] == {
        "requests": {"cpu": "400m", "memory": "512Mi"},
        "limits": {"cpu": "2", "memory": "6Gi"},
    }, container["resources"]
    assert container["startupProbe"]["failureThreshold"] == 3600
    [job] = objects["Job"]["spec"]["template"]["spec"]["containers"]
    assert job["command"][-2] == "4"


def check_made_from_chart(found: list[tuple[str, Object]]) -> None:
    """Compare objects, not text, which may differ between releases of Helm."""
    with tempfile.TemporaryDirectory() as place:
        subprocess.run([PROJECT / "deploy" / "manifests.sh", place], check=True)
        if found != list(read_objects(Path(place))):
            raise SystemExit("manifests and chart differ: run deploy/manifests.sh")


def check_update(stateful_set: Object) -> None:
    """Check that the manifests can be applied over those of the last release."""
    [path] = PROJECT.glob("tests/releases/*/kubernetes.yaml")
    released = yaml.safe_load_all(path.read_text("utf-8"))
    [old] = [one for one in released if one["kind"] == "StatefulSet"]
    # With fewer pods a member would be left dead.
    for field in (*IMMUTABLE, "replicas"):
        assert stateful_set["spec"][field] == old["spec"][field], field


def main() -> None:
    """Check everything; end with a line that says what is wrong."""
    found = list(read_objects())
    # Each release is listed twice, strict and not.
    versions = list(dict.fromkeys(map(major_minor, all_versions())))
    for path, one in found:
        for version in versions:
            if not is_valid(one, version):
                raise SystemExit(f"{path} is not valid")
        if any(is_valid(broken, versions[-1]) for broken in break_copies(one)):
            raise SystemExit(f"a broken {one['kind']} counts as valid")
    objects = {one["kind"]: one for _, one in found}
    assert set(objects) == KINDS, set(objects)
    services = [one for _, one in found if one["kind"] == "Service"]
    check_stateful_set(objects, services)
    check_pod(objects["StatefulSet"]["spec"])
    check_network(objects, services)
    check_tls(objects["StatefulSet"])
    check_update(objects["StatefulSet"])
    check_made_from_chart(found)
    check_chart(versions)
    check_groups()
    print(f"{len(found)} objects, valid for {versions[0]} to {versions[-1]}")
    schema = ("--builtin-schema", "vendor.compose-spec")
    check = (sys.executable, "-m", "check_jsonschema", *schema)
    subprocess.run(
        [*check, *(str(PROJECT / name) for name in COMPOSE_FILES)], check=True
    )


if __name__ == "__main__":
    main()
