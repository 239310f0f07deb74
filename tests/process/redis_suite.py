"""
Runs redis-py's own tests against a node, and compares what fails with a list.

Tests of commands that the node refuses do not count.  ``nox -s redis_py`` prepares and
calls this, in a network of its own: the tests also connect to the ports of a Redis.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

EXPECTED = Path(__file__).with_suffix(".txt")
FILES = (
    *("commands", "connection_pool", "encoding", "keyspace_notifications", "lock"),
    *("pipeline", "pubsub", "scripting", "hash", "cache"),
)
OTHERS = "not onlycluster and not redismod and not ssl and not replica"
LEFT_OUT = (
    # These need Sentinels at ports of their own.
    "TestSentinelCache",
    # This passes only if the invalidations happen to come before a later reply.
    "TestCache::test_invalidation_burst_during_a_blocking_command",
)
REFUSED = "not supported"
ADDRESS = "127.0.0.1:6379"
START_S = 30.0


def run_tests(suite: Path, report: Path) -> None:
    """Run the tests in a directory with redis-py's sources."""
    options = [
        *("-q", "--tb=no", "--timeout=10", "-m", OTHERS),
        *("-o", f"cache_dir={report.with_name('cache')}"),
        *[f"--deselect=tests/test_cache.py::{name}" for name in LEFT_OUT],
        *(f"--redis-url=redis://{ADDRESS}/0", f"--junitxml={report}"),
    ]
    files = [f"tests/test_{name}.py" for name in FILES]
    subprocess.run(
        [sys.executable, "-m", "pytest", *options, *files], cwd=suite, check=False
    )


def read_report(report: Path) -> Iterator[tuple[str, str]]:
    """Yield each test, and what has become of it."""
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname')}.{case.get('name')}".removeprefix("tests.")
        faults = [*case.findall("failure"), *case.findall("error")]
        text = " ".join(f"{fault.get('message')} {fault.text}" for fault in faults)
        if REFUSED in text:
            yield name, "refused"
        elif faults:
            yield name, "failed"
        else:
            yield name, "skipped" if case.find("skipped") is not None else "passed"


def main(suite: str) -> int:
    """Run everything; return the exit status."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    host, port = ADDRESS.split(":")
    with TemporaryDirectory() as directory:
        settings = {"KVS_REDIS_LISTEN": f"tcp:{port}:interface={host}"}
        twistd = Path(sys.executable).with_name("twistd")
        node = subprocess.Popen(
            [twistd, "--nodaemon", "--pidfile=", "kvs"],
            cwd=directory,
            env={**os.environ, **settings},
            stdout=subprocess.DEVNULL,
        )
        try:
            _wait()
            report = Path(directory, "report.xml")
            run_tests(Path(suite), report)
            found = dict(read_report(report))
        finally:
            node.terminate()
            node.wait()
    failed = {name for name, result in found.items() if result == "failed"}
    lines = EXPECTED.read_text("utf-8").splitlines()
    expected = {line for line in lines if line and not line.startswith("#")}
    for result, count in Counter(found.values()).items():
        print(f"{count} {result}")
    for name in sorted(failed - expected):
        print(f"failed, but is not listed: {name}")
    for name in sorted(expected - failed):
        print(f"listed, but did not fail: {name}")
    return int(failed != expected)


def _wait() -> None:
    """Wait until the node answers."""
    from redis import Redis, RedisError

    until = time.monotonic() + START_S
    while True:
        try:
            Redis.from_url(f"redis://{ADDRESS}").ping()
        except RedisError:
            if time.monotonic() > until:
                raise
            time.sleep(0.1)
        else:
            return


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
