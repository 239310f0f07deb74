"""
The checks of the project, each as a session.

``nox`` runs the quick one.  ``.ci/run`` installs what the others need, and chooses them
by their tag: ``gate``, ``nightly`` or ``timed``.  A session runs folders of ``tests/``,
with the Python and the tools of the venv that has nox.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from shutil import rmtree
from tempfile import TemporaryDirectory
from typing import Any

import nox

# Ignores its own directory of venvs in git.
nox.needs_version = ">=2026.4.10"
nox.options.sessions = ["quick"]

PYTHON = sys.executable
TOOLS = Path(PYTHON).parent
UV = TOOLS / "uv"
IMAGE = "twisted-kvs:ci"
SERVERS = (
    *("gitea=1.25.5", "oauth2-proxy=7.15.1"),
    *("consul=1.7.3", "etcd=3.4.16", "valkey-server=9.1.0"),
)
REDIS_8 = "redis-server=8.8.0"
DEPLOY_TOOLS = "kubernetes-helm=4.2.0", "actionlint=1.7.12"
KUBERNETES = ("kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "coredns=1.8.4")
OLDEST_PYTHON = "python=3.11"
SIMULATE = (TOOLS / "kvs", "simulate", "--jobs=2", "--keep-going", "--min-judged=50")
"""A checker that excuses most of its cases proves little."""
SEARCH = f"--minutes={os.environ.get('MINUTES', '30')}"


def part(*tags: str) -> Callable[[Callable[..., None]], Any]:
    """Declare a session that needs no venv of its own."""
    return nox.session(venv_backend="none", tags=tags)


def run_tests(session: nox.Session, *command: str | Path) -> None:
    """Run a command with trial; fail if no test passed, or if one was skipped."""
    log = session.cache_dir / f"{session.name}.log"
    with subprocess.Popen(["tee", log], stdin=subprocess.PIPE, text=True) as tee:
        session.run(*command, stdout=tee.stdin, external=True)
    printed = log.read_text("utf-8", errors="replace")
    summary = "".join(re.findall(r"^PASSED.*", printed, re.MULTILINE)[-1:])
    if "successes=" not in summary:
        session.error("no test passed")
    if "skips=" in summary:
        session.error("a test was skipped that must run here")


def trial(
    session: nox.Session,
    *names: str,
    jobs: int = 1,
    python: str | Path = PYTHON,
    before: tuple[str | Path, ...] = (),
) -> None:
    """
    Run some tests, or those that are named after ``--``.

    :param before: a command that runs trial.
    """
    # .ci/run keeps this directory if the session fails: it has the logs of the nodes.
    place = Path(f"_trial_temp_{session.name}")
    options = [f"--temp-directory={place}", *[f"-j{jobs}"] * (jobs > 1)]
    command = python, "-m", "twisted.trial", *options, *(session.posargs or names)
    try:
        run_tests(session, *before, *command)
    finally:
        # Tests that run at the same time print here.
        for path in sorted(place.glob("*/out.log")):
            if printed := path.read_text("utf-8", errors="replace"):
                session.log(printed)


def install_packages(session: nox.Session, name: str, *packages: str) -> Path:
    """Install conda-forge's packages in ``.nox/NAME`` once; return their ``bin``."""
    session.run(".ci/conda", name, *packages, external=True)
    return Path(".nox", name, "bin").absolute()


def add_to_path(session: nox.Session, programs: Path) -> None:
    """Let the commands of a session find these programs first."""
    session.env["PATH"] = f"{programs}:{session.env.get('PATH') or os.environ['PATH']}"


def make_venv(
    session: nox.Session, name: str, *packages: str | Path, python: str | Path = PYTHON
) -> Path:
    """Install packages in the venv ``.nox/NAME``; return its Python."""
    venv = Path(".nox", name).absolute()
    session.run(UV, "venv", "-q", "--allow-existing", "--python", python, venv)
    session.run(UV, "pip", "install", "-q", "-p", venv, *packages)
    return venv / "bin/python"


def oldest_python(session: nox.Session) -> Path:
    """Return the oldest Python that the project supports."""
    return install_packages(session, "oldest-python", OLDEST_PYTHON) / "python"


def install_applications(session: nox.Session) -> Path:
    """Make a venv with the packages of tests/apps; return its Python."""
    # Many applications and their libraries have no release for the newest Python.
    packages = "-e", ".[test]", "-r", "tests/apps/requirements.txt"
    python = make_venv(
        session, "applications", *packages, python=oldest_python(session)
    )
    # One asks for hiredis, which would replace redis-py's parser in all programs; the
    # other for older releases of packages that the programs use.
    alone = "--no-deps", "redis-om==1.2.0", "arq==0.28.0"
    session.run(UV, "pip", "install", "-q", "-p", python, *alone)
    return python


def build_image(session: nox.Session) -> None:
    """Build the image, and name it to the tests."""
    certificates = os.environ.get("PIP_CERT") or os.environ.get("SSL_CERT_FILE", "")
    base = ("env", f"CA_BUNDLE={certificates}", "deploy/base_image.sh", "kvs-base")
    session.run(*base)
    # Elsewhere there may be no registry, so the base is one with the same Python.
    given = ["--build-arg=PIP_INDEX_URL"]
    given += [] if os.environ.get("GITHUB_ACTIONS") else ["--build-arg=BASE=kvs-base"]
    session.run("docker", "build", "-q", *given, "-t", IMAGE, ".")
    session.env["KVS_CONTAINER_IMAGE"] = IMAGE


def lint(session: nox.Session) -> None:
    """Check style, format, and the direction of imports."""
    session.run(TOOLS / "ruff", "check", ".")
    session.run(TOOLS / "ruff", "format", "--check", ".")
    session.run(TOOLS / "lint-imports", "--no-logo")


@part()
def quick(session: nox.Session) -> None:
    """Run the linter, the import contracts and tests/unit."""
    lint(session)
    trial(session, "tests.unit", jobs=2)


# The gate.  Its sessions run in this order; those with "parallel" share the machine.


@part("gate", "parallel")
def types(session: nox.Session) -> None:
    """Check types, style and imports."""
    lint(session)
    session.run(TOOLS / "mypy")


@part("gate", "parallel")
def image(session: nox.Session) -> None:
    """Build the image."""
    build_image(session)


@part("gate", "parallel")
def simulation(session: nox.Session) -> None:
    """Simulate the same histories at every run."""
    session.run(*SIMULATE, "--large", "--runs=10", "--seed=1")
    session.run(*SIMULATE, "--small", "--runs=80", "--seed=1")


@part("gate", "parallel")
def project(session: nox.Session) -> None:
    """Run tests/project, and build the manual as a site; a warning is an error."""
    trial(session, "tests.project")
    strict = ("-W", "--keep-going", "-n", "--fresh-env")
    session.run(TOOLS / "sphinx-build", *strict, "-c", "docs", ".", "build/site")
    session.log("the site begins at build/site/docs/index.html")


@part("gate", "parallel")
def manifests(session: nox.Session) -> None:
    """Check deploy/, compose.yaml and the GitHub workflows against their schemas."""
    add_to_path(session, install_packages(session, "deploy-tools", *DEPLOY_TOOLS))
    session.run("actionlint", *Path(".github/workflows").glob("*.yml"))
    session.run(PYTHON, ".ci/check_deploy.py")
    trial(session, "tests.chart")
    files = ("-f", "compose.yaml", "-f", "deploy/compose.tls.yaml")
    session.run("docker-compose", *files, "config", "-q")


@part("gate")
def readme(session: nox.Session) -> None:
    """Type the README's commands for the demo and the tests, on the oldest Python."""
    add_to_path(session, oldest_python(session).parent)
    text = Path("README.md").read_text("utf-8")
    [line] = re.findall(r"(?m)^python3 -m venv .*-m twisted\.trial .*$", text)
    with TemporaryDirectory() as place:
        session.run(".ci/copy", f"{place}/tree")
        with session.chdir(f"{place}/tree"):
            session.run("python3", ".ci/first_minutes.py")
            run_tests(session, "bash", "-c", line)


@part("gate")
def smoke(session: nox.Session) -> None:
    """Run tests/smoke: real nodes, beside a real Redis and in containers."""
    build_image(session)
    trial(session, "tests.smoke", jobs=2)


# The long run.  "timed" runs some of these again, with the limits on wall time.


@part("nightly")
def slow(session: nox.Session) -> None:
    """Run tests/slow."""
    trial(session, "tests.slow", jobs=2)


@part("nightly")
def properties(session: nox.Session) -> None:
    """Run the README's tests with many more examples."""
    session.env["HYPOTHESIS_PROFILE"] = "long"
    trial(session, "tests.unit", "tests.cluster", jobs=2)


@part("nightly")
def histories(session: nox.Session) -> None:
    """Simulate the histories that follow those of the gate."""
    session.run(*SIMULATE, "--large", "--runs=290", "--seed=11")
    session.run(*SIMULATE, "--small", "--runs=320", "--seed=81")
    session.run(*SIMULATE[:-1], "--links", "--runs=40", "--seed=1")


@part("nightly")
def mutations(session: nox.Session) -> None:
    """Break each rule of the protocol, and see that a checker or a test notices."""
    session.run(PYTHON, "-m", "tests.mutations", *session.posargs)


@part("nightly")
def process(session: nox.Session) -> None:
    """Run tests/process."""
    trial(session, "tests.process", jobs=2)


@part("nightly", "timed")
def limits(session: nox.Session) -> None:
    """Run tests/limits; needs root."""
    trial(session, "tests.limits")


@part("nightly")
def worst(session: nox.Session) -> None:
    """Run tests/worst; needs root."""
    trial(session, "tests.worst")


@part("nightly")
def links(session: nox.Session) -> None:
    """Run tests/links; needs root and Docker."""
    build_image(session)
    recipe = ("-f", "tests/containers/systemd.Dockerfile", "tests/containers")
    given = ("--build-arg", f"IMAGE={IMAGE}", "-t", "kvs-systemd")
    session.run("docker", "build", "-q", *given, *recipe)
    # The tests mostly wait.
    trial(session, "tests.links", jobs=4)


@part("nightly", "timed")
def browser(session: nox.Session) -> None:
    """Run tests/browser."""
    trial(session, "tests.browser")


@part("nightly", "timed")
def containers(session: nox.Session) -> None:
    """Run tests/containers; needs Docker."""
    build_image(session)
    # With the limits, the README's commands run word for word.
    trial(session, "tests.containers", "tests.smoke.test_containers")


@part("nightly", "timed")
def hosts(session: nox.Session) -> None:
    """Run tests/hosts; needs root."""
    # Three histories, one of them with wrong clocks.  They use both processors.
    session.env.update(KVS_HOST_SEED="1", KVS_HOST_MINUTES="1.2")
    trial(session, "tests.hosts")


@part("nightly")
def kubernetes(session: nox.Session) -> None:
    """Run tests/kubernetes on a new Kubernetes; needs Docker and root."""
    add_to_path(session, install_packages(session, "deploy-tools", *DEPLOY_TOOLS))
    local: tuple[str, ...] = ()
    # Uses the cluster of KUBECONFIG, but not by that alone: it may be for other work.
    if not os.environ.get("KUBERNETES_IMAGE"):
        build_image(session)
        add_to_path(session, install_packages(session, "kubernetes", *KUBERNETES))
        haproxy, recipe = "kvs-haproxy:ci", "tests/kubernetes/haproxy.Dockerfile"
        session.run("docker", "build", "-t", haproxy, "-f", recipe, "tests/kubernetes")
        session.env.update(KUBERNETES_IMAGE=IMAGE, KUBERNETES_HAPROXY_IMAGE=haproxy)
        local = "tests/kubernetes/local.sh", f"{IMAGE},{haproxy}"
    # Each test has a namespace of its own, and mostly waits for pods.
    trial(session, "tests.kubernetes", jobs=3, before=local)


@part("nightly")
def apps(session: nox.Session) -> None:
    """Run tests/apps: other people's applications, job queues and servers."""
    python, oldest = install_applications(session), oldest_python(session)
    add_to_path(session, install_packages(session, "servers", *SERVERS))
    # Not on the path, where it would hide the Redis that most tests compare with.
    redis_8 = install_packages(session, "redis-8", REDIS_8) / "redis-server"
    session.env["KVS_REDIS_8_SERVER"] = str(redis_8)
    session.env["KVS_REDIS_SERVER"] = "valkey-server"
    # Each has a venv of its own, since it would change the packages of the others.
    for name, packages in {
        "synapse": ("matrix-synapse==1.163.2", "matrix-synapse[redis]"),
        # prefect-redis imports orjson without asking for it.
        "prefect": ("prefect==3.9.9", "prefect-redis==0.3.2", "orjson"),
    }.items():
        programs = make_venv(session, name, *packages, python=oldest).parent
        session.env["PATH"] = f"{session.env['PATH']}:{programs}"
    pretalx = "pretalx==2025.2.2", "pretalx[redis]"
    session.env["PRETALX"] = str(make_venv(session, "pretalx", *pretalx, python=oldest))
    from_valkey = "tests.process.test_moving", "tests.process.test_following"
    trial(session, "tests.apps", *from_valkey, python=python)


@part("nightly", "timed")
def failover(session: nox.Session) -> None:
    """Run tests/failover: Redis clients with no option set; needs root."""
    python = install_applications(session)
    oldest = Path(".nox/oldest-redis-py").absolute()
    package = ("--target", oldest, "redis==6.0.0")  # The oldest that setup.cfg allows.
    session.run(UV, "pip", "install", "-q", "-p", python, *package)
    session.env["KVS_OLDEST_REDIS_PY"] = str(oldest)
    trial(session, "tests.failover", python=python)


@part("nightly")
def redis_py(session: nox.Session) -> None:
    """Run redis-py's own tests against a node; needs root."""
    release = "redis==8.2.1"
    packages = ("pip", "aiohttp", "numpy", "pybreaker", "redis-entraid", "xxhash")
    plugins = ("pytest", "pytest-asyncio", "pytest-timeout", "opentelemetry-sdk")
    python = make_venv(
        session, "redis-py", "-e", ".[test]", release, *packages, *plugins
    )
    source = ("--no-deps", "--no-binary", "redis", release)
    with TemporaryDirectory() as place:
        session.run(python, "-m", "pip", "download", "-q", *source, "-d", place)
        archive = next(Path(place).glob("redis-*.tar.gz"))
        session.run("tar", "-C", place, "-xf", archive)
        suite = str(archive).removesuffix(".tar.gz")
        isolated = ("unshare", "--net", python)
        session.run(*isolated, "-m", "tests.process.redis_suite", suite)


@part("nightly")
def wheel(session: nox.Session) -> None:
    """Build sdist and wheel in dist/; try the wheel with every supported Python."""
    built = Path("dist").absolute()
    rmtree(built, ignore_errors=True)
    twine = make_venv(session, "twine", "twine >=6.1, <8").with_name("twine")
    with TemporaryDirectory() as place:
        tree = Path(place, "tree")
        session.run(".ci/copy", tree)
        # The wheel is built from the sdist.
        session.run(UV, "build", "-q", "--python", PYTHON, "-o", built, tree)
        session.run(PYTHON, ".ci/check_packages.py", tree, built)
        (found,), (sdist,) = built.glob("*.whl"), built.glob("*.tar.gz")
        session.run(twine, "check", "--strict", found, sdist)
        metadata = Path("setup.cfg").read_text("utf-8")
        program = Path(".ci/smoke.py").absolute()
        for version in re.findall(r"Python :: (3\.\d+)", metadata):
            python = install_packages(session, f"python{version}", f"python={version}")
            rmtree(".nox/wheel", ignore_errors=True)
            installed = make_venv(session, "wheel", found, python=python / "python")
            with session.chdir(place):
                session.run(installed, program)
    # Only the wheel and pytest are installed there, as for the reader of the guide.
    session.run(UV, "pip", "install", "-q", "-p", installed, "pytest", "pytest-xdist")
    session.env.update(KVS_GUIDE_PYTHON=str(installed), KVS_GUIDE_RUNS="20")
    trial(session, "tests.process.test_pytest_plugin.GuideTests")


@part("nightly")
def lowest(session: nox.Session) -> None:
    """Run the tests in memory with the oldest supported releases of all libraries."""
    packages = "-c", "tests/lowest.txt", "-e", ".[test]"
    python = make_venv(session, "lowest", *packages, python=oldest_python(session))
    # The slow tests of the other packages use the libraries as these do.
    users = "cli", "client", "peers", "service", "storage", "web"
    slow_tests = [f"tests.slow.{package}" for package in users]
    trial(session, "tests.unit", "tests.cluster", *slow_tests, jobs=2, python=python)


@part("nightly")
def audit(session: nox.Session) -> None:
    """Look for known vulnerabilities in the image's packages, if the index has them."""
    program = make_venv(session, "audit", "pip-audit >=2.7, <3").with_name("pip-audit")
    lock = ("--disable-pip", "--require-hashes", "-r", "deploy/requirements.lock")
    with TemporaryDirectory() as place:
        report = Path(place, "report.json")
        written = ("--format", "json", "--output", report)
        # The status is 1 for a vulnerability, and for an index that does not answer.
        session.run(program, "--strict", *lock, *written, success_codes=(0, 1))
        if not report.exists():
            session.skip("the package index does not list vulnerabilities")
        packages = json.loads(report.read_text("utf-8"))["dependencies"]
    if found := [f"{p['name']} {v['id']}" for p in packages for v in p["vulns"]]:
        session.error(f"known vulnerabilities: {', '.join(found)}")


@part("timed")
def sites(session: nox.Session) -> None:
    """Run tests/sites; needs root."""
    trial(session, "tests.sites", python=install_applications(session))


@part("timed")
def bench(session: nox.Session) -> None:
    """Run all benchmarks with small sizes, and count bytecodes."""
    session.run(PYTHON, "-m", "bench", "--quick")


# Searches draw new histories, so they belong to no run that must pass.


@part()
def search(session: nox.Session) -> None:
    """Simulate new histories for ``MINUTES``; more options follow ``--``."""
    session.run(*SIMULATE, SEARCH, *session.posargs)


@part()
def reach(session: nox.Session) -> None:
    """Search, and list the lines of the package that never ran."""
    options = (*SIMULATE[2:], SEARCH, *session.posargs)
    session.run(PYTHON, "-m", "tests.support.simulation.reach", *options)
