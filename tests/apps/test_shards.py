"""Clients and tools for Redis Cluster take machines with groups for one."""

from __future__ import annotations

import subprocess
import sys
from shutil import rmtree
from tempfile import mkdtemp
from typing import Any

from tests.process.harness import clean_environment, free_names, start_all, wait_until
from tests.process.machines import RealMachinesCase, redis_port, wait_ready
from tests.process.redis_families import FIELD_TTL_COMMANDS
from tests.process.redis_servers import IN_MEMORY, Address, RedisServersCase, converse
from tests.support.resp.foreign_keys import FOREIGN, NEIGHBOUR, OWN, foreign_calls

from .programs import HERE, PROGRAM_S

EDGES = f"""
    MULTI; GET {OWN}; GET {NEIGHBOUR}; EXEC; EXEC
    MULTI; GET {OWN}; GET {NEIGHBOUR}; GET {FOREIGN}; EXEC
    MULTI; GET {FOREIGN}; GET {OWN}; EXEC
    MULTI; MGET {OWN} {NEIGHBOUR}; DISCARD
    MULTI; WATCH {FOREIGN}; EXEC
    MULTI; PING; EXEC
    WATCH {OWN}; MULTI; GET {NEIGHBOUR}; EXEC
    WATCH {OWN}; GET {FOREIGN}; SET {OWN} 1; MULTI; GET {OWN}; EXEC
    READONLY; GET {FOREIGN}; READWRITE; ASKING; GET {FOREIGN}
    GET {FOREIGN} more; SET {FOREIGN} 1 wrong; MSET {OWN} 1 {FOREIGN}
    ZUNION 1 {OWN} {FOREIGN}; ZUNION 0 {FOREIGN}; ZUNION x {FOREIGN}
    EVAL return 1 {FOREIGN}; EVAL return 2 {OWN} {NEIGHBOUR}; EVAL return 0 {FOREIGN}
    EVAL return 2 {OWN}; EVAL return -1 {FOREIGN}
    EVALSHA {"0" * 40} 1 {FOREIGN}; EVALSHA {"0" * 40} 1 {OWN}
    EVAL redis.call('get',ARGV[1]) 1 {OWN} {NEIGHBOUR}
    PUBLISH {FOREIGN} text; KEYS {FOREIGN}; CONFIG GET cluster-enabled; INFO cluster
"""
"""The commands of one connection in each line."""
NOT_IN_REDIS = "kvs.", "delifeq", "hgetdel", *FIELD_TTL_COMMANDS
"""Redis 7 lacks the node's own commands, and those of later releases."""


class ShardTests(RealMachinesCase, RedisServersCase):
    """Machines with two groups."""

    def start_machines(self, names: list[str]) -> Address:
        """Return the Redis port of the first group of the last machine."""
        stores = mkdtemp(dir=IN_MEMORY)
        self.addCleanup(rmtree, stores)
        self.addCleanup(self._discard_nodes)
        for name in names:
            at = name.split(":")[0], redis_port(name)
            self.machine(
                name,
                2,
                VIEW=",".join(names),
                K="2",
                KVS_DATA_DIR=f"{stores}/{name}",
                KVS_REDIS_LISTEN="{}:{}".format(*at),
            )
        start_all(self.nodes)
        wait_ready(*self.nodes)
        return at

    def start_redis_cluster(self, names: list[str]) -> Address:
        """Start two masters; return the one with the first half of the slots."""
        servers = []
        for half, name in enumerate(names):
            host, port = name.split(":")
            bus = int(port) + 1
            options = (
                f"--cluster-enabled yes --cluster-config-file {half}.conf "
                f"--cluster-announce-ip {host} --cluster-port {bus}"
            )
            servers.append(self.start_redis(name, *options.split()))
            slots = ["CLUSTER", "ADDSLOTSRANGE", 8192 * half, 8192 * half + 8191]
            converse(servers[-1], [slots])
        converse(servers[0], [["CLUSTER", "MEET", *servers[1], bus]])
        wait_until(
            "Redis has all slots",
            lambda: b"state:ok" in converse(servers[0], [["CLUSTER", "INFO"]]),
        )
        return servers[0]

    def output(self, *command: object, **variables: str) -> str:
        """Return what a program prints; it must succeed."""
        ended = subprocess.run(
            [str(word) for word in command],
            env=clean_environment(variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PROGRAM_S,
            check=False,
        )
        self.assertEqual(ended.returncode, 0, ended.stdout)
        return ended.stdout

    def test_same_replies(self) -> None:
        """Keys of other groups and slots get the replies of a real Redis Cluster."""
        name, *others = free_names(3)
        ours, theirs = self.start_machines([name]), self.start_redis_cluster(others)
        lines = EDGES.strip().splitlines()
        talks: list[Any] = [[x.split() for x in line.split(";")] for line in lines]
        for writes in (True, False):
            calls = [call for call, _ in foreign_calls(writes=writes)]
            talks += [[call] for call in calls if not call[0].startswith(NOT_IN_REDIS)]
        found = [(talk, converse(ours, talk), converse(theirs, talk)) for talk in talks]
        self.assertEqual([one for one in found if one[1] != one[2]], [])

    def test_clients(self) -> None:
        """Libraries and the tools of Redis find all groups at three machines."""
        host, port = self.start_machines(free_names(3))
        address, at = f"{host}:{port}", ("-h", host, "-p", port)

        def agree() -> bool:
            check = ["redis-cli", "--cluster", "check", address]
            told = subprocess.run(check, capture_output=True, check=False)
            return told.returncode == 0 and told.stdout.count(b"2 additional") == 2

        wait_until("redis-cli finds the cluster in order", agree)
        program = HERE / "python" / "cluster-clients.py"
        self.output(sys.executable, program, REDIS=address, OTHER=address, SHARDS="2")
        self.assertEqual(self.output("redis-cli", *at, "-c", "incr", FOREIGN), "1\n")
        self.assertIn("MOVED", self.output("redis-cli", *at, "get", FOREIGN))
        tests = "-t", "set,get,incr,mset", "-n", 200, "-c", 4, "-q"
        printed = self.output("redis-benchmark", *at, "--cluster", *tests)
        self.assertEqual(printed.count("requests per second"), 4, printed)
