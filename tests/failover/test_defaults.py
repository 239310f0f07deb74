"""
Redis clients with no option set lose nothing, and repeat only what has timed out.

Each program in ``defaults/`` is one client, which is given only addresses, a token and
a CA.  It reads lines of JSON, each with a form ("single", "pipeline" or "transaction")
and commands.  It answers each with a line that has the replies, or the error that its
library has raised.  It repeats nothing itself.  If ``SIGALRM`` ends it, that counts as
an error, and it is started again.

``KVS_OLDEST_REDIS_PY`` names a directory with the oldest redis-py of ``setup.cfg``.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from threading import Event, Lock, Thread
from typing import Any

from tests.apps.programs import HERE, INTERPRETERS, wait_equal
from tests.process import asking
from tests.process.balancing import HAPROXY
from tests.process.harness import (
    NodeProcess,
    NodesCase,
    clean_environment,
    free_names,
    start_all,
    wait_until,
)
from tests.process.redis_servers import IN_MEMORY
from tests.process.timing import PATIENCE_S, TIMED
from twisted_kvs.service.configuration.env_file import read_env_file

WAYS = "direct", "sentinel", "balancer"
RESTARTS = 2
"""So often each node is restarted, since a close must meet a command to do harm."""
PAUSE_S = 2.5
FAILOVER_S = 3.0
"""A node that is silent for longer may be replaced, and closes its connections."""
TIMEOUT_S = 5.0
"""After this time redis-py 8 and redis-rb send a command again."""
SCRIPT_S = TIMEOUT_S / 2
"""Long enough for a long step.  Only after 5 s does a retry get ``BUSY``."""
SLOW = "for _ = 1, ARGV[1] do redis.call('PING') end return redis.call('INCR', KEYS[1])"
PADDING = "x" * 20_000
"""Makes a pipeline arrive in several pieces."""
JOBS = "jobs"


@dataclass(frozen=True, kw_only=True)
class ClientCall:
    """One call of a client's library, and what the application has seen of it."""

    client: str
    event: str
    began: float
    commands: Sequence[Sequence[str]]
    seconds: float
    replies: list[Any]
    error: str

    def __str__(self) -> str:
        return f"{self.client}, {self.event}: {self.error}"

    @property
    def is_stalled(self) -> bool:
        """Whether a slow script or a busy machine may have caused a retry."""
        return self.seconds > TIMEOUT_S and (not TIMED or self.commands[0][0] == "EVAL")


class DefaultClient:
    """A program of ``defaults/``, and a thread that makes it count and work on jobs."""

    def __init__(self, name: str, start: Callable[[], subprocess.Popen[str]]) -> None:
        self.name, self._start, self._process = name, start, start()
        self.event = "start"
        """What happens to the cluster now."""
        self.calls: list[ClientCall] = []
        self.good_rounds = 0
        self.rests = False
        self._errors = 0
        self._turn, self._over = Lock(), Event()
        self._thread = Thread(target=self._work, daemon=True)
        self._thread.start()

    def call(self, form: str, *commands: Sequence[str]) -> ClientCall:
        """Let the library send commands, and note the result."""
        with self._turn:
            began = time.monotonic()
            result = self._ask(json.dumps([form, commands]))
            call = ClientCall(
                client=self.name,
                event=self.event,
                began=began,
                commands=commands,
                seconds=time.monotonic() - began,
                replies=result.get("replies", []),
                error=result.get("error", ""),
            )
            self.calls.append(call)
        self._errors += bool(call.error) or call.is_stalled
        return call

    def _ask(self, line: str) -> Any:
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        print(line, file=process.stdin, flush=True)
        if answer := process.stdout.readline():
            return json.loads(answer)
        assert process.wait() == -signal.SIGALRM, f"{self.name}: {process.returncode}"
        self._process = self._start()
        return {"error": "the program has given up"}

    def increment(self, counter: str) -> list[str]:
        """Return an INCR; each error begins new counters, so that it hides no other."""
        return ["INCR", f"{self.name}, {self.event}: {counter} {self._errors}"]

    def _round(self, number: int) -> Iterator[ClientCall]:
        call, increment = self.call, self.increment
        yield call("single", increment("single"))
        padding = ["ECHO", PADDING]
        yield call("pipeline", increment("first"), padding, increment("last"))
        yield call("transaction", increment("one"), increment("other"))
        yield call("single", ["LPUSH", JOBS, f"{self.name}, {self.event}: {number}"])
        # With more pops than jobs, a worker blocks until another client pushes.
        for _ in range(2):
            yield call("single", ["BRPOP", JOBS, "0.1"])

    def _work(self) -> None:
        for number in count():
            is_good = not (self.rests or any(c.error for c in self._round(number)))
            self.good_rounds += is_good
            if self._over.wait(0.05 if is_good else 0.25):
                return

    def has_rounds(self, least: int) -> bool:
        """Return whether so many rounds have had no error."""
        assert self._thread.is_alive(), f"{self.name} has ended"
        return self.good_rounds >= least

    def stop(self) -> None:
        """End the work after this round."""
        self._over.set()
        self._thread.join(PATIENCE_S)


def wait_working(clients: Sequence[DefaultClient]) -> None:
    """Wait until each client has had some more rounds without an error."""
    for client, rounds in [(one, one.good_rounds + 3) for one in clients]:
        works = partial(client.has_rounds, rounds)
        try:
            wait_until(f"{client.name} works", works, PATIENCE_S)
        except AssertionError:
            print("last calls:", *client.calls[-3:], sep="\n")
            raise


def wrong_counters(calls: Sequence[ClientCall], redis: Any) -> Iterator[str]:
    """Check that an increment counts once; one that has raised, once or not at all."""
    least, most, unjudged = Counter[str](), Counter[str](), set()
    for call in calls:
        for name, *words in call.commands:
            if name in ("INCR", "EVAL"):
                key = words[0 if name == "INCR" else 2]
                least[key] += not call.error
                most[key] += 1
                if call.is_stalled:
                    unjudged.add(key)
    for key, value in zip(most, redis.mget(most), strict=True):
        found = int(value or 0)
        if found < least[key] or (found > most[key] and key not in unjudged):
            yield f"{key} is {found}, expected {least[key]} to {most[key]}"


def wrong_jobs(calls: Sequence[ClientCall], redis: Any) -> Iterator[str]:
    """Check that a job runs once; one whose push has raised, once or not at all."""
    pops = [call for call in calls if call.commands[0][0] == "BRPOP"]
    runs = Counter(redis.lrange(JOBS, 0, -1))
    runs.update(call.replies[0][1] for call in pops if any(call.replies))
    # The balancer acknowledges the reply to a pop for a client that has timed out.
    may_lack = sum(call.is_stalled for call in pops)
    for call in calls:
        if call.commands[0][0] == "LPUSH" and not call.is_stalled:
            job = call.commands[0][2]
            is_lost = not (runs[job] or call.error)
            may_lack -= is_lost
            if runs[job] > 1 or (is_lost and may_lack < 0):
                workers = [
                    f"{pop.client} after {pop.began + pop.seconds - call.began:.1f} s"
                    for pop in pops
                    if pop.replies == [[JOBS, job]]
                ]
                yield f"job {job} has run {runs[job]} times: {', '.join(workers)}"


class DefaultClientTests(NodesCase):
    """The nodes and the balancer of ``kvs init``, with all clients at once."""

    def spawn(self, *command: object, **settings: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            list(map(str, command)),
            env=clean_environment(settings),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def setUp(self) -> None:
        """Start nodes and balancer; a disk that stalls would look like a failure."""
        stores = mkdtemp(dir=IN_MEMORY)
        self.addCleanup(rmtree, stores)
        super().setUp()
        names, files = free_names(3), self.directory / "cluster"
        port = int(names[0].split(":")[1])
        kvs = Path(sys.executable).parent / "kvs"
        options = f"--dir={files}", f"--redis-port={port + 10}"
        self.assertEqual(self.spawn(kvs, "init", *options, *names).wait(), 0)
        given = read_env_file(str(files / "client.env"))
        self.access = {name: given[name] for name in ("KVS_TOKEN", "KVS_CA")}
        self.patch(asking, "token", given["KVS_TOKEN"])
        for path in sorted(files.glob("*/node.env")):
            name = read_env_file(str(path))["IPPORT"]
            serve = ["serve", "--env-file", str(path)]
            command = "-c", f"from twisted_kvs.cli.main import main; main({serve})"
            self.node(
                name, command=command, KVS_DATA_DIR=f"{stores}/{path.parent.name}"
            )
        start_all(self.nodes)
        self.clients: list[DefaultClient] = []
        self.go_on()
        nodes = [(name.split(":")[0], port + 10) for name in names]
        balancer = [("127.0.0.1", port + 20)]
        self.addresses = {"direct": nodes[:1], "sentinel": nodes, "balancer": balancer}
        listen = "{}:{}".format(*balancer[0])
        self.spawn(HAPROXY, "-db", "-f", files / "haproxy.cfg", KVS_BALANCER=listen)

    def start_clients(self, library: str, program: str, **settings: str) -> None:
        """Start a client for each way to the nodes."""
        path = HERE / "defaults" / program
        for way in WAYS:
            # Debian has node-redis 4, which cannot ask a Sentinel.
            if (library, way) != ("node-redis", "sentinel"):
                where = {"WAY": way, "ADDRESSES": json.dumps(self.addresses[way])}
                command = *INTERPRETERS[path.suffix], path
                start = partial(
                    self.spawn, *command, **self.access, **where, **settings
                )
                self.clients.append(DefaultClient(f"{library} {way}", start))
                self.addCleanup(self.clients[-1].stop)

    def begin(self, event: str) -> None:
        """Name what happens next, for the report."""
        for client in self.clients:
            client.event = event

    def go_on(self) -> None:
        """Wait until all nodes are ready, and all clients work."""

        def is_ready(node: NodeProcess) -> bool:
            is_up = asking.ask(node.name, "GET", "/health/ready").status == 200
            return is_up and len(asking.status(node.name)["alive"]) == len(self.nodes)

        for node in self.nodes:
            wait_until(f"{node.name} is ready", partial(is_ready, node))
        for client in self.clients:
            client.rests = False
        wait_working(self.clients)

    def restart_nodes(self) -> Iterator[str]:
        """Restart one node after the other; Sentinel clients find another master."""
        for number, node in enumerate(self.nodes * RESTARTS, 1):
            self.begin(f"restart {number}")
            node.stop()
            wait_working([one for one in self.clients if "direct" not in one.name])
            for client in self.clients:
                client.rests = True  # On a busy machine they would starve the node.
            start_all([node])
            self.go_on()
        yield from {str(call) for call in self.calls() if "ask another" in call.error}

    def pause_nodes(self) -> Iterator[str]:
        """Pause one node after the other; clients only wait."""
        for number, node in enumerate(self.nodes, 1):
            self.begin(event := f"pause {number}")
            node.pause()
            time.sleep(PAUSE_S)
            node.resume()
            self.go_on()
            calls = [call for call in self.calls() if call.event == event]
            # A busy machine makes the pause longer.
            if TIMED or max(call.seconds for call in calls) < FAILOVER_S:
                yield from (str(call) for call in calls if call.error)

    def run_slow_scripts(self) -> Iterator[str]:
        """Let each client run a script that takes seconds."""
        self.begin("script")
        # With more load, the time of a script would vary too much to choose its length.
        for client in self.clients[1:]:
            client.rests = True
        loops = 2000
        for client in self.clients:
            for number in count():
                key, began = f"{client.name}: script {number}", time.monotonic()
                call = client.call("single", ["EVAL", SLOW, "1", key, str(loops)])
                # This waits for the script and its copies, if the client has not.
                self.redis.incrby(key, 0)
                loops = int(loops * min(5, SCRIPT_S / (time.monotonic() - began)))
                if call.error or call.seconds > SCRIPT_S / 2:
                    break
            if call.error and call.seconds < TIMEOUT_S:
                yield str(call)

    def calls(self) -> list[ClientCall]:
        """Return the calls of all clients so far."""
        return [call for client in self.clients for call in client.calls]

    def test_nothing_is_lost_or_done_twice(self) -> None:
        """Counters are exact and jobs run once, through restarts, pauses, scripts."""
        import redis  # The README's test command does without it.

        host, port = self.addresses["direct"][0]
        url = f"rediss://:{self.access['KVS_TOKEN']}@{host}:{port}?socket_timeout=600"
        self.redis = redis.Redis.from_url(
            url, ssl_ca_certs=self.access["KVS_CA"], decode_responses=True
        )
        self.addCleanup(self.redis.close)
        self.start_clients("redis-py", "redis-py.py")
        oldest = os.environ["KVS_OLDEST_REDIS_PY"]
        self.start_clients("oldest redis-py", "redis-py.py", PYTHONPATH=oldest)
        self.start_clients("node-redis", "node-redis.js")
        self.start_clients("redis-rb", "redis-rb.rb")
        self.start_clients("phpredis", "phpredis.php")
        self.go_on()

        faults = [*self.restart_nodes(), *self.pause_nodes(), *self.run_slow_scripts()]
        for client in self.clients:
            client.stop()
            errors = Counter(call.error[:40] for call in client.calls if call.error)
            print(f"{client.name}: {len(client.calls)} calls, errors: {dict(errors)}")
        wait_equal(self.nodes)
        faults += wrong_counters(self.calls(), self.redis)
        faults += wrong_jobs(self.calls(), self.redis)
        if faults:
            self.fail("\n".join(["", *faults]))
