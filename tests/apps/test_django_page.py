"""The guide's settings for Django and Celery, on a cluster from ``kvs init``."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import ssl
import subprocess
import sys
from http.client import HTTPSConnection
from pathlib import Path

from tests.apps.programs import TASKS
from tests.process.harness import (
    NodesCase,
    clean_environment,
    free_names,
    wait_until,
)
from tests.support.sources import PROJECT

KVS = Path(sys.executable).with_name("kvs")
PATIENCE_S = 120.0
VISITOR = """
import time

from tasks import add
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from django_redis import get_redis_connection
from redis import RedisError

session = SessionStore()
session["user"] = "ada"
session.save()
assert add.delay(1, 2).get(timeout=90) == 3
waiting = add.apply_async((3, 4), queue="later")
redis = get_redis_connection()
assert redis.wait(2, 20_000) == 2
print(redis.connection_pool.get_master_address()[0], flush=True)

input()
for _ in range(30):
    try:
        cache.set("colour", "green")
        break
    except RedisError as error:
        print(repr(error))
        time.sleep(1)
new = add.delay(5, 6).get(timeout=90)
add.app.control.add_consumer("later")
user = SessionStore(session.session_key)["user"]
print(user, cache.get("colour"), waiting.get(timeout=90), new)
"""
"""Prints the host of its master, waits for a line, and goes on with the same pools."""
SITE_TASKS = f"""{TASKS}

@app.task
def site():
    return os.environ["SITE"]
"""
SITE_VISITOR = """
from tasks import site
from django.contrib.sessions.backends.cache import SessionStore

session = SessionStore()
session["user"] = 17
session.save()
print(session.session_key, flush=True)
users = [SessionStore(key).get("user") for key in input().split()]
jobs = [site.delay() for _ in range(10)]
print(users, {job.get(timeout=90) for job in jobs})
"""
"""Prints its session's key, and reads those of all sites."""


class DjangoPageTests(NodesCase):
    """Three nodes with TLS and tokens, a worker, and a process of the site."""

    def setUp(self) -> None:
        super().setUp()
        self.files = self.directory / "kvs-cluster"
        self.environ = clean_environment({"KVS_CA": str(self.files / "ca.crt")})
        names = free_names(3)
        port = int(names[0].partition(":")[2]) + 1
        self.kvs("init", f"--redis-port={port}", *names)
        for name in names:
            own = self.files / name.replace(":", "_")
            lines = re.findall(r"(?m)^(\w+)=(.*)", (own / "node.env").read_text())
            node = self.node(**dict(lines))
            node.directory = own
            node.start()
        signing = f"--auth-file={self.files}/auth", "--name=shop"
        self.environ["KVS_TOKEN"] = self.kvs("token", *signing, "--rights=read,write")
        self.save_example([(name.partition(":")[0], port) for name in names])

    def kvs(self, *arguments: str) -> str:
        """Return what the command prints."""
        return subprocess.check_output(
            [KVS, *arguments], cwd=self.directory, env=self.environ, text=True
        ).strip()

    def save_example(self, nodes: list[tuple[str, int]]) -> None:
        """Save the page's files; only the addresses differ."""
        page = (PROJECT / "docs/guide/redis.md").read_text("utf-8")
        section = page.partition("### Django and Celery")[2]
        [settings] = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
        settings, count = re.subn(r"(?m)^nodes = .*", f"nodes = {nodes}", settings)
        self.assertEqual(count, 1)
        (self.directory / "settings.py").write_text(settings)
        (self.directory / "tasks.py").write_text(TASKS)

    def python(self, *arguments: str, **settings: str) -> subprocess.Popen[str]:
        """Start a process of the application."""
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.directory,
            env=self.environ | settings,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )

        def end() -> None:
            with process, contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        self.addCleanup(end)
        return process

    def primary(self) -> str | None:
        """Return the primary, once all nodes serve and name the same one."""
        operator = (self.files / "client.env").read_text()
        [token] = re.findall(r"KVS_TOKEN=(\S+)", operator)
        headers = {"Authorization": f"Bearer {token}"}
        tls = ssl.create_default_context(cafile=self.files / "ca.crt")
        named: set[str | None] = set()
        for node in self.nodes:
            with contextlib.closing(
                HTTPSConnection(node.name, timeout=10, context=tls)
            ) as http:
                http.request("GET", "/kvs/status", headers=headers)
                status = json.load(http.getresponse())
            named.add(
                status["primary"] if status.get("standing") == "serving" else None
            )
        return named.pop() if len(named) == 1 else None

    def test_sites_stay_apart(self) -> None:
        """With the prefixes of the guide on sites, no session or job is shared."""
        primary = wait_until("there is a primary", self.primary, PATIENCE_S)
        page = (PROJECT / "docs/guide/sites.md").read_text("utf-8")
        [settings] = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
        (self.directory / "settings.py").write_text(settings)
        (self.directory / "tasks.py").write_text(SITE_TASKS)
        host, port = primary.split(":")
        token, ca = self.environ["KVS_TOKEN"], self.environ["KVS_CA"]
        tls = f"ssl_cert_reqs=required&ssl_ca_certs={ca}"
        self.environ["REDIS_URL"] = f"rediss://:{token}@{host}:{int(port) + 1}/0?{tls}"
        sites, keys = ("berlin", "paris"), []
        visitors = [self.python("-c", SITE_VISITOR, SITE=site) for site in sites]
        for site, visitor in zip(sites, visitors, strict=True):
            self.python("-m", "celery", "-A", "tasks", "worker", "-c1", SITE=site)
            assert visitor.stdout is not None
            keys.append(visitor.stdout.readline().strip())
        self.assertEqual(
            [one.communicate(" ".join(keys), PATIENCE_S)[0] for one in visitors],
            ["[17, None] {'berlin'}\n", "[None, 17] {'paris'}\n"],
        )

    def test_primary_is_killed(self) -> None:
        """A session and a waiting job survive, and no process needs a restart."""
        primary = wait_until("there is a primary", self.primary, PATIENCE_S)
        worker = self.python("-m", "celery", "-A", "tasks", "worker", "-c1")
        visitor = self.python("-c", VISITOR)
        assert visitor.stdout is not None
        self.assertEqual(visitor.stdout.readline().strip(), primary.partition(":")[0])
        self.named(primary).kill()
        printed, _ = visitor.communicate("\n", PATIENCE_S)
        self.assertEqual(printed.splitlines()[-1:], ["ada green 7 11"], printed)
        self.assertIsNone(worker.poll())
        for node in self.nodes:
            self.assertNotRegex(node.log_text, "refused the Redis command client")
