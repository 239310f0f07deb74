"""
The parts of ``.ci/run``, each as a session.

``nox`` runs lint, types and tests; ``nox -s NAME`` runs one part.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from shutil import rmtree, which
from tempfile import TemporaryDirectory

import nox

# Ignores its own directory of venvs in git.
nox.needs_version = ">=2026.4.10"
nox.options.sessions = ["lint", "types", "tests"]

GATE = (
    "tests.process.links.test_first_shop.FirstShopTests",
    "tests.process.test_access.AccessTests.test_client_library",
    "tests.process.test_clients.PromiseTests",
    "tests.process.test_cluster.RequestsTests.test_causal_reads",
    "tests.process.test_command",
    "tests.process.test_counting.CountingTests.test_some",
    "tests.process.test_early_answers",
    "tests.process.test_failover_order.FailoverOrderTests.test_join_and_removal",
    "tests.process.test_health.HealthcheckTests",
    "tests.process.test_health.StopTests.test_told_twice",
    "tests.process.test_launcher.StopTests.test_lives_and_dies_as_a_whole",
    "tests.process.test_libraries",
    "tests.process.test_one_writer",
    "tests.process.test_pops",
    "tests.process.test_production.ProductionTests.test_page",
    "tests.process.test_pytest_plugin.GuideTests",
    "tests.process.test_redis.RedisCase.test_both_ports",
    "tests.process.test_redis.RedisCase.test_tls",
    "tests.process.test_redis_oracle",
    "tests.process.test_redis_scripts",
    "tests.process.test_released_stores",
    "tests.process.test_start.DaemonTests",
    "tests.process.test_start.RefusalTests.test_what_others_use",
    "tests.process.test_start.SingleTests.test_memory_only",
    "tests.process.test_tls.TlsTests.test_a_cluster_with_tls",
    "tests.process.test_unread_log.UnreadLogTests.test_lines_of_a_launcher",
    "tests.process.test_updates.UpdateTests.test_from_the_last_release",
)
"""
The gate's tests with real processes.  Each must pass on a busy machine.

The long run repeats only those that it holds to a time.
"""
KILLS = "tests.process.worst.test_kills.NodeKillTests"
"""The gate runs these with a few kills, and the long run at their full size."""
WITHOUT_NODES = ("tests.process.test_redis_source", "tests.process.test_streams_real")
"""These are among the quick tests."""
TOOLS = Path(".nox/tools/bin").absolute()
PYTHON = str(TOOLS / "python")
TIMED = "KVS_TIMED_TESTS=1"
IMAGE = "twisted-kvs:ci"
IN_DOCKER = ("env", "KVS_CONTAINER_TESTS=1", f"KVS_CONTAINER_IMAGE={IMAGE}")
GITEA = "gitea=1.25.5"
SERVERS = (
    *(GITEA, "oauth2-proxy=7.15.1"),
    *("consul=1.7.3", "etcd=3.4.16", "valkey-server=9.1.0"),
)
REDIS_8 = "redis-server=8.8.0"
HELM = "kubernetes-helm=4.2.0"
ACTIONLINT = "actionlint=1.7.12"
KUBERNETES = ("kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "coredns=1.8.4")
AS_ROOT = () if os.getuid() == 0 else ("sudo", "-n")
TRIAL = ("-m", "twisted.trial", "--random=0")
SIMULATE = (TOOLS / "kvs", "simulate", "--jobs=2", "--min-judged=50")
"""A checker that excuses most of its cases proves little."""
SEARCH = (f"--minutes={os.environ.get('MINUTES', '30')}", "--keep-going")
TWO_AT_ONCE = (*TRIAL, "-j2")
"""For tests that mostly wait, or promise nothing about how long they take."""

with_tools = nox.session(venv_backend="none", requires=["tools"])


def run_tests(session: nox.Session, *command: str, may_skip: bool = False) -> None:
    """Run trial; fail if no test passed, or if one was skipped that can run here."""
    log = session.cache_dir / f"{session.name}.log"
    # Several sessions may run at the same time.
    place = Path(f"_trial_temp_{session.name}")
    if TRIAL[-1] in command:
        at = command.index(TRIAL[-1])
        command = (*command[:at], f"--temp-directory={place}", *command[at:])
    with subprocess.Popen(["tee", log], stdin=subprocess.PIPE, text=True) as tee:
        try:
            session.run(*command, stdout=tee.stdin, external=True)
        finally:
            # Tests that run at the same time print here, also the logs of nodes.
            for path in sorted(place.glob("*/out.log")):
                session.log(path.read_text("utf-8", errors="replace"))
    printed = log.read_text("utf-8", errors="replace")
    summary = "".join(re.findall(r"^PASSED.*", printed, re.MULTILINE)[-1:])
    if "successes=" not in summary:
        session.error("no test passed")
    if "skips=" in summary and not may_skip:
        session.error("a test was skipped that must run here")


def install_packages(session: nox.Session, name: str, *packages: str) -> Path:
    """Install conda-forge's packages in ``.nox/NAME`` once; return their ``bin``."""
    prefix, wanted = Path(".nox", name).absolute(), " ".join(packages)
    installed = prefix / "installed"
    if not installed.exists() or installed.read_text("utf-8") != wanted:
        if not which("micromamba"):
            session.error(f"needs micromamba, which installs {wanted}")
        rmtree(prefix, ignore_errors=True)
        options = ("-qy", "-p", prefix, "-c", "conda-forge")
        session.run("micromamba", "create", *options, *packages)
        installed.write_text(wanted, "utf-8")
    return prefix / "bin"


def install_programs(session: nox.Session, name: str, *packages: str) -> None:
    """Install conda-forge's packages, and put them on the path."""
    path = session.env.get("PATH") or os.environ["PATH"]
    session.env["PATH"] = f"{install_packages(session, name, *packages)}:{path}"


def find_readme_line(session: nox.Session, end: str) -> str:
    """Find the one line of the README that is to be pasted and ends like this."""
    readme = Path("README.md").read_text("utf-8")
    lines: list[str] = re.findall(rf"^python3 -m venv .*{end}$", readme, re.MULTILINE)
    if len(lines) != 1:
        session.error(f"README.md must have one 'python3 -m venv ... {end}': {lines}")
    return lines[0]


def find_pythons() -> dict[str, str]:
    """Find one Python of each supported version: nox's own, on the path, of pyenv."""
    found = {f"python3.{sys.version_info.minor}": sys.executable}
    places = [Path(place) for place in os.get_exec_path()]
    places += Path.home().glob(".pyenv/versions/*/bin")
    for path in (path for place in places for path in place.glob("python3.*")):
        if re.fullmatch(r"python3\.(1[1-9]|[2-9]\d)", path.name):
            # A shim of pyenv may lead nowhere.
            command = [str(path), "-c", "import ssl, venv"]
            if not subprocess.run(command, capture_output=True, check=False).returncode:
                found.setdefault(path.name, str(path))
    return dict(sorted(found.items()))


def find_process_tests(session: nox.Session, *, timed: bool) -> list[str]:
    """Find the modules of tests/process that are marked as timed, or the others."""
    # The Python of nox may lack the packages that these modules import.
    script = f"import tests.selection as s; print(*s.find_process_modules({timed=}))"
    printed = session.run(PYTHON, "-c", script, silent=True, stderr=None)
    return str(printed).split()


def leave_out(
    session: nox.Session, modules: Sequence[str], unwanted: Sequence[str]
) -> list[str]:
    """Return names for the tests of some modules, without the unwanted ones."""
    prefixes = tuple(f"{name}." for name in unwanted)
    partly = [m for m in modules if any(x.startswith(f"{m}.") for x in unwanted)]
    listing = (PYTHON, *TRIAL, "--dry-run", "--reporter=bwverbose", *partly)
    tests = re.findall(r"(?m)^(\S+) \.\.\. ", str(session.run(*listing, silent=True)))
    names = [*(module for module in modules if module not in partly), *tests]
    return sorted(name for name in names if not f"{name}.".startswith(prefixes))


@nox.session(venv_backend="none")
def tools(session: nox.Session) -> None:
    """Install the project and its tools in the venv that most sessions share."""
    session.run(".ci/tools", Path(sys.executable).resolve())


@with_tools
def lint(session: nox.Session) -> None:
    """Check style, format, the direction of imports, and the rules of the house."""
    session.run(TOOLS / "ruff", "check", ".")
    session.run(TOOLS / "ruff", "format", "--check", ".")
    session.run(TOOLS / "lint-imports", "--no-logo")
    session.run(PYTHON, *TRIAL, "tests.test_house_rules")


@with_tools
def types(session: nox.Session) -> None:
    """Check types."""
    session.run(TOOLS / "mypy")


@with_tools
def tests(session: nox.Session) -> None:
    """Run the tests that need nothing but Python, or those named after ``--``."""
    names = session.posargs or ["tests"]
    switch = ("env", "TEST_SET=all")
    run_tests(session, *switch, PYTHON, *TWO_AT_ONCE, *names, may_skip=True)


@with_tools
def slow_tests(session: nox.Session) -> None:
    """Run the tests with the mark ``slow``, which the README's command leaves out."""
    run_tests(session, "env", "TEST_SET=slow", PYTHON, *TWO_AT_ONCE, "tests")


@with_tools
def docs(session: nox.Session) -> None:
    """Build the documentation as a site; a warning is an error."""
    strict = ("-W", "--keep-going", "-n", "--fresh-env")
    session.run(TOOLS / "sphinx-build", *strict, "-c", "docs", ".", "build/site")
    session.log("the site begins at build/site/docs/index.html")


@nox.session(reuse_venv=True)
def audit(session: nox.Session) -> None:
    """Look for known vulnerabilities in the image's packages, if the index has them."""
    session.install("pip-audit >=2.7, <3")
    lock = ("--disable-pip", "--require-hashes", "-r", "deploy/requirements.lock")
    with TemporaryDirectory() as place:
        report = Path(place, "report.json")
        written = ("--format", "json", "--output", report)
        # The status is 1 for a vulnerability, and for an index that does not answer.
        session.run("pip-audit", "--strict", *lock, *written, success_codes=(0, 1))
        if not report.exists():
            session.skip("the package index does not list vulnerabilities")
        packages = json.loads(report.read_text("utf-8"))["dependencies"]
    if found := [f"{p['name']} {v['id']}" for p in packages for v in p["vulns"]]:
        session.error(f"known vulnerabilities: {', '.join(found)}")


@nox.session(venv_backend="none")
def readme_tests(session: nox.Session) -> None:
    """Paste the README's line that runs the tests, as a newcomer does."""
    line = find_readme_line(session, r"-m twisted\.trial .*tests")
    with TemporaryDirectory() as place:
        session.run(".ci/copy", f"{place}/tree")
        run_tests(session, "bash", "-c", f"cd {place}/tree; {line}", may_skip=True)


@with_tools
def simulation(session: nox.Session) -> None:
    """Simulate the same histories at every run, and each fault of one node."""
    run_tests(session, PYTHON, *TRIAL, "tests.protocol.test_one_sick_node")
    session.run(*SIMULATE, "--large", "--runs=40", "--seed=1")
    session.run(*SIMULATE, "--small", "--runs=160", "--seed=1")


@with_tools
def search(session: nox.Session) -> None:
    """Simulate new histories for ``MINUTES``; more options follow ``--``."""
    session.run(*SIMULATE, *SEARCH, *session.posargs)


@nox.session(python="3.13", venv_backend="micromamba|venv", reuse_venv=True)
def reach(session: nox.Session) -> None:
    """Search, and list the lines that never ran; needs micromamba or Python 3.13."""
    session.install("-e", ".[test]", "coverage >=7.10, <8")
    options = (*SIMULATE[2:], *SEARCH, *session.posargs)
    session.run("python", "-m", "tests.simulation.reach", *options)


@with_tools
def histories(session: nox.Session) -> None:
    """Simulate more histories; run the tests that repeat most five times as long."""
    session.run(*SIMULATE, "--large", "--runs=260", "--seed=41")
    session.run(*SIMULATE, "--small", "--runs=240", "--seed=161")
    session.run(*SIMULATE[:3], "--links", "--runs=40", "--seed=1")
    names = (
        "tests.simulation.test_convergence",
        "tests.simulation.workloads.test_redis_races.HealthyTests"
        ".test_all_histories_are_linearizable",
        "tests.requests.routing.test_policy.RaceTests.test_one_of_several_wins",
    )
    run_tests(session, "env", "HYPOTHESIS_PROFILE=long", PYTHON, *TWO_AT_ONCE, *names)


@with_tools
def mutations(session: nox.Session) -> None:
    """Break each rule of the protocol, and let the simulator notice."""
    session.run(PYTHON, "-m", "tests.simulation.mutations", *session.posargs)


@with_tools
def bench(session: nox.Session) -> None:
    """Check that the benchmarks run."""
    session.run(PYTHON, "-m", "bench", "--quick")


@with_tools
def gate_process(session: nox.Session) -> None:
    """Run the most telling tests with real processes; needs a C compiler."""
    switch = ("env", "KVS_PROCESS_TESTS=1", "KVS_WORST_TESTS=1", "KVS_KILLS=10")
    run_tests(session, *switch, PYTHON, *TWO_AT_ONCE, KILLS, *GATE)


@with_tools
def process(session: nox.Session) -> None:
    """Run the tests with real processes that assert no time, except the gate's."""
    modules = find_process_tests(session, timed=False)
    names = leave_out(session, modules, GATE + WITHOUT_NODES)
    run_tests(session, "env", "KVS_PROCESS_TESTS=1", PYTHON, *TWO_AT_ONCE, *names)


@with_tools
def timed(session: nox.Session) -> None:
    """Run the tests with real processes that assert a time, one after the other."""
    names = find_process_tests(session, timed=True)
    run_tests(session, "env", "KVS_PROCESS_TESTS=1", TIMED, PYTHON, *TRIAL, *names)


def install_applications(session: nox.Session) -> str:
    """Make a venv with the packages of tests/apps; return its Python."""
    venv = Path(".nox/applications").absolute()
    python, uv = str(venv / "bin/python"), TOOLS / "uv"
    session.run(uv, "venv", "-q", "--allow-existing", "--python", PYTHON, venv)
    packages = ("-e", ".[test]", "-r", "tests/apps/requirements.txt")
    session.run(uv, "pip", "install", "-q", "-p", python, *packages)
    # It asks for hiredis, which would replace redis-py's parser in all programs.
    alone = "--no-deps", "redis-om==1.2.0"
    session.run(uv, "pip", "install", "-q", "-p", python, *alone)
    return python


def install_server(session: nox.Session, name: str, *packages: str) -> None:
    """Put a server on the path; in the shared venv it would change other packages."""
    venv, uv = Path(".nox", name).absolute(), TOOLS / "uv"
    session.run(uv, "venv", "-q", "--allow-existing", "--python", PYTHON, venv)
    session.run(uv, "pip", "install", "-q", "-p", venv / "bin/python", *packages)
    session.env["PATH"] = f"{session.env.get('PATH') or os.environ['PATH']}:{venv}/bin"


def run_applications(session: nox.Session, programs: str, *switches: str) -> None:
    """Run some of the programs in tests/apps."""
    python = install_applications(session)
    switch = ("env", f"KVS_APP_TESTS={programs}", *switches)
    run_tests(session, *switch, python, *TRIAL, "tests.apps.test_applications")


@with_tools
def gate_apps(session: nox.Session) -> None:
    """Run Django, Flask and other Python software against three nodes."""
    run_applications(session, "python/*")
    python = install_applications(session)
    test = "tests.apps.test_queues.HealthyTests.test_each_job_once"
    run_tests(session, "env", "KVS_QUEUE_TESTS=celery rq", python, *TRIAL, test)


@with_tools
def queues(session: nox.Session) -> None:
    """Run job queues through faults and at two sites, and pretalx; needs micromamba."""
    python, uv = install_applications(session), TOOLS / "uv"
    install = (uv, "pip", "install", "-q", "-p")
    # Both ask for older releases of packages that the other programs use.
    session.run(*install, python, "--no-deps", "arq==0.28.0")
    venv = Path(".nox/pretalx").absolute()
    session.run(uv, "venv", "-q", "--allow-existing", "--python", PYTHON, venv)
    session.run(*install, venv, "pretalx==2025.2.2", "pretalx[redis]")
    install_programs(session, "gitea", GITEA)
    modules = "tests.apps.test_queues", "tests.apps.test_queue_sites"
    run_tests(session, "env", "KVS_QUEUE_TESTS=*", python, *TRIAL, *modules)
    names = "bullmq-ids.py", "docket-periodic.py", "partition.py", "pretalx.sh"
    programs = " ".join(f"queues/{name}" for name in names)
    run_applications(session, programs, f"PRETALX={venv}/bin/python")


@with_tools
def collections(session: nox.Session) -> None:
    """Run applications with large collections, times ``SCALE``, through kill -9."""
    python = install_applications(session)
    scale = f"KVS_COLLECTION_SCALE={os.environ.get('SCALE', '1')}"
    run_tests(session, "env", scale, python, *TRIAL, "tests.apps.test_collections")


@with_tools
def moving(session: nox.Session) -> None:
    """Move Django and Celery from a Redis and back, as the manual says."""
    python = install_applications(session)
    switch = ("env", "KVS_APP_TESTS=1", TIMED)
    run_tests(session, *switch, python, *TRIAL, "tests.apps.test_move_page")


@with_tools
def failover(session: nox.Session) -> None:
    """Kill and cut off the primary of Redis clients, with TLS; needs root."""
    python = install_applications(session)
    chosen = ("KVS_APP_TESTS=1", "KVS_HOST_TESTS=required", "KVS_HOST_SECURED=1", TIMED)
    tests = "tests.apps.test_cluster_failover", "tests.apps.test_five_commands"
    run_tests(session, *AS_ROOT, "env", *chosen, python, *TRIAL, *tests)
    run_tests(session, "env", chosen[0], python, *TRIAL, "tests.apps.test_shards")
    run_tests(session, "env", chosen[0], python, *TRIAL, "tests.apps.test_django_page")


@with_tools
def clients(session: nox.Session) -> None:
    """Run Redis clients with no option set through restarts, pauses and scripts."""
    python = install_applications(session)
    oldest = Path(".nox/oldest-redis-py").absolute()
    package = ("--target", oldest, "redis==6.0.0")  # The oldest that setup.cfg allows.
    session.run(TOOLS / "uv", "pip", "install", "-q", "-p", python, *package)
    switch = ("env", "KVS_APP_TESTS=1", f"KVS_OLDEST_REDIS_PY={oldest}")
    run_tests(session, *switch, python, *TRIAL, "tests.apps.test_defaults")


@with_tools
def apps(session: nox.Session) -> None:
    """Run PHP, Ruby and tools against three nodes, and all programs against Redis."""
    programs = "php/* ruby/* tools/*"
    if which("micromamba"):
        install_programs(session, "servers", *SERVERS)
        # Not on the path, where it would hide the Redis that most tests compare with.
        redis_8 = install_packages(session, "redis-8", REDIS_8) / "redis-server"
        session.env["KVS_REDIS_8_SERVER"] = str(redis_8)
        synapse = "matrix-synapse==1.163.2", "matrix-synapse[redis]"
        install_server(session, "synapse", *synapse)
        # prefect-redis imports orjson without asking for it.
        prefect = "prefect==3.9.9", "prefect-redis==0.3.2", "orjson"
        install_server(session, "prefect", *prefect)
        programs += " servers/*"
        switch = ("KVS_APP_TESTS=1", "KVS_PROCESS_TESTS=1")
        imports = ["tests.apps.test_exports", "tests.process.test_moving"]
        imports += "tests.process.test_following", "tests.apps.test_field_ttls"
        imports += ["tests.apps.test_newer_commands"]
        valkey = "KVS_REDIS_SERVER=valkey-server"
        run_tests(session, "env", *switch, valkey, PYTHON, *TRIAL, *imports)
    elif os.environ.get("CI") == "true":
        session.error("needs micromamba")
    else:
        session.warn("the servers from conda-forge are left out: they need micromamba")
    run_applications(session, programs)
    run_applications(session, f"python/* {programs}", "KVS_APP_REDIS=1")


@nox.session(venv_backend="micromamba|venv", reuse_venv=True)
def newest(session: nox.Session) -> None:
    """Run the pages with certificates on conda-forge's newest Python, or on nox's."""
    # Since 3.13 Python is strict with certificates.
    if not which("micromamba") and sys.version_info < (3, 13):
        needed = "needs micromamba, or Python 3.13 or newer for nox"
        if os.environ.get("CI") == "true":
            session.error(needed)
        session.skip(needed)
    session.install("-e", ".[test]")
    switch = ("env", "KVS_PROCESS_TESTS=1")
    test = "tests.process.test_documentation.DemoTests.test_tls"
    page = "tests.process.test_production.ProductionTests.test_page"
    run_tests(session, *switch, "python", *TRIAL, test, page)


@with_tools
def gate_browser(session: nox.Session) -> None:
    """Cut and heal the demo's network in a browser."""
    test = "tests.browser.test_demo.DemoPageTests.test_partition"
    run_tests(session, "env", "KVS_BROWSER_TESTS=1", PYTHON, *TRIAL, test)


@with_tools
def browser(session: nox.Session) -> None:
    """Run the tests with a browser, which need chromium and chromedriver."""
    switch = ("env", "KVS_BROWSER_TESTS=1", TIMED)
    run_tests(session, *switch, PYTHON, *TRIAL, "tests.browser")


@nox.session(venv_backend="none")
def image(session: nox.Session) -> None:
    """Build the image on a base that is made here, so that no registry is needed."""
    certificates = os.environ.get("PIP_CERT") or os.environ.get("SSL_CERT_FILE", "")
    base = ("env", f"CA_BUNDLE={certificates}", "deploy/base_image.sh", "kvs-base")
    session.run(*AS_ROOT, *base)
    given = ("--build-arg", "BASE=kvs-base", "--build-arg", "PIP_INDEX_URL")
    session.run("docker", "build", *given, "-t", IMAGE, ".")
    session.run("docker", "image", "inspect", "-f", "{{.Size}} bytes", IMAGE)


@with_tools
def manifests(session: nox.Session) -> None:
    """Check deploy/, compose.yaml and the GitHub workflow against their schemas."""
    if not which("actionlint"):
        install_programs(session, "actionlint", ACTIONLINT)
    session.run("actionlint", *Path(".github/workflows").glob("*.yml"))
    if not which("helm"):
        install_programs(session, "helm", HELM)
    session.run(PYTHON, ".ci/check_deploy.py")
    run_tests(session, PYTHON, *TRIAL, ".ci/test_chart_templates.py")
    files = ("-f", "compose.yaml", "-f", "deploy/compose.tls.yaml")
    session.run("docker-compose", *files, "config", "-q")


@nox.session(venv_backend="none", requires=["tools", "image"])
def gate_containers(session: nox.Session) -> None:
    """Type the README's commands for four containers, with a partition."""
    test = "tests.containers.test_documentation.DockerTests.test_readme"
    run_tests(session, *IN_DOCKER, PYTHON, *TRIAL, test)


@nox.session(venv_backend="none", requires=["tools", "image"])
def containers(session: nox.Session) -> None:
    """Run the tests with containers, which need a Docker engine."""
    run_tests(session, *IN_DOCKER, TIMED, PYTHON, *TRIAL, "tests.containers")


@with_tools
def kubernetes(session: nox.Session) -> None:
    """Run chart and manifests on a new Kubernetes; needs Docker, root, micromamba."""
    # Each test has a namespace of its own, and mostly waits for pods.
    tests = (PYTHON, *TRIAL, "-j3", *(session.posargs or ["tests.kubernetes"]))
    updates = f"KUBERNETES_UPDATES={os.environ.get('UPDATES', '1')}"
    if not which("helm"):
        install_programs(session, "helm", HELM)
    # Uses the cluster of KUBECONFIG, but not by that alone: it may be for other work.
    if os.environ.get("KUBERNETES_IMAGE"):
        run_tests(session, "env", updates, *tests)
        return
    image(session)
    install_programs(session, "kubernetes", *KUBERNETES)
    haproxy, recipe = "kvs-haproxy:ci", "tests/kubernetes/haproxy.Dockerfile"
    session.run("docker", "build", "-t", haproxy, "-f", recipe, "tests/kubernetes")
    images = f"KUBERNETES_IMAGE={IMAGE}", f"KUBERNETES_HAPROXY_IMAGE={haproxy}"
    env = ("env", f"PATH={session.env['PATH']}", updates, *images)
    local = (*AS_ROOT, *env, "tests/kubernetes/local.sh", f"{IMAGE},{haproxy}")
    run_tests(session, *local, *tests)


@with_tools
def worst(session: nox.Session) -> None:
    """Kill or pause nodes, cut their power, overfill a cache; needs a C compiler."""
    switch = ("env", "KVS_WORST_TESTS=1", "KVS_POWER_CUTS=150")
    modules = (
        "test_kills",
        "test_power_cut",
        "test_split_power_cut",
        "test_sick_primary",
    )
    paths = [f"tests.process.worst.{module}" for module in modules]
    run_tests(session, *switch, PYTHON, *TWO_AT_ONCE, *paths)
    full_size = ("env", "KVS_PROCESS_TESTS=1", "KVS_CACHE_TEST_MB=100")
    run_tests(session, *full_size, PYTHON, *TRIAL, "tests.process.test_eviction")


@with_tools
def absence(session: nox.Session) -> None:
    """Cut two sites with a cap apart for 200,000 jobs, and heal them."""
    test = "tests.process.worst.test_long_absence"
    run_tests(session, "env", "KVS_WORST_TESTS=1", PYTHON, *TRIAL, test)


@with_tools
def overload(session: nox.Session) -> None:
    """Overload nodes, fill and fail their disks; needs root and a quiet machine."""
    modules = (
        *("test_overload", "test_big_deletes", "test_small_memory"),
        "test_large_store.LargeValuesTests",
        *("test_full_disk", "test_file_systems", "test_failed_write"),
    )
    paths = [f"tests.process.worst.{module}" for module in modules]
    switch = ("env", "KVS_WORST_TESTS=1", "KVS_LARGE_STORE_MB=500", TIMED)
    run_tests(session, *switch, PYTHON, *TRIAL, *paths)


@with_tools
def hosts(session: nox.Session) -> None:
    """Run the tests with hosts of their own; needs root, iproute2 and nftables."""
    # Three histories, one of them with wrong clocks.  They use both processors.
    chosen = ("KVS_HOST_SEED=1", "KVS_HOST_MINUTES=1.2")
    switch = (*AS_ROOT, "env", "KVS_HOST_TESTS=required", TIMED, *chosen)
    run_tests(session, *switch, PYTHON, *TRIAL, "tests.hosts")


@nox.session(venv_backend="none", requires=["tools", "image"])
def links(session: nox.Session) -> None:
    """Link shops, also with NAT, proxies and systemd; needs root and Docker."""
    recipe = ("-f", "tests/containers/systemd.Dockerfile", "tests/containers")
    given = ("--build-arg", f"IMAGE={IMAGE}", "-t", "kvs-systemd")
    session.run("docker", "build", *given, *recipe)
    switch = (*AS_ROOT, *IN_DOCKER, "KVS_PROCESS_TESTS=1", "KVS_HOST_TESTS=required")
    # The tests mostly wait, those with NAT longest.  The gate has FirstShopTests.
    modules = (
        *("nat", "moves", "example", "dialling", "restores", "replacements"),
        "first_shop.GuideTests",
        *("tokens", "updates", "celery", "proxies", "systemd", "new_ca"),
    )
    names = session.posargs or [f"tests.process.links.test_{one}" for one in modules]
    run_tests(session, *switch, PYTHON, *TRIAL, "-j4", *names)


@with_tools
def sites(session: nox.Session) -> None:
    """Run nodes and Django at distant sites; needs root, iproute2, a quiet machine."""
    python = install_applications(session)
    trial = (*AS_ROOT, "env", "KVS_SITE_TESTS=1", TIMED, python, *TRIAL)
    if session.posargs:
        run_tests(session, *trial, *session.posargs)
        return
    # These three tests wait for minutes, and measure no latency.
    module = "tests.sites.test_sites"
    waiting = f"{module}.ThinLinkTests", f"{module}.DjangoTests"
    run_tests(session, *trial, "-j3", *waiting)
    run_tests(session, *trial, *leave_out(session, [module], waiting))


@nox.session(reuse_venv=True)
def redis_py(session: nox.Session) -> None:
    """Run redis-py's own tests against a node; needs root."""
    release = "redis==8.2.1"
    packages = ("aiohttp", "numpy", "pybreaker", "redis-entraid", "xxhash")
    plugins = ("pytest", "pytest-asyncio", "pytest-timeout", "opentelemetry-sdk")
    session.install("-e", ".[test]", release, *packages, *plugins)
    source = ("--no-deps", "--no-binary", "redis", release)
    with TemporaryDirectory() as place:
        session.run("python", "-m", "pip", "download", "-q", *source, "-d", place)
        archive = next(Path(place).glob("redis-*.tar.gz"))
        session.run("tar", "-C", place, "-xf", str(archive), external=True)
        suite = str(archive).removesuffix(".tar.gz")
        python = str(Path(session.bin, "python"))
        isolated = (*AS_ROOT, "unshare", "--net", python)
        session.run(*isolated, "-m", "tests.process.redis_suite", suite, external=True)


@nox.session(venv_backend="none")
def readme_demo(session: nox.Session) -> None:
    """Type the README's commands for the demo and for one node."""
    with TemporaryDirectory() as place:
        session.run(".ci/copy", f"{place}/tree")
        with session.chdir(f"{place}/tree"):
            session.run("python3", ".ci/first_minutes.py")


@nox.session
def wheel(session: nox.Session) -> None:
    """Build sdist and wheel in dist/; try the wheel with every Python to be found."""
    checks, smoke = Path(".ci/check_packages.py"), Path(".ci/smoke.py").absolute()
    # pip would take longer than all the rest.
    session.install("uv >=0.9, <1")
    session.run("uv", "pip", "install", "-q", "twine >=6.1, <8")
    built = Path("dist").absolute()
    rmtree(built, ignore_errors=True)
    with TemporaryDirectory() as place:
        tree = Path(place, "tree")
        session.run(".ci/copy", str(tree), external=True)
        # The wheel is built from the sdist.
        session.run("uv", "build", "-q", "-o", str(built), str(tree))
        session.run("python", str(checks), str(tree), str(built))
        (found,) = built.glob("*.whl")
        (sdist,) = built.glob("*.tar.gz")
        session.run("twine", "check", "--strict", str(found), str(sdist))
        session.chdir(place)
        for name, python in find_pythons().items():
            installed = f"{place}/{name}/bin/python"
            session.run("uv", "venv", "-q", "--python", python, name)
            session.run("uv", "pip", "install", "-q", "-p", installed, str(found))
            session.run(installed, str(smoke), external=True)


@with_tools
def plugin(session: nox.Session) -> None:
    """Run the guide's tests twenty times, with only the built wheel and pytest."""
    uv, test = TOOLS / "uv", "tests.process.test_pytest_plugin.GuideTests"
    with TemporaryDirectory() as place:
        python = f"{place}/venv/bin/python"
        session.run(".ci/copy", f"{place}/tree")
        session.run(uv, "build", "-q", "--wheel", "-o", place, f"{place}/tree")
        session.run(uv, "venv", "-q", "--python", PYTHON, f"{place}/venv")
        packages = *map(str, Path(place).glob("*.whl")), "pytest", "pytest-xdist"
        session.run(uv, "pip", "install", "-q", "-p", python, *packages)
        chosen = f"KVS_GUIDE_PYTHON={python}", "KVS_GUIDE_RUNS=20"
        run_tests(session, "env", "KVS_PROCESS_TESTS=1", *chosen, PYTHON, *TRIAL, test)


@nox.session
def lowest(session: nox.Session) -> None:
    """Run the tests that use libraries most on their oldest supported releases."""
    session.install("-c", "tests/lowest.txt", "-e", ".[test]")
    session.run("python", "-m", "pip", "list")
    # A few examples show the names and the behaviour that a library has changed.
    switch = ("env", "TEST_SET=libraries", "HYPOTHESIS_PROFILE=quick")
    run_tests(session, *switch, "python", *TWO_AT_ONCE, "tests", may_skip=True)
